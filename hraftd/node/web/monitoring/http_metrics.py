"""
Counts HTTP requests by route, method and status, and measures how long they take.

The labels are routes, such as ``/key/{key}``, and never paths: Prometheus would store a
time series for each key.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.node.web.monitoring.grpc_metrics import GrpcMetrics
from hraftd.node.web.parsing.target import PARAMETERS
from hraftd.server.monitoring.stats import Durations

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from werkzeug.routing import Rule

#: The label for unknown paths and unknown methods.
OTHER = "other"

_METHODS = {
    name.encode("ascii"): name
    for name in ("GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PATCH")
}


def route_template(rule: str) -> str:
    """Convert a Klein rule to its OpenAPI form, such as ``/key/{key}``."""
    first, *rest = rule.strip("/").split("/")
    return f"/{first}/{{{PARAMETERS[first]}}}" if rest else f"/{first}"


@define
class RouteStats:
    """Request counts and durations for one route and method."""

    _codes: dict[int | None, int] = field(factory=dict)
    _durations: Durations = field(factory=Durations)
    #: Requests that the fast path served from its cache, with status 200. They are
    #: counted but not timed, because timing would add noticeably to their cost.
    answered_at_once: int = 0

    def record(self, code: int | None, seconds: float) -> None:
        """Count a request that has ended; see :meth:`HttpMetrics.record`."""
        codes = self._codes
        codes[code] = codes.get(code, 0) + 1
        if code is not None:
            self._durations.record(seconds)

    @property
    def codes(self) -> Mapping[int | None, int]:
        """Request counts by status code, with client disconnects under ``None``."""
        self._add_answered_at_once()
        return self._codes

    @property
    def durations(self) -> Durations:
        self._add_answered_at_once()
        return self._durations

    def _add_answered_at_once(self) -> None:
        count, self.answered_at_once = self.answered_at_once, 0
        if count:
            self._codes[200] = self._codes.get(200, 0) + count
            self._durations.record_instant(count)

    @property
    def is_timed(self) -> bool:
        """Whether the duration of any request has been recorded."""
        return any(self.durations.counts)


class HttpMetrics:
    """Counts a site's requests, for :mod:`.monitoring.metrics` to export."""

    def __init__(self) -> None:
        #: Routes, keyed by the first path segment and whether a second one follows.
        self._routes = {(b"key", False): "/key", (b"key", True): "/key/{key}"}
        #: Exact paths that also count as routes.
        self._paths: dict[bytes, str] = {}
        #: Statistics, keyed by route and method.
        self.tallies: dict[tuple[str, str], RouteStats] = {}
        self.grpc = GrpcMetrics()

    def register_routes(self, rules: Iterable[Rule]) -> None:
        """Register Klein's routes, so that their counters start at 0."""
        for rule in rules:
            template = route_template(rule.rule)
            first, _, rest = template[1:].partition("/")
            self._routes[first.encode("ascii"), bool(rest)] = template
            for method in sorted(rule.methods or ()):
                self.tallies.setdefault((template, method), RouteStats())

    def register_paths(self, paths: Iterable[str]) -> None:
        """Register literal paths, each of which gets its own request counters."""
        self._paths = {path.encode("ascii"): path for path in paths}

    def route_of(self, path: bytes) -> str:
        """Return the route label for a path, or :data:`OTHER` if it is unknown."""
        if path in self._paths:
            return self._paths[path]
        first, slash, rest = path[1:].partition(b"/")
        if slash and not rest:
            return OTHER
        return self._routes.get((first, bool(rest)), OTHER)

    def record(
        self, method: bytes, path: bytes, code: int | None, seconds: float
    ) -> None:
        """
        Count a request that has ended.

        :param code: the response status; ``None`` if the client disconnected first.
        :param seconds: the time from the last byte of the request to the end of the
            response.
        """
        self.tally(method, path).record(code, seconds)

    def tally(self, method: bytes, path: bytes) -> RouteStats:
        """Return the statistics for a method and the route that matches a path."""
        of = (self.route_of(path), _METHODS.get(method, OTHER))
        tally = self.tallies.get(of)
        if tally is None:
            tally = self.tallies[of] = RouteStats()
        return tally
