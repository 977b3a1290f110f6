"""Backups that are restored with another version of the class."""

import pytest
from twisted.internet.defer import succeed

from hraftd.replicated import Closed
from tests.replicated.members import hraftd, members, status
from tests.replicated.versions import Account, Charging, Fixed, Retiring
from tests.tools.processes import DEADLINE, until

__all__ = ["members"]


@pytest.mark.slow
def test_retirement_starts_over_after_an_earlier_backup_is_restored(members, tmp_path):
    def restore(member):
        hraftd("restore", backup, "--yes", "--endpoint", member.address)

    def until_deletable(member):
        member.wait(lambda account: account.balance == 100, DEADLINE)
        until(lambda: not status(member)["weaknesses"], "pay can be deleted")

    a, backup = members.start(Account, "a"), tmp_path / "backup"
    a.call(Account.pay, 100)
    assert hraftd("backup", backup, "--endpoint", a.address).returncode == 0
    a = members.start(Retiring, "a")
    until_deletable(a)
    a.call(Retiring.deposit, 1)
    restore(a)
    until_deletable(a)
    # A new member would stop if the log or the snapshot still had the old call.
    b = members.start(Fixed, "b", a)
    assert b.call(Fixed.deposit, 1) is None
    restore(a)
    with pytest.raises(Closed, match="has already used pay"):
        b.wait(lambda _: False, DEADLINE)
    members.start(Retiring, "b", a)
    until_deletable(a)


@pytest.mark.slow
@pytest.mark.parametrize("is_alone", [True, False])
def test_member_with_another_id_does_not_replay_a_backup_with_changed_code(
    members, tmp_path, is_alone
):
    a, backup = members.start(Account, "a"), tmp_path / "backup"
    # A checkpoint would leave the backup without a call to replay.
    a._service._is_checkpoint_due = lambda: False
    a._service.prepare_backup = lambda: succeed(None)
    a._service.replica._has_later_checkpoint = lambda: True
    a.call(Account.pay, 100)
    assert hraftd("backup", backup, "--endpoint", a.address).returncode == 0
    z = members.start(Charging, "z")
    if not is_alone:
        members.start(Charging, "y", z).read(repr)
    z.read(repr)
    hraftd("restore", backup, "--yes", "--endpoint", z.address)
    with pytest.raises(Closed, match=r"the code of Account\.pay was changed"):
        z.wait(lambda account: account.balance, DEADLINE)
