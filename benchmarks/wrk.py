"""Running wrk, the load generator for HTTP, and parsing its figures."""

from __future__ import annotations

import json
import re
import secrets
import shutil
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import asdict, frozen

from benchmarks.asking import TlsPort
from benchmarks.processes import run_clients
from benchmarks.requests import KEY, PREFIX, SINCE, TOKEN

if TYPE_CHECKING:
    from benchmarks.requests import Keys, Request, Workload

__all__ = ["INSTALL", "TIMEOUT", "Result", "read_output", "run_wrk"]

INSTALL = "install wrk (Debian: apt-get install wrk)"

#: Seconds after which a response counts as late.
TIMEOUT = 5

#: Extra unmeasured seconds at the start of a turn with TLS. A handshake costs far more
#: than a request, and real clients reuse their connections.
_HANDSHAKE_SECONDS = 1

_SCRIPT = Path(__file__).with_name("wrk.lua")


@frozen
class Result:
    """The figures of one run of a load generator."""

    #: The number of responses, including bad ones.
    requests: int
    seconds: float
    p50_us: int
    p99_us: int
    #: Responses with an error, or without the expected content.
    bad: int
    #: Connections that could not be made, or broke.
    socket_errors: int
    #: Responses that took longer than :data:`TIMEOUT`.
    timeouts: int
    #: Requests before the measured time, which are not included in ``requests``.
    warm_up_requests: int = 0

    @property
    def good(self) -> int:
        """The number of requests that succeeded."""
        return max(0, self.requests - self.bad)

    @property
    def rate(self) -> float:
        """Successful requests per second."""
        return self.good / self.seconds

    @property
    def errors(self) -> int:
        """The number of failures of all kinds."""
        return self.bad + self.socket_errors + self.timeouts


def _script(request: Request, keys: Keys, warm_up: int, since: int) -> str:
    """Return wrk.lua with its settings."""
    settings = {
        **asdict(keys),
        # Seconds at the start that are not measured.
        "warm_up": warm_up,
        # Together with a counter, this makes 32 characters, the length that the Python
        # clients send.
        "nonce": secrets.token_hex(10),
        # The index to send until a response has a later one; -1 if none is sent.
        "since": since if SINCE in request.template() else -1,
        "is_base64": int(request.is_base64),
        "expected": request.expected,
        "expected_count": request.expected_count,
    }
    parts = re.split(f"({KEY}|{PREFIX}|{SINCE}|{TOKEN})", request.template())
    # For this ASCII text, JSON's escapes are also valid in Lua.
    fields = [f"{name} = {json.dumps(value)}" for name, value in settings.items()]
    fields.append(f"parts = {{{', '.join(map(json.dumps, parts))}}}")
    return f"local settings = {{{', '.join(fields)}}}\n{_SCRIPT.read_text('utf-8')}"


def read_output(text: str) -> Result:
    """
    Parse the output of a load generator.

    :raises ValueError: with the whole output, if it has no figures.
    """
    found = re.search(r"^figures (\{.*\})$", text, re.M)
    if found is None:
        raise ValueError(f"the load generator failed: {text.strip()}")
    return Result(**json.loads(found[1]))


def run_wrk(port: int, request: Request, workload: Workload, since: int = 0) -> Result:
    """
    Run wrk against one server, with one connection per client.

    :param since: the first value of :data:`~benchmarks.requests.SINCE`.
    """
    wrk = shutil.which("wrk")
    assert wrk is not None, INSTALL
    scheme, warm_up = "http", 0
    if isinstance(port, TlsPort):
        scheme, warm_up = "https", _HANDSHAKE_SECONDS
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as file:
        request = request.with_headers(*workload.headers)
        file.write(_script(request, workload.keys, warm_up, since))
        file.flush()
        output = run_clients(
            [
                # One thread can saturate any of these systems, and leaves them more of
                # the machine than two would.
                *(wrk, "--threads", "1", "--connections", str(workload.clients)),
                *("--duration", f"{warm_up + workload.seconds}s"),
                *("--timeout", f"{TIMEOUT}s", "--script", file.name),
                f"{scheme}://127.0.0.1:{port}/",
            ],
            workload.seconds + 60,
        )
    return read_output(output)
