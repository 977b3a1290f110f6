"""Parsing paths and queries, and refusing invalid ones."""

from types import SimpleNamespace

import pytest

from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.gateway.limits import Limits
from hraftd.node.gateway.reads import Consistency, ReadLevel
from hraftd.node.web.parsing.target import (
    ELSEWHERE,
    FRESH,
    Page,
    check_key,
    consistency,
    id_in_path,
    key_in_path,
    milliseconds,
    on_follower,
    page,
    query,
    segments,
)
from hraftd.node.web.responses import Refusal


def parameters(text: str, *known: str) -> dict[str, str]:
    return query(SimpleNamespace(query=text.encode()), known)


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        (b"/", [b""]),
        (b"/key", [b"key"]),
        (b"/k%65y", [b"key"]),
        (b"/key/a", [b"key", b"a"]),
        (b"/key//", [b"key", b"%2F"]),
        (b"/key/a/b%2fc/", [b"key", b"a%2Fb%2Fc%2F"]),
        (b"/key/~a+%2B%25", [b"key", b"~a%2B%2B%25"]),
        (b"//key/a", [b"%2Fkey%2Fa"]),
        (b"/status/", [b"status%2F"]),
        (b"/keys/a", [b"keys%2Fa"]),
        (b"/nodes", [b"nodes"]),
        (b"/nodes/", [b"nodes%2F"]),
        (b"/nodes/[::1]:1", [b"nodes", b"%5B%3A%3A1%5D%3A1"]),
        (b"/nodes/a/b", [b"nodes", b"a%2Fb"]),
    ],
)
def test_path_is_split_into_canonically_encoded_segments(
    path: bytes, expected: list[bytes]
) -> None:
    """Only the routes for keys and nodes have a path parameter."""
    assert segments(path) == expected


@pytest.mark.parametrize("path", [b"", b"key", b"/key/", b"/%", b"/key/%4", b"/a%g0"])
def test_malformed_path_is_refused(path: bytes) -> None:
    with pytest.raises(Refusal) as refused:
        segments(path)
    assert refused.value.status == 400


@pytest.mark.parametrize(
    ("path", "key"),
    [
        *((b"a+b", "a+b"), (b"a%20b", "a b"), (b"a%2520b", "a%20b"), (b"%00", "\0")),
        *((b"a%3Fb%26c=d", "a?b&c=d"), (b"a;b:c@d", "a;b:c@d"), (b"*", "*")),
        (b"%C3%A9" * 512, "é" * 512),
    ],
)
def test_key_in_path_is_decoded_once_and_keeps_plus_signs(
    path: bytes, key: str
) -> None:
    [_, segment] = segments(b"/key/" + path)
    assert key_in_path(segment, Limits()) == key


@pytest.mark.parametrize("segment", ["%FF", "%C3", "%ED%A0%80", "%C3%A9" * 512 + "x"])
def test_overlong_or_non_utf8_key_in_path_is_refused(segment: str) -> None:
    with pytest.raises(
        Refusal, match=r"not valid UTF-8|longer than 1024 bytes"
    ) as refused:
        key_in_path(segment, Limits())
    assert refused.value.status == 400


@pytest.mark.parametrize("server_id", ["node1", "10.0.0.1:12000", "[::1]:1", "ünï"])
def test_valid_node_id_in_path_is_accepted(server_id: str) -> None:
    [_, segment] = segments(b"/nodes/" + server_id.encode())
    assert id_in_path(segment.decode("ascii")) == server_id


@pytest.mark.parametrize("segment", ["a%2Fb", "a%20b", "..", "%FF", "a" * 129])
def test_invalid_node_id_in_path_is_refused(segment: str) -> None:
    with pytest.raises(Refusal, match="not a valid node id") as refused:
        id_in_path(segment)
    assert refused.value.status == 400


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("", None),
        ("redirect", OnFollower.REDIRECT),
        ("redirect=TRUE", OnFollower.REDIRECT),
        ("redirect=no", OnFollower.ERROR),
        ("forward", OnFollower.FORWARD),
        ("forward=1", OnFollower.FORWARD),
        ("forward=false", OnFollower.ERROR),
    ],
)
def test_redirect_and_forward_parameters_are_parsed(
    query: str, expected: OnFollower | None
) -> None:
    assert on_follower(parameters(query, *ELSEWHERE)) is expected


@pytest.mark.parametrize(
    ("query", "part"),
    [
        ("redirect&forward", "not both"),
        ("redirect=no&forward", "not both"),
        ("forward&forward", "duplicate query parameter"),
        ("forward=maybe", "forward must be true or false, not 'maybe'"),
        ("redirect=2", "redirect must be true or false, not '2'"),
        ("level=none", "unknown query parameter 'level'"),
    ],
)
def test_conflicting_or_invalid_redirect_and_forward_parameters_are_refused(
    query: str, part: str
) -> None:
    with pytest.raises(Refusal) as refused:
        on_follower(parameters(query, *ELSEWHERE))
    assert refused.value.status == 400
    assert part in refused.value.message


def freshness(text: str, default: ReadLevel) -> Consistency:
    return consistency(parameters(text, *FRESH), default)


@pytest.mark.parametrize("level", ReadLevel)
def test_read_level_comes_from_the_query_or_the_default(level: ReadLevel) -> None:
    asked = freshness(f"level={level.value}", ReadLevel.NONE)
    assert asked == Consistency(level)
    assert freshness("", level) == Consistency(level)


