"""The plugin of ``twistd``."""

from __future__ import annotations

from twisted.application.service import IServiceMaker
from twisted.plugin import IPlugin
from zope.interface.verify import verifyObject

from hraftd.cli.tap import Options, makeService


def test_is_a_plugin() -> None:
    """The plugin names the options and the service, and does nothing else."""
    from twisted.plugins import hraftd_plugin

    maker = hraftd_plugin.hraftd
    verifyObject(IServiceMaker, maker)
    assert IPlugin.providedBy(maker)
    assert maker.tapname == "hraftd"
    assert maker.options is Options
    assert maker.makeService is makeService
