"""Datetimes and times keep their wall time, zone and fold, wherever they travel."""

import json
from base64 import b64encode
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime, time, timedelta, timezone, tzinfo
from functools import reduce
from itertools import count
from random import Random
from typing import Annotated, Any, NamedTuple, NewType, TypedDict
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pytest

from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.replicated import Remote, command, query
from hraftd.replicated.classes import Application
from hraftd.replicated.encoding import zones
from hraftd.replicated.encoding.datetimes import encode_zoned
from hraftd.replicated.journal.outcomes import encode_outcome
from hraftd.replicated.remote.queries import RemoteInterface
from hraftd.replicated.runtime.calls import CallSender
from hraftd.replicated.upgrades.manifests import REMOTE_CALLS, TIME_ZONES
from tests.replicated.members import post, started
from tests.replicated.virtual import VirtualMembers
from tests.tools.processes import DEADLINE
from tests.tools.seeds import SEED

#: The stored formats of data without and with time zones.
PLAIN, ZONED = 1, 3

BERLIN = ZoneInfo("Europe/Berlin")
#: The second time that clocks in Berlin show this.
LATE = datetime(2027, 10, 31, 2, 30, tzinfo=BERLIN, fold=1)
LATE_IN_UTC = datetime(2027, 10, 31, 1, 30, tzinfo=UTC)

ZONES = [
    *(None, UTC, BERLIN),
    *map(ZoneInfo, ["America/New_York", "Pacific/Apia", "Etc/GMT+12", "UTC"]),
    *(timezone(timedelta(seconds=n)) for n in (3600, -86399, 61, 0.000001)),
    *(timezone(timedelta(0), name) for name in ("UTC", "")),
    *(timezone(timedelta(hours=1), n) for n in ("Europe/Berlin", "UTC+01:00", 'é "]')),
]
WALL_TIMES = [
    *(datetime.min, datetime.max, datetime(1800, 1, 1), datetime(2027, 6, 1, 0, 0, 1)),
    # Two gaps and two overlaps.
    *(datetime(2027, 3, 28, 2, 30), datetime(2011, 12, 30, 12)),
    *(datetime(2027, 10, 31, 2, 30), datetime(2027, 11, 7, 1, 30)),
]


def picture(value):
    """Return all that a program can see in a value, by reflection alone."""
    if isinstance(value, dict):
        return [(picture(key), picture(item)) for key, item in value.items()]
    if isinstance(value, list | tuple):
        return type(value).__name__, [*map(picture, value)]
    if names := getattr(value, "__match_args__", None):
        return {name: picture(getattr(value, name)) for name in names}
    # The repr of a datetime or a time has its fields, its zone and its fold.
    return repr(value)


class Types:
    """Generates annotations, each with a function that generates its values."""

    def __init__(self, random, *, for_json=False):
        self.random, self.for_json, self.names = random, for_json, count()

    def moment(self, cls):
        choice = self.random.choice
        wall = choice(WALL_TIMES).replace(tzinfo=choice(ZONES), fold=choice([0, 0, 1]))
        return wall if cls is datetime else wall.timetz()

    def new(self, depth=3, is_key=False):
        kinds = [self.scalar]
        if depth and not (is_key and self.for_json):
            kinds += [self.record, self.pair, self.optional]
            kinds += [] if is_key else [self.items, self.mapping, self.typed_dict]
        if not self.for_json:
            kinds.append(self.anything)
        return self.random.choice(kinds)(depth - 1, is_key)

    def scalar(self, depth, is_key):
        cls = self.random.choice([datetime, datetime, time])
        return cls, lambda: self.moment(cls)

    def anything(self, depth, is_key):
        def make():
            moment = self.moment(self.random.choice([datetime, time]))
            nested = [] if is_key else [[moment, 1], {moment: {"at": moment}}]
            return self.random.choice([moment, moment.isoformat(), *nested])

        return Any, make

    def optional(self, depth, is_key):
        hint, make = self.new(depth, is_key)
        if hint is Any:
            return hint, make
        return hint | int | None, lambda: self.random.choice([make(), make(), 7, None])

    def pair(self, depth, is_key):
        (first, one), (second, other) = (self.new(depth, is_key) for _ in range(2))
        if self.random.random() < 0.5:
            return tuple[first, second], lambda: (one(), other())
        cls = NamedTuple(self._name(), [("first", first), ("second", second)])  # noqa: UP014
        return cls, lambda: cls(one(), other())

    def items(self, depth, is_key):
        hint, make = self.new(depth)
        return list[hint], lambda: [make() for _ in self._some()]

    def mapping(self, depth, is_key):
        (key, make_key), (item, make) = self.new(depth, True), self.new(depth)
        # In JSON, two zones with the same offset would give the same key.
        most = 1 if self.for_json else None
        return dict[key, item], lambda: {
            make_key(): make() for _ in self._some()[:most]
        }

    def typed_dict(self, depth, is_key):
        hint, make = self.new(depth)
        return TypedDict(self._name(), {"at": hint}), lambda: {"at": make()}

    def record(self, depth, is_key):
        hint, make = self.new(depth, is_key)
        name, fields = self._name(), [("note", str), ("at", hint), ("cost", float)]
        is_array = self.random.random() < 0.5
        cls = self.random.choice(
            [
                make_dataclass(name, fields, frozen=True),
                attrs.make_class(
                    name, {n: attrs.field(type=t) for n, t in fields}, frozen=True
                ),
                msgspec.defstruct(
                    name, fields, frozen=True, tag=True, array_like=is_array
                ),
                msgspec.defstruct(name, fields, frozen=True, rename="upper"),
            ]
        )
        cls.__annotations__ = dict(fields)
        return cls, lambda: cls(f"{LATE.isoformat()} 1 {BERLIN}", make(), 1.5)

    def _name(self):
        return f"Record{next(self.names)}"

    def _some(self):
        return range(self.random.randrange(5))


