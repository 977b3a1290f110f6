"""Which commands import lazily, and what they load later, in a fake interpreter."""

import inspect
from types import SimpleNamespace

import pytest
from twisted.internet import defer

from hraftd.cli import lazy_imports
from hraftd.cli.lazy_imports import (
    import_lazily,
    import_the_rest,
    is_short,
    keep_asyncio_unloaded,
)


class Unresolved:
    """Stands for a lazy import."""


class Module:
    """Has one lazy import, and records whether that has been used."""

    def __init__(self, **attributes):
        vars(self).update(attributes, imported=Unresolved(), is_loaded=False)

    @property
    def imported(self):
        self.is_loaded = True
        raise ImportError("an optional library is missing")


class Interpreter:
    """The parts of ``sys`` that concern lazy imports."""

    version_info = (3, 15, 0)

    def __init__(self):
        self.mode = "normal"
        self.modules = {
            "hraftd.client": Module(),
            "twisted.web": Module(),
            "hraftd.server": Module(__lazy_modules__=["imported"]),
            "json": Module(),
        }

    def get_lazy_imports(self):
        return self.mode

    def set_lazy_imports(self, mode):
        self.mode = mode

    def set_lazy_imports_filter(self, is_lazy):
        self.is_lazy = is_lazy

    def loaded(self):
        return [name for name, module in self.modules.items() if module.is_loaded]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("get a", True),
        ("run --env a", True),
        ("run --env a --restart", False),
        ("watch", False),
        ("shell", False),
    ],
)
def test_command_is_short_unless_it_may_keep_running(line, expected):
    name, *arguments = line.split()
    assert is_short(name, arguments) == expected


def test_command_that_keeps_running_loads_what_it_has_put_off(monkeypatch):
    python = Interpreter()
    monkeypatch.setattr(lazy_imports, "sys", python)
    types = SimpleNamespace(LazyImportType=Unresolved)
    monkeypatch.setattr(lazy_imports, "types", types)
    import_the_rest()
    assert python.loaded() == []
    import_lazily()
    assert python.mode == "all"
    assert python.is_lazy("twisted.internet", "zope", ())
    assert not python.is_lazy("twisted.internet", "OpenSSL.SSL", ())
    import_the_rest()
    assert python.mode == "normal"
    assert python.loaded() == ["hraftd.client", "twisted.web"]


def test_python_without_lazy_imports_is_left_alone(monkeypatch):
    monkeypatch.setattr(lazy_imports, "sys", SimpleNamespace(version_info=(3, 14, 2)))
    import_lazily()
    import_the_rest()


def test_twisted_recognizes_coroutines_without_asyncio(monkeypatch):
    monkeypatch.setattr(defer, "iscoroutine", None)
    keep_asyncio_unloaded()
    assert defer.iscoroutine is inspect.iscoroutine
