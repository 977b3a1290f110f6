"""Gives a file's replacement the same owner, mode and access control list."""

from __future__ import annotations

import ctypes
import errno
import os
import stat
import sys
from typing import TYPE_CHECKING

from hraftd.common.paths import exists

if TYPE_CHECKING:
    from pathlib import Path

#: Extended attributes that vouch for the old content.
_OF_THE_CONTENT = {"security.capability", "security.evm", "security.ima"}

#: The flag of macOS's ``copyfile`` that copies only the ACL.
_COPYFILE_ACL = 1


def copy_access(original: Path, draft: Path) -> None:
    """Copy who may use a file, or raise ``OSError``."""
    old = original.stat()
    new = draft.stat()
    if (old.st_uid, old.st_gid) != (new.st_uid, new.st_gid):
        os.chown(draft, old.st_uid, old.st_gid)
    if sys.platform == "linux":
        # These hold the ACL and the SELinux label. The draft may have inherited some.
        wanted = _attributes(original)
        present = _attributes(draft)
        for name in present.keys() - wanted.keys():
            os.removexattr(draft, name)
        for name, value in wanted.items() - present.items():
            os.setxattr(draft, name, value)
    elif sys.platform == "darwin":
        copyfile = ctypes.CDLL(None, use_errno=True).copyfile
        if copyfile(bytes(original), bytes(draft), None, _COPYFILE_ACL):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    draft.chmod(stat.S_IMODE(old.st_mode))


if sys.platform == "linux":

    def _attributes(path: Path) -> dict[str, bytes]:
        try:
            names = set(os.listxattr(path)) - _OF_THE_CONTENT
        except OSError as error:
            if error.errno != errno.ENOTSUP:
                raise
            return {}
        return {name: os.getxattr(path, name) for name in names}


def replace(original: Path, draft: Path) -> None:
    """Move a draft into place. On Windows, this is the step that keeps the ACL."""
    if sys.platform == "win32" and exists(original):
        replace_file = ctypes.WinDLL("kernel32", use_last_error=True).ReplaceFileW
        if not replace_file(str(original), str(draft), None, 0, None, None):
            raise ctypes.WinError(ctypes.get_last_error())
    else:
        draft.replace(original)