def keeper(hint):
    """Return a class that stores the arguments of its command ``keep``."""

    def keep(self, value):
        self.kept.append(value)
        return value

    keep.__annotations__ = {"value": hint, "return": hint}
    fields = [("kept", list[hint], field(default_factory=list))]
    namespace = {"keep": command(keep), "hraftd_remote": True}
    return make_dataclass("Keeper", fields, namespace=namespace)


def as_argument(hint, value):
    keep = Application(keeper(hint)).commands["keep"]
    return keep.decode(keep.encode([value], {}).arguments)["value"]


def reloaded(state, cls=None):
    parts = Application(type(state)).checkpoints.split(state, part_items=3)
    return reduce(Application(cls or type(state)).checkpoints.merge, parts, None)


def formats(cluster, name):
    """Return the format of a member's checkpoint, and the newest of its entries."""
    journal = cluster.services[name].replica.journal
    newest = max((entry[0] for entry in journal.entries), default=PLAIN)
    return journal.checkpoint[0][1], newest


@pytest.mark.medium
@pytest.mark.parametrize("batch", range(3))
def test_generated_values_come_back_as_arguments_and_from_parts(batch):
    for seed in range(30):
        hint, make = Types(Random(f"{SEED} {batch} {seed}")).new()
        values = [make() for _ in range(4)]
        assert picture(as_argument(list[hint], values)) == picture(values), seed
        assert picture(reloaded(keeper(hint)(values)).kept) == picture(values), seed


@pytest.mark.medium
@pytest.mark.parametrize("batch", range(3))
def test_generated_values_come_back_from_a_remote_call(batch):
    for seed in range(30):
        hint, make = Types(Random(f"{SEED} {batch} {seed}"), for_json=True).new()
        application, value = Application(keeper(hint)), make()
        method = RemoteInterface(application).commands["keep"]
        invocation = method.read_call(method.write_arguments([value], {}))
        received = method.command.decode(invocation.arguments)["value"]
        assert picture(received) == picture(value), seed
        outcome = encode_outcome(application, method.command, (value, None))
        response = json.loads(b'{"result": %b}' % outcome[1:])
        result = method.read_result(response["result"], response.get("zones"))
        assert picture(result) == picture(value), seed


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(3))
def test_generated_values_are_the_same_on_all_members(seed):
    hint, make = Types(Random(f"{SEED} members {seed}")).new()
    cls, values = keeper(hint), [make() for _ in range(6)]
    cluster = VirtualMembers(cls, tuning=Tuning(part_items=3))
    for value in values[:3]:
        cluster.call("a", "keep", value)
    cluster.until_checkpoint()
    cluster.snapshot("b")
    for value in values[3:]:
        cluster.call("c", "keep", value)
    cluster.restart("b", cls)
    cluster.until_checkpoint()
    for name in "abc":
        assert picture(cluster.state(name).kept) == picture(values)
        assert not cluster.warnings(name)


def test_stored_values_survive_added_removed_and_reordered_fields():
    other = LATE.astimezone(ZoneInfo("Asia/Tokyo"))
    old = make_dataclass("Job", [(n, datetime) for n in ("gone", "start", "end")])
    new = make_dataclass("Job", [(n, datetime, LATE) for n in ("new", "end", "start")])
    state = reloaded(keeper(old)([old(LATE_IN_UTC, LATE, other)]), keeper(new))
    assert picture(state.kept) == picture([new(end=other, start=LATE)])


