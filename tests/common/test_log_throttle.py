"""Rate limits for log lines about callers' errors."""

from twisted.internet.task import Clock

from hraftd.common.log_throttle import LOG_INTERVAL_SECONDS, MAX_TOPICS, LogThrottle


class Log:
    """The lines that the throttle lets through."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.limits = LogThrottle(self.clock)
        self.lines: list[str] = []

    def mistake(self, who: str = "a", kind: str = "x", first: int = 5) -> None:
        """Log one error, if the throttle allows it."""
        self.limits.log(
            who,
            kind,
            lambda more: self.lines.append(f"{who} {kind}{more}"),
            first=first,
        )

    def read(self) -> list[str]:
        """Return the lines logged since the last call."""
        lines, self.lines = self.lines, []
        return lines


def test_repeated_error_is_logged_once_a_minute_with_a_suppressed_count() -> None:
    log = Log()
    for _ in range(600):
        log.mistake()
        log.clock.advance(1)
    lines = log.read()
    assert lines[:5] == ["a x"] * 5
    assert lines[5] == "a x (55 similar messages suppressed)"
    assert lines[6:] == ["a x (59 similar messages suppressed)"] * 8


def test_burst_allowance_is_restored_after_a_quiet_period() -> None:
    log = Log()
    for _ in range(5):
        log.mistake()
    log.clock.advance(1000 * LOG_INTERVAL_SECONDS)
    log.read()
    for _ in range(100):
        log.mistake()
    assert log.read() == ["a x"] * 5


def test_throttle_interval_can_be_a_whole_day() -> None:
    log = Log()
    log.limits = LogThrottle(log.clock, pause=86_400.0)
    for _ in range(49):
        log.mistake(first=1)
        log.clock.advance(3600)
    more = " similar messages suppressed)"
    assert log.read() == ["a x", f"a x (23{more}", f"a x (23{more}"]


def test_each_host_and_kind_of_error_is_throttled_separately() -> None:
    log = Log()
    for who, kind in (("a", "x"), ("b", "x"), ("a", "y")):
        for _ in range(9):
            log.mistake(who, kind, first=1)
    assert log.read() == ["a x", "b x", "a y"]


def test_log_volume_and_memory_are_bounded_for_any_number_of_hosts() -> None:
    log = Log()
    for number in range(5_000):
        log.mistake(f"host{number}", first=1)
        log.clock.advance(LOG_INTERVAL_SECONDS / 5_000)
    lines = log.read()
    assert MAX_TOPICS < len(lines) <= MAX_TOPICS + 2
    assert len(log.limits._topics) <= MAX_TOPICS + 1


def test_throttle_evicts_only_entries_that_were_idle_for_a_minute() -> None:
    log = Log()
    for number in range(MAX_TOPICS):
        log.mistake(f"host{number}", first=1)
    log.clock.advance(LOG_INTERVAL_SECONDS / 2)
    log.mistake("host0", first=1)
    log.clock.advance(LOG_INTERVAL_SECONDS / 2)
    log.read()
    for number in range(3):
        log.mistake(f"new{number}", first=1)
    log.mistake("host0", first=1)
    assert log.read() == [
        *("new0 x", "new1 x", "new2 x"),
        "host0 x (1 similar messages suppressed)",
    ]
