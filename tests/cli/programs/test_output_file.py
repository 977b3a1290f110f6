"""Replacing the file of ``hraftd render``, with its access rights."""

import errno
import os
import stat
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from hraftd.cli.programs import file_access
from hraftd.cli.programs.file_access import copy_access, replace
from hraftd.cli.programs.output_file import OutputFile
from tests.cli.programs import posix_only

FILE, DRAFT = Path("file"), Path("draft")

needs_attributes = pytest.mark.skipif(
    sys.platform != "linux", reason="uses extended attributes"
)


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    FILE.write_bytes(b"old")
    DRAFT.write_bytes(b"new")


def refusing(number):
    return Mock(side_effect=OSError(number, os.strerror(number)))


def test_file_is_read_only_if_it_is_regular_and_has_the_right_size(monkeypatch):
    assert OutputFile(FILE).has(b"old")
    assert not OutputFile(FILE).has(b"new")
    monkeypatch.setattr(Path, "read_bytes", refusing(errno.EIO))
    assert not OutputFile(FILE).has(b"longer")
    with pytest.raises(OSError, match="not a regular file"):
        OutputFile(Path()).has(b"old")


@posix_only
def test_draft_follows_the_mode_of_the_file_before_and_after_its_validation():
    FILE.chmod(0o640)
    with OutputFile(FILE).staged(b"new") as draft:
        assert stat.S_IMODE(draft.stat().st_mode) == 0o640
        FILE.chmod(0o660)
    assert (FILE.read_bytes(), stat.S_IMODE(FILE.stat().st_mode)) == (b"new", 0o660)


def test_error_that_the_advice_would_not_fix_is_passed_on_as_it_is(monkeypatch):
    monkeypatch.setattr("hraftd.cli.programs.output_file.replace", refusing(errno.EIO))
    with pytest.raises(OSError, match=f"{os.strerror(errno.EIO)}$"):  # noqa: SIM117
        with OutputFile(FILE).staged(b"new"):
            pass
    assert sorted(os.listdir()) == ["draft", "file"]


@needs_attributes
def test_shared_label_and_signatures_of_the_content_are_left_alone(monkeypatch):
    """Changing either needs privileges."""
    names = {FILE: ["security.selinux", "security.ima"], DRAFT: ["security.selinux"]}
    monkeypatch.setattr(os, "listxattr", names.get)
    monkeypatch.setattr(os, "getxattr", lambda *_: b"value")
    for change in ("setxattr", "removexattr"):
        monkeypatch.setattr(os, change, refusing(errno.EPERM))
    copy_access(FILE, DRAFT)


@needs_attributes
def test_attributes_are_skipped_only_if_the_file_system_has_none(monkeypatch):
    monkeypatch.setattr(os, "listxattr", refusing(errno.ENOTSUP))
    copy_access(FILE, DRAFT)
    monkeypatch.setattr(os, "listxattr", refusing(errno.EIO))
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        copy_access(FILE, DRAFT)


@pytest.fixture
def system(monkeypatch):
    """Return a function that fakes a platform whose library refuses every call."""

    def pretend(platform):
        library = SimpleNamespace(copyfile=lambda *_: -1, ReplaceFileW=lambda *_: 0)
        ctypes = SimpleNamespace(
            CDLL=lambda *_, **__: library,
            WinDLL=lambda *_, **__: library,
            get_errno=lambda: errno.EACCES,
            get_last_error=lambda: 5,
            WinError=PermissionError,
        )
        monkeypatch.setattr(file_access, "sys", SimpleNamespace(platform=platform))
        monkeypatch.setattr(file_access, "ctypes", ctypes)

    return pretend


def test_acl_that_macos_cannot_copy_is_an_error(system):
    system("darwin")
    with pytest.raises(PermissionError):
        copy_access(FILE, DRAFT)


def test_windows_never_renames_a_draft_over_a_file_and_its_acl(system):
    system("win32")
    with pytest.raises(PermissionError):
        replace(FILE, DRAFT)
    assert FILE.read_bytes() == b"old"
    FILE.unlink()
    replace(FILE, DRAFT)
    assert FILE.read_bytes() == b"new"
