"""
Every private name of a library that hraftd uses is listed here, with its reason.

Any release of the library may rename it. ``test_renamed_twisted.py`` checks what
happens then.
"""

import ast
import re

import pytest

from tests.project.pages import ROOT

pytestmark = pytest.mark.medium

REASONS = {
    # Twisted.
    "_disconnectSelectable": "the faster epoll loop closes sockets as Twisted's does",
    "_doReadOrWrite": "that loop, and the client's thread, dispatch events themselves",
    "_poller": "that loop polls it, and a daemonised client has to rebuild it",
    "_selectables": "that loop finds a descriptor's transport",
    "_tempDataBuffer": "a transport has no public count of its unsent bytes",
    "_observers": "other log observers get escaped text, and cannot be listed",
    "_registerAsIOThread": "a background reactor must not claim the main thread's role",
    "_respondToBadRequestAndDisconnect": "a malformed request gets an error in JSON",
    "_transferDecoder": "clearing it ends a reference cycle",
    "_makeTransport": "the simulator replaces sockets",
    "_realPortNumber": "the simulator replaces listening ports",
    # The standard library.
    "_actions": "argparse cannot list a parser's options, which completion needs",
    "_base_executable": "on Windows, a virtual environment's Python is a launcher",
    "_current_frames": "shows where a student's program hangs",
    "_getframe": "finds the caller's line, task or copy in progress",
    "_handle": "a Windows job object needs the handle of a Popen",
    "_msg_callback": "ssl has no other way to tolerate an unknown certificate",
    "_sqlite3": "the simulator finds SQLite's library, to observe its syncs",
    "_sslobj": "saves a call for each TLS record",
    "_field_defaults": "public, despite its name",
    "_name_": "public, despite its name",
    # Others.
    "_fail_with_undefined_error": "Jinja documents it for subclasses of Undefined",
    "_transitions": "the simulator adapts h2's state machine to etcd's clients",
}


def names_in(tree):
    """Return the names that a module defines, and those that it only refers to."""
    defined, used = set(), set()
    for node in ast.walk(tree):
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                defined.add(node.name)
            case ast.Name(ctx=ast.Store()):
                defined.add(node.id)
            case ast.Attribute(ast.Name("self" | "cls"), ctx=ast.Store()):
                defined.add(node.attr)
            case ast.Attribute():
                used.add(node.attr)
            case ast.Call(ast.Name("getattr" | "hasattr" | "setattr"), [_, name, *_]):
                used.add(ast.unparse(name).strip("'"))
            case ast.Import() | ast.ImportFrom():
                paths = getattr(node, "module", ""), *(it.name for it in node.names)
                used.update(part for it in paths for part in (it or "").split("."))
    return defined, used


def test_every_private_name_of_a_library_has_a_reason():
    """A name is a library's if hraftd never defines it, or if it is in camel case."""
    defined, used = set(), set()
    for path in (ROOT / "hraftd").rglob("*.py"):
        ours, others = names_in(ast.parse(path.read_bytes()))
        defined |= ours
        used |= others
    private = {it for it in defined | used if re.fullmatch(r"_[a-z]\w*", it)}
    found = {it for it in private if it not in defined or not it.islower()}
    assert sorted(found - REASONS.keys()) == []
    assert sorted(REASONS.keys() - private) == []
