"""The ``twistd`` plugin."""

from __future__ import annotations

from twisted.application.service import IServiceMaker
from twisted.plugin import IPlugin
from zope.interface.verify import verifyObject

from hraftd.cli.tap import Options, makeService


def test_twistd_plugin_exposes_the_options_and_the_service() -> None:
    from twisted.plugins import hraftd_plugin

    maker = hraftd_plugin.hraftd
    verifyObject(IServiceMaker, maker)
    assert IPlugin.providedBy(maker)
    assert maker.tapname == "hraftd"
    assert maker.options is Options
    assert maker.makeService is makeService
