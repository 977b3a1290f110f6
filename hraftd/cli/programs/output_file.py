"""The file that ``hraftd render`` writes, and whether its reload is still due."""

from __future__ import annotations

import errno
import os
import secrets
import stat
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from hraftd.cli.programs.file_access import copy_access, replace
from hraftd.common.paths import exists
from hraftd.security.private_files import replacing

if TYPE_CHECKING:
    from collections.abc import Iterator

_NO_DRAFT = (
    "hraftd needs a temporary file beside it, so make the directory writable or, in a "
    "container, mount the directory instead of the file"
)
_NO_ACCESS = (
    "a new file cannot get its owner, group and ACL, so run hraftd as root, or as its "
    "owner and a member of its group"
)
_MOUNTED = "a mounted file cannot be replaced, so mount its directory instead"
_LINKED = (
    "it has other hard links, which would keep the old content; remove them, or use "
    "symbolic links"
)


@contextmanager
def _advising(advice: str, *numbers: int) -> Iterator[None]:
    """Add advice to the errors with these numbers."""
    try:
        yield
    except OSError as error:
        if error.errno not in numbers:
            raise
        raise OSError(error.errno, f"{error.strerror}; {advice}") from error


class OutputFile:
    """
    One update of a file that is only ever replaced as a whole.

    All methods raise ``OSError``.
    """

    def __init__(self, path: Path) -> None:
        self._given = path
        # A symbolic link stays, and its current target is replaced.
        self.path = Path(os.path.realpath(path))
        #: Exists from before the file changes until a reload has succeeded, so that a
        #: later run makes up for one that has failed or was killed.
        self.reload_marker = self.path.parent / f".{self.path.name}.reload"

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
        if exists(self.path) and self.path.stat().st_nlink > 1:
            raise OSError(None, _LINKED)
        # A validator may need the extension, and the directory for relative includes.
        # The leading dot hides the draft from a pattern such as ``*.conf``.
        draft = self.path.with_name(f".{secrets.token_hex(4)}.{self._given.name}")
        try:
            with (
                _advising(_NO_DRAFT, errno.EACCES, errno.EROFS),
                replacing(draft) as file,
            ):
                file.write(content)
            self._copy_access(draft)
            yield draft
            if Path(os.path.realpath(self._given)) != self.path:
                raise OSError(None, "a symbolic link in its path has just changed")
            # The access may have changed during a long validation.
            self._copy_access(draft)
            with _advising(_MOUNTED, errno.EBUSY):
                replace(self.path, draft)
        finally:
            if os.path.lexists(draft):
                draft.unlink()

    def _copy_access(self, draft: Path) -> None:
        if exists(self.path):
            refusals = errno.EPERM, errno.EACCES, errno.EINVAL, errno.ENOTSUP
            with _advising(_NO_ACCESS, *refusals):
                copy_access(self.path, draft)
