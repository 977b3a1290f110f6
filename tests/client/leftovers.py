"""Finds what a scenario leaves behind: unhandled errors, and frames in dead cycles."""

import gc
from inspect import currentframe
from types import FrameType

import pytest
from twisted.logger import globalLogPublisher

from tests.tools.cycles import source_of


def _finished_frames_keep_their_callers():
    def generator():
        yield currentframe()

    running = generator()
    frame = next(running)
    next(running, None)
    return frame.f_back is not None


#: For a scenario in which a coroutine catches an error from a Deferred, and then ends.
#: Python 3.13.2 links its frame to Twisted's, which hold that error; 3.13.16 does not.
needs_detached_frames = pytest.mark.skipif(
    _finished_frames_keep_their_callers(),
    reason="this Python links a finished coroutine's frame to its last caller's",
)


@pytest.fixture
def unhandled():
    """Yield a list of the errors that Twisted logs, which must be empty in the end."""
    errors = []

    def observe(event):
        if "log_failure" in event:
            errors.append(event["log_failure"].type)

    # While the collector is off, all new objects stay in the youngest generation.
    gc.disable()
    gc.collect(0)
    globalLogPublisher.addObserver(observe)
    yield errors
    gc.collect(0)
    globalLogPublisher.removeObserver(observe)
    gc.enable()
    assert errors == []


def dead_frames():
    """Name the client's frames that only cycles hold. This needs ``unhandled``."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect(0)
    gc.set_debug(0)
    frames = [item for item in gc.garbage if type(item) is FrameType]
    gc.garbage.clear()
    ours = [it for it in frames if source_of(it).startswith("hraftd.client")]
    return {frame.f_code.co_qualname for frame in ours}
