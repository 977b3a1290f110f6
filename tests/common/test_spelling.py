"""Advice names the options of the command that has started a node."""

from hraftd.common.spelling import EITHER, ETCD, NATIVE


def test_advice_on_joining_has_the_options_of_each_command_that_may_be_in_use():
    assert NATIVE.joining("a:1") == "--join a:1"
    assert ETCD.joining("a:1").startswith("all members in --initial-cluster ")
    assert EITHER.joining() == f"--join (for hraftd-etcd, with {ETCD.joining()})"