@dataclass(frozen=True)
class Slot:
    weight: float


def in_berlin(_, __, value):
    if value.tzinfo is not BERLIN:
        raise ValueError("not in Berlin")


@attrs.frozen
class Meeting:
    _at: Annotated[datetime, msgspec.Meta(tz=True)] = attrs.field(validator=in_berlin)


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (tuple[datetime, float, dict[Slot, float]], (LATE, 1, {Slot(2): 3})),
        (Meeting, Meeting(LATE)),
        (tuple[datetime, bytes, bytearray], (LATE, b"\xc1", bytearray(b"a"))),
    ],
)
def test_other_values_next_to_a_zone_are_stored_as_usual(hint, value):
    assert repr(reloaded(keeper(hint)([value])).kept) == repr([value])


def test_extension_of_the_user_is_not_taken_for_a_datetime():
    value = [LATE, msgspec.msgpack.Ext(0, bytes(16))]
    assert as_argument(Any, value) == value


@pytest.mark.medium
def test_large_container_behind_a_new_type_is_stored_in_small_parts():
    cls = keeper(NewType("Dates", list[datetime]))
    values = [LATE] * 2 * DEFAULT_TUNING.part_items
    parts = Application(cls).checkpoints.split(cls([values]))
    # A datetime with a zone takes up 18 bytes.
    assert max(len(data) for _, data in parts) < 20 * DEFAULT_TUNING.part_items
    cluster = VirtualMembers(cls, "a")
    cluster.call("a", "keep", values)
    cluster.stop("a")
    cluster.restart("a", cls)
    assert formats(cluster, "a") == (ZONED, PLAIN)
    assert {*map(repr, cluster.state("a").kept[0])} == {repr(LATE)}


class Foreign(tzinfo):
    """A zone of another library, which has summer time all year."""

    def __init__(self, hours, name, is_fixed=False):
        self.offset, self.name, self.is_fixed = timedelta(hours=hours), name, is_fixed

    def utcoffset(self, moment):
        return self.offset if moment or self.is_fixed else None

    def tzname(self, moment):
        return self.name


@pytest.mark.parametrize(
    ("zone", "expected"),
    [
        (Foreign(2, "CEST"), timezone(timedelta(hours=2), "CEST")),
        (Foreign(2, None), timezone(timedelta(hours=2))),
        (Foreign(0, "UTC"), UTC),
    ],
)
def test_zone_of_another_library_arrives_as_its_offset_and_name(zone, expected):
    received = as_argument(datetime, LATE.replace(tzinfo=zone))
    assert repr(received) == repr(LATE.replace(tzinfo=expected))


def test_zone_of_another_library_is_stored_only_if_its_offset_is_fixed():
    cls = keeper(datetime)
    utc = LATE_IN_UTC.replace(tzinfo=Foreign(0, "UTC", is_fixed=True))
    assert reloaded(cls([utc])).kept[0].tzinfo is UTC
    fixed = LATE.replace(tzinfo=Foreign(2, "CEST", is_fixed=True))
    assert reloaded(cls([fixed])).kept[0].isoformat() == fixed.isoformat()
    with pytest.raises(TypeError, match="would be changed"):
        reloaded(cls([LATE.replace(tzinfo=Foreign(2, "CEST"))]))


def test_zones_do_not_count_towards_the_size_of_arguments():
    keep = Application(keeper(list[datetime])).commands["keep"]
    # Arguments may have 1 MiB without their zones, and 4 MiB with them.
    named = LATE.replace(tzinfo=timezone(timedelta(0), "x" * (2 << 20)))
    assert keep.encode([[named]], {}).is_zoned
    with pytest.raises(ValueError, match="too large"):
        keep.encode([[named.replace(tzinfo=timezone(timedelta(0), "x" * 2**23))]], {})


@dataclass
class Diary:
    kept: list[datetime] = field(default_factory=list)

    @command
    def keep(self, at: datetime) -> datetime:
        self.kept.append(at)
        return at

    @command
    def localize(self) -> None:
        self.kept = [each.astimezone(BERLIN) for each in self.kept]

    @command
    def clear(self) -> None:
        self.kept.clear()

    @query
    def describe(self, at: datetime) -> tuple[str, Any, datetime]:
        return repr(at), at.isoformat(), at


@pytest.mark.parametrize(
    "value", [LATE_IN_UTC, datetime.min, time(1, tzinfo=timezone(timedelta(hours=1)))]
)
def test_value_that_release_0_5_keeps_is_written_as_it_writes_it(value):
    application = Application(cls := keeper(type(value)))
    invocation = application.commands["keep"].encode([value], {})
    assert invocation.arguments == {"value": msgspec.msgpack.encode(value)}
    *_, (_, data) = application.checkpoints.split(cls([value]))
    assert data == msgspec.msgpack.encode([value])


