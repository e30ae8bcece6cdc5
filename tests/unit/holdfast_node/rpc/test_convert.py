"""Conversion between protobuf and the node's types raises only HoldfastError, and loses nothing."""

from __future__ import annotations

import subprocess
import sys
from contextlib import suppress

import pytest
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.shard_messages import shard_message, shard_of
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard
from holdfast.token import TokenEntry
from holdfast.types import EventKind, Item, Outcome
from holdfast.units import Units
from holdfast.v1 import backup_pb2, types_pb2
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast_node import limits
from holdfast_node.access import changes
from holdfast_node.cache.encoding.operations import decode_each, decode_operation
from holdfast_node.cache.keyspace.history import Event
from holdfast_node.cache.results import OpResult, Page, TxnOutcome
from holdfast_node.placement import namespaces
from holdfast_node.requests import messages
from holdfast_node.rpc import convert
from holdfast_node.shard.watcher import WatchBatch
from holdfast_node.v1 import frame_pb2 as private
from hypothesis import given
from hypothesis import strategies as st

SHARD = Shard(
    "default", KeyRange(b"a", b"m"), 7, 3, (Replica(1, "127.0.0.1:1"), Replica(2, "127.0.0.1:2")), 2
)


def test_packed_batches_are_read_one_by_one() -> None:
    """The SDK sees one response for each batch, in order."""
    batches = [(watch, 2, WatchBatch([], 9, watch + 10)) for watch in (3, 1, 3)]

    found = wire.watch_responses(convert.watch_message(batches))

    assert [(each.watch, each.point.revision) for each in found] == [(3, 13), (1, 11), (3, 13)]


UNITS = Units(1, b"/", hashed=True)


def added(result: OpResult) -> pb.Result:
    answers = pb.Answers()
    messages.add_result(answers.results, 5, result)
    return answers.results[0]


def test_private_messages_have_the_public_numbers_and_names() -> None:
    """The raw messages are wire compatible with the public ones."""
    for raw, public in (
        (private.RawStreamRequest, pb.StreamRequest),
        (private.RawWatchResponse, pb.WatchResponse),
    ):
        fields = {f.name: f.number for f in public.DESCRIPTOR.fields}
        assert {f.name: f.number for f in raw.DESCRIPTOR.fields} == fields


def test_a_frames_operations_come_out_as_the_client_encoded_them() -> None:
    """Their bytes are cut out of the frame unchanged."""
    frame = pb.StreamRequest(namespace="a", answered_below=4, timeout_ms=9, token=types.Token(cluster_id="c"))
    frame.operations.add(sequence=1, key=b"k", put=pb.Put(value=b"v"))
    # An unknown field inside an operation must survive for the validator to see it.
    strange = frame.operations[0].SerializeToString() + b"\xa0\x06\x01"
    data = frame.SerializeToString() + b"\x1a" + bytes((len(strange),)) + strange

    raw = convert.frame_of(data)

    assert list(raw.operations) == [frame.operations[0].SerializeToString(), strange]
    assert (raw.namespace, raw.answered_below, raw.timeout_ms) == ("a", 4, 9)
    assert raw.token == frame.token.SerializeToString()


@given(st.binary(max_size=200))
def test_any_bytes_are_a_frame_or_refused(data: bytes) -> None:
    """Random frames, hellos, tokens and watch requests raise nothing but HoldfastError."""
    for take in (
        convert.frame_of,
        convert.session_of,
        convert.watch_request_of,
        lambda d: messages.token_of(d, "c"),
        lambda d: messages.sequences_of((d,)),
    ):
        with suppress(HoldfastError):
            take(data)


@pytest.mark.slow
@pytest.mark.parametrize("is_nested", [False, True])
def test_a_flood_of_empty_rows_is_refused_before_it_is_parsed(is_nested: bool) -> None:
    """Parsed, 16 MiB of them take 600 MB. The largest valid request passes."""
    one = pb.GetRequest(token={"entries": [{}]}).token if is_nested else pb.PutManyRequest(rows=[{}])
    flood = one.SerializeToString() * limits.MIB
    if is_nested:
        flood = pb.GetRequest(token={}).SerializeToString()[:1] + wire.varint(len(flood)) + flood
    valid = pb.PutManyRequest(
        rows=[{"key": b"k", "put": {"value": b"\x12\0" * 2000}}] * limits.MANY_ITEMS_MAX
    )

    with pytest.raises(HoldfastError, match="may have 100000 fields"):
        convert.parsed(pb.GetRequest if is_nested else pb.PutManyRequest, flood)
    assert convert.parsed(pb.PutManyRequest, valid.SerializeToString()) == valid


