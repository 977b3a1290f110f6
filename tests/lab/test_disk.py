"""The disk of a node in ``hraftd dev``, which can be slow or hung."""

import time
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from hraftd.lab.node.disk import SLOW_SECONDS, Disk
from hraftd.lab.states import DiskState
from tests.tools.processes import DEADLINE, until

if TYPE_CHECKING:
    from collections.abc import Callable


@pytest.mark.parametrize(
    ("state", "delay"),
    [
        (DiskState.HEALTHY, 0),
        (DiskState.SLOW, 20 * SLOW_SECONDS),
        (DiskState.HUNG, None),
    ],
)
def test_slow_motion_scales_the_disk_delay_only_if_the_disk_is_set_to_slow(
    state: DiskState, delay: float | None
) -> None:
    disk = Disk()
    disk.change(state)
    disk.change_speed(20)
    assert disk.delay == delay


@pytest.mark.medium
def test_slow_disk_delays_a_save() -> None:
    disk = Disk()
    disk.change(DiskState.SLOW)
    began = time.monotonic()
    disk.wait()
    assert time.monotonic() >= began + SLOW_SECONDS


@pytest.mark.medium
@pytest.mark.parametrize(
    "remedy",
    [
        lambda disk: disk.change(DiskState.HEALTHY),
        Disk.release,
        lambda disk: disk.change(DiskState.SLOW),
    ],
    ids=["healed", "released", "slowed"],
)
def test_changing_the_disk_state_unblocks_a_hung_save(
    remedy: Callable[[Disk], None],
) -> None:
    disk = Disk()
    disk.change(DiskState.HUNG)
    with ThreadPoolExecutor(1) as pool:
        save = pool.submit(disk.wait)
        try:
            until(save.running, "the save waits")
            remedy(disk)
            save.result(DEADLINE)
        finally:
            disk.release()


def test_disk_cannot_be_made_to_hang_once_released_for_shutdown() -> None:
    disk = Disk()
    disk.release()
    disk.change(DiskState.HUNG)
    assert disk.delay == 0
