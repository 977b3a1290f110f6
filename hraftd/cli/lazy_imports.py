"""
Lets a short command load each module only when it is first used.

Such a command spends most of its time on imports, and uses about half of them. Python
3.14 has no lazy imports, and loads everything as usual.
"""

from __future__ import annotations

import sys
import types
from contextlib import suppress

from hraftd.cli.commands import COMMANDS

#: A command that runs for this many seconds loads the rest. Much later, it could find
#: that an upgrade has replaced a module.
LAZY_SECONDS = 1.0


def is_short(name: str, arguments: list[str]) -> bool:
    """Return whether a command is usually done, or has started its program, at once."""
    if name == "run":
        return "--restart" not in arguments
    return COMMANDS[name].action is not None and not COMMANDS[name].is_long


def import_lazily() -> None:
    """Make all later imports in this process lazy."""
    if sys.version_info < (3, 15):  # noqa: UP036
        return
    # Twisted finds out whether pyOpenSSL is installed by importing it.
    sys.set_lazy_imports_filter(lambda _, name, __: not name.startswith("OpenSSL"))
    sys.set_lazy_imports("all")


def keep_asyncio_unloaded() -> None:
    """
    Give Twisted the ``iscoroutine`` of :mod:`inspect`, which finds the same coroutines.

    It would load asyncio and ssl for this one function, and a command would take about
    a sixth longer.
    """
    from inspect import iscoroutine

    from twisted.internet import defer

    defer.iscoroutine = iscoroutine  # type: ignore[attr-defined, assignment]


def import_the_rest() -> None:
    """Load what hraftd and Twisted would have loaded without lazy imports."""
    if sys.version_info < (3, 15) or sys.get_lazy_imports() != "all":
        return
    sys.set_lazy_imports("normal")
    for name, module in [*sys.modules.items()]:
        is_always_lazy = "__lazy_modules__" in getattr(module, "__dict__", ())
        if name.startswith(("hraftd.", "twisted.")) and not is_always_lazy:
            for attribute, value in [*vars(module).items()]:
                if type(value) is types.LazyImportType:
                    # Twisted has modules for optional libraries, and would have caught
                    # this error where it imports them.
                    with suppress(ImportError):
                        getattr(module, attribute)