@pytest.mark.parametrize(
    ("duration", "seconds"),
    [
        ("500ms", 0.5),
        ("1s", 1.0),
        ("2m", 120.0),
        ("1h", 3600.0),
        ("3", 3.0),
        ("1.5s", 1.5),
        ("0", 0.0),
        ("0.25", 0.25),
    ],
)
def test_freshness_parameter_takes_a_unit_or_defaults_to_seconds(
    duration: str, seconds: float
) -> None:
    asked = consistency(
        parameters(f"level=none&freshness={duration}", *FRESH), ReadLevel.WEAK
    )
    assert asked == Consistency(ReadLevel.LOCAL, seconds)
    # This also works when the level is left to its default.
    asked = freshness(f"freshness={duration}", ReadLevel.NONE)
    assert asked == Consistency(ReadLevel.LOCAL, seconds)


@pytest.mark.parametrize(
    "duration",
    [
        *("", "s", "-1s", "1S", "1e300", "inf", "nan", ".", "0x1", "1s1s", "%D9%A3s"),
        *("9" * 31, "1us", "1s%00"),
    ],
)
def test_invalid_freshness_parameter_is_refused(duration: str) -> None:
    with pytest.raises(Refusal, match=r"freshness must be a duration") as refused:
        consistency(
            parameters(f"level=none&freshness={duration}", *FRESH), ReadLevel.NONE
        )
    assert refused.value.status == 400


@pytest.mark.parametrize(
    ("query", "default", "part"),
    [
        (
            "level=",
            ReadLevel.NONE,
            "none, local, weak, lease, linearizable, strong, auto",
        ),
        ("level", ReadLevel.NONE, "unknown read level ''"),
        ("level=Weak", ReadLevel.NONE, "unknown read level 'Weak'"),
        ("level=none&level=weak", ReadLevel.NONE, "duplicate query parameter"),
        ("level=weak&freshness=1s", ReadLevel.NONE, "requires level=local, not weak"),
        ("level=auto&freshness=1s", ReadLevel.NONE, "requires level=local, not auto"),
        ("freshness=1s", ReadLevel.STRONG, "requires level=local, not strong"),
        ("redirect", ReadLevel.NONE, "unknown query parameter 'redirect'"),
    ],
)
def test_invalid_or_conflicting_level_and_freshness_parameters_are_refused(
    query: str, default: ReadLevel, part: str
) -> None:
    with pytest.raises(Refusal) as refused:
        freshness(query, default)
    assert refused.value.status == 400
    assert part in refused.value.message


PAGE = ("prefix", "after", "limit", "at", "cluster")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", Page("", None, 100)),
        ("prefix=a%2Fb&after=%C3%A9&limit=1000", Page("a/b", "é", 1000)),
        ("limit=1", Page("", None, 1)),
        ("prefix=&after=&cluster=", Page("", None, 100)),
        ("at=7&cluster=one", Page("", None, 100, 7, "one")),
        ("after=+", Page("", " ", 100)),
    ],
)
def test_pagination_parameters_are_parsed(text: str, expected: Page) -> None:
    assert page(parameters(text, *PAGE)) == expected


@pytest.mark.parametrize(
    "text",
    [
        *("limit=0", "limit=1001", "limit=-1", "limit=1.5", "limit=%D9%A1", "limit="),
        *("limit=1&limit=1", "after=%ff", "Prefix=a"),
    ],
)
def test_invalid_pagination_parameters_are_refused(text: str) -> None:
    with pytest.raises(Refusal) as refused:
        page(parameters(text, *PAGE))
    assert refused.value.status == 400


@pytest.mark.parametrize(
    ("seconds", "expected"),
    [
        *(("1", 1000), ("0030", 30_000), ("0.5", 500), ("1.001", 1001), ("0.0001", 1)),
        *(("1.00101", 1002), ("0.0000000000000001", 1), ("1m", 60_000)),
        *(("315360000", 315_360_000_000), ("315360000.000", 315_360_000_000)),
    ],
)
def test_ttl_is_rounded_up_to_whole_milliseconds(seconds: str, expected: int) -> None:
    assert milliseconds(seconds) == expected


@pytest.mark.parametrize(
    "text",
    [
        *("", "0", "0.000", "-1", "+1", "1e9", "inf", "nan", "0s", "5us", ".", "1_0"),
        *("٣", "0x10", "315360001", "1" * 5000, "315360000.001", "3651d", "true"),
        "0.00000000000000000000",
    ],
)
def test_invalid_ttl_is_refused(text: str) -> None:
    """The message says what is accepted, and quotes at most a line of the input."""
    with pytest.raises(Refusal, match="invalid ttl") as refused:
        milliseconds(text)
    assert refused.value.status == 400
    assert len(refused.value.message) < 300


@pytest.mark.parametrize(("limit", "left"), [(20, 11), (5, 0)])
def test_limit_of_an_etcd_key_is_stated_without_its_prefix(
    limit: int, left: int
) -> None:
    with pytest.raises(Refusal, match=f"^the etcd key is longer than {left} bytes$"):
        check_key("etcd/key/" + "k" * 12, Limits(max_key_bytes=limit))


@pytest.mark.parametrize(("given", "cluster"), [("abc", "abc"), ("", None)])
def test_empty_cluster_parameter_counts_as_absent(
    given: str, cluster: str | None
) -> None:
    assert page({"at": "1", "cluster": given}).cluster == cluster
