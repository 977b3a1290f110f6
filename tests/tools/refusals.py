"""Expecting a refusal from real nodes, on a machine that may be busy."""

from typing import TYPE_CHECKING

import pytest

from hraftd.client.errors import OutcomeUnknown, Unavailable
from tests.tools.processes import until

if TYPE_CHECKING:
    from collections.abc import Callable


def until_unavailable(write: Callable[[], object], reason: str = "") -> Unavailable:
    """
    Repeat a write until it fails with ``Unavailable`` for a reason; return the error.

    A client retries such a write until its deadline, so its last attempt has only
    milliseconds. If that response is late, the outcome is unknown. No test may depend
    on that race. A write that succeeds fails the test.
    """

    def refusal() -> Unavailable | None:
        with pytest.raises((Unavailable, OutcomeUnknown)) as raised:
            write()
        error = raised.value
        is_expected = isinstance(error, Unavailable) and reason in str(error)
        return error if is_expected else None

    error: Unavailable = until(refusal, f"the write is refused with {reason!r}")
    return error
