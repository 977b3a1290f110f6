"""The file that ``hraftd render`` writes, and whether its reload is still due."""

from __future__ import annotations

import os
import secrets
import stat
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from hraftd.common.paths import exists
from hraftd.security.private_files import replacing

if TYPE_CHECKING:
    from collections.abc import Iterator


class OutputFile:
    """A file that is only ever replaced as a whole. All methods raise ``OSError``."""

    def __init__(self, path: Path) -> None:
        # A symbolic link stays, and its target is replaced.
        self.path = Path(os.path.realpath(path))
        #: Exists from before the file changes until a reload has succeeded, so that a
        #: later run makes up for one that has failed or was killed.
        self.reload_marker = self._beside("reload")

    def _beside(self, suffix: str) -> Path:
        """Return a path that a pattern such as ``*.conf`` does not match."""
        return self.path.with_name(f".{self.path.name}.{suffix}")

    def has(self, content: bytes) -> bool:
        """Return whether the file already has this content."""
        try:
            found = self.path.stat()
        except FileNotFoundError:
            return False
        if not stat.S_ISREG(found.st_mode):
            raise OSError(None, "it is not a regular file")
        return found.st_size == len(content) and self.path.read_bytes() == content

    @contextmanager
    def staged(self, content: bytes) -> Iterator[Path]:
        """Yield a temporary file, which replaces the file unless the block raises."""
        draft = self._beside(f"{secrets.token_hex(4)}.tmp")
        try:
            with replacing(draft) as file:
                file.write(content)
            if exists(self.path):
                self._copy_access(draft)
            yield draft
            draft.replace(self.path)
        finally:
            draft.unlink(missing_ok=True)

    def _copy_access(self, draft: Path) -> None:
        old = self.path.stat()
        new = draft.stat()
        if (old.st_uid, old.st_gid) != (new.st_uid, new.st_gid):
            os.chown(draft, old.st_uid, old.st_gid)
        draft.chmod(stat.S_IMODE(old.st_mode))