def test_stored_forms_of_zones_never_change():
    values = [LATE, time(1, tzinfo=timezone(timedelta(hours=-1), "X"))]
    assert encode_zoned(values) == (
        b"\xc1\x92\x92\xadEurope/Berlin\xad-3600000000 X\x92"
        + bytes.fromhex("d800 07eb0a1f021e00 00000000 00000000 01")
        + bytes.fromhex("c70c01 010000 00000000 00000001 00")
    )
    # These go into checksums. An offset would change with the tz database.
    assert [*map(zones.visible_moment, values)] == [
        "2027-10-31T02:30:00 1 Europe/Berlin",
        "01:00:00 0 -3600000000 X",
    ]


def test_data_has_format_3_only_while_it_has_zones():
    cluster = VirtualMembers(Diary, "a")
    cluster.call("a", "keep", LATE_IN_UTC)
    cluster.until_checkpoint()
    assert formats(cluster, "a") == (PLAIN, PLAIN)
    cluster.call("a", "keep", LATE)
    assert formats(cluster, "a") == (PLAIN, ZONED)
    cluster.until_checkpoint()
    assert formats(cluster, "a") == (ZONED, PLAIN)
    cluster.call("a", "clear")
    cluster.until_checkpoint()
    assert formats(cluster, "a") == (PLAIN, PLAIN)
    assert TIME_ZONES not in cluster.services["a"].replica.ledger.used


def test_member_that_has_announced_nothing_does_not_hold_up_zones(monkeypatch):
    cluster = VirtualMembers(Diary)
    monkeypatch.setattr(CallSender, "start", lambda _: None)
    monkeypatch.setattr(cluster, "_has_settled", lambda _: True)
    cluster.add("d", Diary)
    assert repr(cluster.call("a", "keep", LATE)) == repr(LATE)
    cluster.until_checkpoint()
    assert not cluster.warnings("a")


def test_member_announces_what_1_4_0_waits_for():
    offers = VirtualMembers(Diary).services["a"].replica.ledger.offers["a"]
    assert {REMOTE_CALLS, TIME_ZONES} <= offers


@pytest.mark.parametrize("how", ["kill", "stop"])
def test_member_that_lacks_a_zone_says_so(how, monkeypatch):
    cluster = VirtualMembers(Diary, "a")
    cluster.call("a", "keep", LATE)
    getattr(cluster, how)("a")
    monkeypatch.setattr(zones, "_known_keys", set)
    cluster.restart("a", Diary)
    assert cluster.stopped["a"].startswith(
        "this machine does not have the time zone 'Europe/Berlin'; install"
    )
    monkeypatch.undo()
    cluster.restart("a", Diary)
    cluster.call("a", "keep", LATE)
    assert not cluster.stopped


@pytest.fixture(scope="module")
def member():
    with started(Diary) as member:
        member.wait(bool, DEADLINE)
        yield member


def test_remote_caller_keeps_zones_where_the_annotation_is_a_datetime(member):
    with Remote(Diary, member.address, timeout=DEADLINE) as diary:
        for _ in range(2):
            assert repr(diary.call_with_key("k", Diary.keep, LATE)) == repr(LATE)
        described = diary.read(Diary.describe, LATE)
    assert repr(described) == repr((repr(LATE), LATE.isoformat(), LATE))


def test_offset_in_plain_json_is_kept(member):
    response = post(member, "/call/keep", json.dumps({"at": LATE.isoformat()}))
    assert response[1]["result"] == LATE.isoformat()


def test_request_with_zones_is_in_utc_in_plain_json():
    method = RemoteInterface(Application(Diary)).commands["keep"]
    body = method.write_arguments([LATE], {})
    assert msgspec.json.decode(body) == {"at": "2027-10-31T01:30:00Z"}


@pytest.mark.parametrize(
    "tree",
    [
        *(
            {"at": f"2027-01-01T00:00:00 0 {label}"}
            for label in ("Mars/Base", "../../etc/passwd", "localtime", "Europe", "+x")
        ),
        {"at": f"2027-01-01T00:00:00 0 +{10**30}"},
        {"at": "2027-01-01T00:00:00 2 UTC"},
        {"at": ["x"]},
        7,
    ],
)
def test_invalid_zones_are_refused(member, tree):
    encoded = b64encode(json.dumps(tree).encode()).decode()
    body = f'{{"at":"zones {encoded}","at":"2027-01-01T00:00:00Z"}}'
    status, content = post(member, "/call/keep", body)
    assert (status, content["code"]) == (400, "invalid_request")
    assert "time zones" in content["error"]