FLOODS = """
import gc
import sys
from contextlib import suppress
from holdfast._shared.varints import varint
from holdfast.errors import HoldfastError
from holdfast.v1 import backup_pb2, placement_pb2
from holdfast_node.requests import messages
from holdfast_node.cache.encoding.operations import decode_each
from holdfast_node.rpc import convert

def field(number, data):
    return varint(number << 3 | 2) + varint(len(data)) + data

def empties(number, mib):
    return field(number, b"") * (mib * 520_000)

def peak_mib():
    return int(open("/proc/self/status").read().split("VmHWM:")[1].split()[0]) >> 10

def decoded(frame):
    return decode_each(convert.frame_of(frame).operations)

def parsed(kind):
    return lambda data: convert.parsed(kind, data)

floods = {
    "operations": (convert.frame_of, empties(3, 16)),
    "traces": (convert.frame_of, empties(12, 16)),
    "one transaction": (decoded, field(3, field(15, empties(2, 4)))),
    "four transactions": (decoded, field(3, field(15, empties(2, 1))) * 4),
    "one after another": (lambda data: [decoded(data) for _ in range(6)], field(3, field(15, empties(2, 1)))),
    "refused transaction": (messages.sequences_of, [field(15, empties(2, 16))]),
    "packed numbers": (messages.sequences_of, [field(17, field(3, bytes(16_000_000)))]),
    "token": (lambda data: messages.token_of(data, "c"), empties(2, 4)),
    "records": (parsed(backup_pb2.WriteRecordsRequest), field(4, empties(1, 16))),
    "catalog": (parsed(backup_pb2.EndRestoreRequest), field(2, empties(3, 4))),
}
gc.disable()  # it does not count the memory of protobuf, so it may come too late
for name, (take, data) in floods.items():
    with open("/proc/self/clear_refs", "w") as peak:
        peak.write("5")
    before = peak_mib()
    with suppress(HoldfastError):
        take(data)
    print(peak_mib() - before, name)
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads the peak of memory from /proc")
def test_no_flood_of_empty_fields_takes_much_memory() -> None:
    """In frames, their operations and tokens, and the methods of Backup. The kernel measures it."""
    lines = subprocess.check_output([sys.executable, "-c", FLOODS], text=True, timeout=120).splitlines()

    assert lines
    assert [line for line in lines if int(line.split()[0]) > 120] == []


@pytest.mark.slow
def test_a_flood_is_answered_under_its_sequence_and_its_neighbours_are_served() -> None:
    """Also a neighbour with many fields, although the frame has more than a request may."""
    steps = [{"key": b"%03d" % number, "put": {"value": b"v" * 30}} for number in range(100)]
    valid = pb.Operation(sequence=1, not_after_ms=1, txn={"then": steps})
    flood = pb.Operation(sequence=300, txn={}).SerializeToString()[:-1]
    flood += wire.varint(2 * limits.MIB) + b"\x12\0" * limits.MIB
    data = pb.StreamRequest(operations=[valid] * 400).SerializeToString()
    assert len(data) > limits.UNCOUNTED_FIELDS_BYTES
    mixed = data + b"\x1a" + wire.varint(len(flood)) + flood

    alone, (*others, refused) = (decode_each(convert.frame_of(each).operations) for each in (data, mixed))

    assert alone == others == [decode_operation(valid.SerializeToString())] * 400
    assert "an operation may have up to" in refused.message
    assert messages.sequences_of([flood]) == [300]


@pytest.mark.slow
def test_the_largest_catalog_of_a_restore_is_parsed() -> None:
    """A full access table, and as many namespaces as a cluster may have, each with all consumers."""
    consumer = {field.name: 1 for field in types_pb2.Consumer.DESCRIPTOR.fields if field.cpp_type <= 4}
    namespace = {"name": "n", "consumers": [consumer | {"name": "c", "prefix": b"p"}] * limits.CONSUMERS_MAX}
    access = {f"user/{number}": b"x" * 100 for number in range(changes.ROWS_MAX)}
    request = backup_pb2.EndRestoreRequest(
        catalog={"access": access, "namespaces": [namespace] * namespaces.NAMESPACES_MAX}
    )

    assert convert.parsed(backup_pb2.EndRestoreRequest, request.SerializeToString()) == request


def test_frame_limits_are_refused_by_name() -> None:
    many = private.RawStreamRequest(operations=[b""] * (limits.FRAME_OPERATIONS_MAX + 1))

    assert convert.frame_error(limits.FRAME_BYTES_MAX, private.RawStreamRequest()) is None
    large = convert.frame_error(limits.FRAME_BYTES_MAX + 1, private.RawStreamRequest())
    packed = convert.frame_error(10, many)
    late = convert.frame_error(10, private.RawStreamRequest(timeout_ms=limits.TIMEOUT_MS_MAX + 1))

    assert large is not None
    assert str(limits.FRAME_BYTES_MAX) in large.message
    assert packed is not None
    assert packed.field == "operations"
    assert late is not None
    assert late.field == "timeout_ms"


@pytest.mark.parametrize("session", [b"", b"short", bytes(17)])
def test_a_session_is_sixteen_bytes(session: bytes) -> None:
    with pytest.raises(HoldfastError) as caught:
        convert.session_of(pb.Hello(session=session, client="x").SerializeToString())

    assert caught.value.field == "hello.session"


def test_the_client_name_of_a_hello_is_limited() -> None:
    with pytest.raises(HoldfastError) as long:
        convert.session_of(pb.Hello(session=bytes(16), client="x" * 129).SerializeToString())

    assert long.value.field == "hello.client"


@pytest.mark.parametrize(
    "token",
    [
        types.Token(cluster_id="other"),
        types.Token(entries=[types.TokenEntry(start=b"b", end=b"a", group=1, index=1)]),
        types.Token(entries=[types.TokenEntry(start=b"a", end=b"b")]),
        types.Token(entries=[types.TokenEntry(start=b"a", end=b"b", group=2, index=i) for i in range(1025)]),
    ],
)
def test_an_invalid_token_is_refused(token: types.Token) -> None:
    """This covers tokens of other clusters, impossible entries and too many entries."""
    with pytest.raises(HoldfastError) as caught:
        messages.token_of(token.SerializeToString(), "c")

    assert caught.value.reason is Reason.BAD_TOKEN


def test_a_token_survives_conversion() -> None:
    """The token of a response can be used in a request."""
    entry = TokenEntry(b"default\0", b"default\1", 2, 99)

    token = types.Token(
        cluster_id="c", entries=[{"start": entry.start, "end": entry.end, "group": 2, "index": 99}]
    )

    assert messages.token_of(token.SerializeToString(), "c").entries == (entry,)


def test_an_error_carries_every_hint() -> None:
    exc = error(
        Reason.WRONG_SHARD, "m", field="f", retry_after_ms=3, leader="l:1", shards=(SHARD,), applied_index=4,
        oldest_revision=5,
    )  # fmt: skip

    message = messages.error_message(exc)

    assert (message.reason, message.outcome, message.message, message.field) == (3, 1, "m", "f")
    assert (message.retry_after_ms, message.leader, message.applied_index, message.oldest_revision) == (
        3,
        "l:1",
        4,
        5,
    )
    assert shard_of(message.shards[0]) == SHARD


@pytest.mark.parametrize(
    ("result", "expected"),
    [
        (OpResult(revision=9), pb.Result(sequence=5, revision=9)),
        (OpResult(revision=9, value=b""), pb.Result(sequence=5, revision=9, value=b"")),
        (OpResult(revision=9, value=b"v", ttl_ms=7), pb.Result(sequence=5, revision=9, value=b"v", ttl_ms=7)),
        (OpResult(revision=1, number=-3), pb.Result(sequence=5, revision=1, number=-3)),
        (OpResult(deleted=2, more=True), pb.Result(sequence=5, deleted=2, more=True)),
        (
            OpResult(page=Page((Item(b"k", b"v", 3, 4),), b"n")),
            pb.Result(
                sequence=5,
                page=pb.ScanPage(items=[pb.KeyValue(key=b"k", value=b"v", revision=3, ttl_ms=4)], next=b"n"),
            ),
        ),
        (OpResult(page=Page((), b"")), pb.Result(sequence=5, page=pb.ScanPage())),
        (
            OpResult(revision=2, txn=TxnOutcome(True, (OpResult(revision=2), OpResult(value=b"x")))),
            pb.Result(
                sequence=5,
                revision=2,
                txn=pb.TxnResult(succeeded=True, results=[pb.Result(revision=2), pb.Result(value=b"x")]),
            ),
        ),
    ],
)
def test_every_kind_of_result_is_converted(result: OpResult, expected: pb.Result) -> None:
    """Only its own fields are set. An empty value differs from an absent one."""
    assert added(result) == expected


def test_a_failed_condition_contains_the_present_revision() -> None:
    """Its outcome is REFUSED."""
    result = added(OpResult(error=Reason.CONDITION_FAILED, revision=8))

    assert (result.error.reason, result.error.outcome, result.revision) == (7, Outcome.REFUSED, 8)


def test_a_value_not_kept_has_no_outcome() -> None:
    """With PREVIOUS_NOT_KEPT the write has taken effect, so it is neither refused nor unknown."""
    assert added(OpResult(error=Reason.PREVIOUS_NOT_KEPT, revision=8)).error.outcome == 0


def test_a_watch_range_is_checked_like_a_scans() -> None:
    """An invalid range names its field below `start`."""
    with pytest.raises(HoldfastError) as caught:
        convert.watch_range(pb.WatchStart(range=pb.KeyRange(prefix=b"p", start=b"a")))

    assert caught.value.field == "start.range.prefix"
    assert convert.watch_range(pb.WatchStart()) == (KeyRange(b"", b""), None)


def test_a_watch_takes_its_range_as_text() -> None:
    """This works with prefix_text, or start_text and end_text, but not together with the same range in
    bytes.
    """
    both = pb.WatchStart(prefix_text="ä", range=pb.KeyRange(prefix=b"a"))

    assert convert.watch_range(pb.WatchStart(prefix_text="ä")) == (KeyRange.of_prefix("ä".encode()), None)
    assert convert.watch_range(pb.WatchStart(start_text="a", end_text="c")) == (KeyRange(b"a", b"c"), None)
    with pytest.raises(HoldfastError) as caught:
        convert.watch_range(both)
    assert caught.value.field == "prefix_text"


def test_a_watch_of_a_hashed_namespace_covers_places() -> None:
    """A unit is one range of places. A wider range is spread over all places."""
    unit, wide = pb.WatchStart(range=pb.KeyRange(prefix=b"d/")), pb.WatchStart(range=pb.KeyRange(prefix=b"d"))

    assert convert.watch_range(unit, UNITS) == (UNITS.places_of(KeyRange.of_prefix(b"d/")), None)
    assert convert.watch_range(wide, UNITS) == (KeyRange(b"", b""), KeyRange(b"d", b"e"))
    wide.range.places.start = b"\x80"
    assert convert.watch_range(wide, UNITS) == (KeyRange(b"\x80", b""), KeyRange(b"d", b"e"))
    with pytest.raises(HoldfastError) as caught:
        convert.watch_range(wide)
    assert (caught.value.reason, caught.value.field) == (Reason.CROSS_SHARD, "start.range.places")


def test_clients_are_answered_in_plain_keys() -> None:
    """This holds for items of a scan and for events. The position of the next page stays a place."""
    place = UNITS.placed(b"d/x")
    results = pb.Answers().results
    messages.add_result(results, 1, OpResult(page=Page((Item(place, b"v", 3, 0),), place)), UNITS)
    page = results[0].page
    event = Event(int(EventKind.DELETED), place, 4, None, None)

    assert ([item.key for item in page.items], page.next) == ([b"d/x"], place)
    encoded = convert.event_encoder(UNITS)(event, False, False)
    assert pb.Event.FromString(encoded) == pb.Event(kind=pb.Event.KIND_DELETED, key=b"d/x", revision=4)
    assert convert.event_encoder(None) is convert.event_bytes


def test_a_unary_range_in_a_hashed_namespace_covers_all_places() -> None:
    """A caller without a map does not have to name them."""
    scan = pb.Operation(scan=pb.Scan(range=pb.KeyRange(prefix=b"d")))
    messages.set_default_places(scan, None)
    assert not scan.scan.range.HasField("places")
    messages.set_default_places(scan, UNITS)
    assert scan.scan.range.HasField("places")
    delete = pb.Operation(delete=pb.Delete(range=pb.KeyRange(places=pb.Places(start=b"\x80"))))
    messages.set_default_places(delete, UNITS)
    assert delete.delete.range.places.start == b"\x80"


def test_a_map_entry_describes_the_hashing() -> None:
    """Clients compute places from it."""
    entry = SHARD._replace(units=UNITS)

    assert shard_of(shard_message(entry)) == entry
    assert wire.shard(shard_message(entry)) == entry
    assert not shard_message(SHARD).HasField("units")


def test_a_watch_response_reads_as_the_public_message() -> None:
    """This covers encoded events, the resume point and the cancellation."""
    event = pb.Event(kind=pb.Event.KIND_PUT, key=b"k", value=b"v", revision=6)
    part = WatchBatch([event.SerializeToString()], 9, 6, started=True, cancelled=error(Reason.BUSY, "slow"))

    found = pb.WatchResponse.FromString(convert.watch_message([(3, 2, part)], "c"))

    assert (found.watch, found.started, found.point, list(found.events)) == (
        3, True, pb.WatchPoint(group=2, revision=6, cluster_id="c"), [event],
    )  # fmt: skip
    assert found.cancelled.reason == Reason.BUSY
