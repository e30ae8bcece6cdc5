"""Hashed namespaces in the state machine: operations name keys, the state stores places."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast.keys import KeyRange
from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb
from holdfast_node import limits
from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.encoding.commands import UnknownEntryError
from holdfast_node.cache.encoding.operations import decode_operation, decode_writes
from holdfast_node.cache.op import Op
from holdfast_node.cache.results import OpResult
from holdfast_node.cache.state import State
from msgspec.structs import replace

from tests.entries import SESSION, STAMP, apply, batch, copy_of, keys_of, operation

UNITS = Units(1, b"/", hashed=True)
EVERYWHERE = pb.Places()


def placed(*keys: bytes) -> list[bytes]:
    return sorted(map(UNITS.placed, keys))


def filled(*keys: bytes) -> State:
    state = State()
    for at in range(0, len(keys), 500):
        apply(state, *(operation("put", key, value=b"v") for key in keys[at : at + 500]), units=UNITS)
    return state


def delete(prefix: bytes, *, places: pb.Places = EVERYWHERE, paged: bool = True, sequence: int = 1) -> bytes:
    span = pb.KeyRange(prefix=prefix, places=places)
    return operation("delete", sequence=sequence, range=span, paged=paged)


def scan(state: State, prefix: bytes, **fields: object) -> OpResult:
    span = pb.KeyRange(prefix=prefix, places=EVERYWHERE)
    return state.read(decode_operation(operation("scan", range=span, **fields), UNITS))


# ---- decoding ----


@pytest.mark.parametrize("kind", ["get", "put", "delete", "compare_and_set", "increment", "touch"])
def test_a_key_is_decoded_to_its_place(kind: str) -> None:
    """For every operation on one key. Nothing else in the operation changes."""
    data = operation(kind, b"dev/x")

    assert decode_operation(data, UNITS) == replace(decode_operation(data), key=UNITS.placed(b"dev/x"))


def test_the_keys_of_a_transaction_are_decoded_to_their_places() -> None:
    """In compares and steps. So the keys of a unit are in one shard."""
    data = operation(
        "txn", compares=[pb.Compare(key=b"d/a", exists=True)],
        then=[pb.TxnOperation(key=b"d/b", get=pb.Get())],
        otherwise=[pb.TxnOperation(key=b"d/c", touch=pb.Touch())],
    )  # fmt: skip
    op = decode_operation(data, UNITS)

    assert list(op.keys()) == placed(b"d/a", b"d/b", b"d/c")
    assert {place[:8] for place in op.keys()} == {UNITS.placed(b"d/")[:8]}  # noqa: SIM118 - no dict


def test_the_longest_key_has_a_place_and_a_longer_one_has_none() -> None:
    """The length limit applies to the key without the hash."""
    assert len(decode_operation(operation("get", bytes(1024)), UNITS).key) == limits.PLACE_BYTES_MAX
    with pytest.raises(DecodeError, match="1024 bytes"):
        decode_operation(operation("get", bytes(1025)), UNITS)


def test_a_range_inside_a_unit_is_a_range_of_places() -> None:
    """That range contains no other keys, so no filter is needed."""
    places = pb.Places(start=b"\x00")
    op = decode_operation(operation("scan", range=pb.KeyRange(prefix=b"dev/a", places=places)), UNITS)

    assert (op.range, op.among) == (UNITS.places_of(KeyRange.of_prefix(b"dev/a")), None)
    beside = pb.Places(start=prefix_after(UNITS.placed(b"dev/")))
    op = decode_operation(operation("scan", range=pb.KeyRange(prefix=b"dev/", places=beside)), UNITS)
    assert op.range is not None
    assert op.range.is_empty()


def prefix_after(place: bytes) -> bytes:
    return KeyRange.of_prefix(place).end


def test_a_range_over_units_is_searched_in_the_given_places() -> None:
    """The operation also contains the range of keys as a filter, unless it is about all keys."""
    places = pb.Places(start=b"\x40", end=b"\x80")
    op = decode_operation(operation("scan", range=pb.KeyRange(prefix=b"de", places=places)), UNITS)
    assert (op.range, op.among) == (KeyRange(b"\x40", b"\x80"), KeyRange(b"de", b"df"))
    op = decode_operation(operation("scan", range=pb.KeyRange(places=places), **{"from": b"\x50"}), UNITS)
    assert (op.range, op.among) == (KeyRange(b"\x50", b"\x80"), None)


@pytest.mark.parametrize(
    ("span", "units", "reason", "field"),
    [
        (pb.KeyRange(prefix=b"de"), UNITS, Reason.CROSS_SHARD, "delete.range.places"),
        (pb.KeyRange(places=EVERYWHERE), None, Reason.CROSS_SHARD, "delete.range.places"),
        (
            pb.KeyRange(places=pb.Places(start=bytes(1034))), UNITS, Reason.INVALID,
            "delete.range.places.start",
        ),
        (
            pb.KeyRange(places=pb.Places(start=b"b", end=b"a")), UNITS, Reason.INVALID,
            "delete.range.places.end",
        ),
    ],
    ids=["places are missing", "places of no use", "too long", "no range"],
)  # fmt: skip
def test_a_range_for_another_kind_of_namespace_is_refused(
    span: pb.KeyRange, units: Units | None, reason: Reason, field: str
) -> None:
    """Its sender used an outdated map. The refusal asks it to fetch the map, instead of a partial answer."""
    with pytest.raises(DecodeError) as problem:
        decode_operation(operation("delete", range=span, paged=True), units)

    assert (problem.value.reason, problem.value.field) == (reason, field)


# ---- entries ----


def test_an_entry_contains_the_units_of_its_namespace() -> None:
    """A follower decodes the same places as the leader, from the log alone."""
    data = [operation("put", b"dev/x", value=b"v"), delete(b"de")]
    entry = batch(*data, units=UNITS)
    opened = commands.decode_entry(entry)

    assert opened.units == UNITS
    assert decode_writes(opened.runs[0].operations, opened.units) == [
        decode_operation(item, UNITS) for item in data
    ]
    beside = batch(b"\xff", *data, units=UNITS)
    damaged, *rest = decode_writes(commands.decode_entry(beside).runs[0].operations, UNITS)
    assert isinstance(damaged, DecodeError)
    assert rest == [decode_operation(item, UNITS) for item in data]


@pytest.mark.parametrize("separator", [b"", b"//"])
def test_invalid_units_stop_the_replica(separator: bytes) -> None:
    """A batch of version 2 without units, or with a longer separator, is not from this program."""
    entry = bytearray(batch(units=UNITS._replace(separator=b"?")))
    at = entry.index(b"\x12\x01?")
    whole = bytes(entry[: at - 3]) + (b"" if not separator else b"\x12\x06\x08\x01\x12\x02//")

    with pytest.raises(UnknownEntryError):
        commands.decode_entry(whole)


def test_a_key_is_stored_behind_the_hash_of_its_unit() -> None:
    """It is read by the name with which it was written."""
    state = filled(b"dev/x", b"dev/y", b"other")

    assert keys_of(state) == placed(b"dev/x", b"dev/y", b"other")
    assert state.read(decode_operation(operation("get", b"dev/x"), UNITS)).value == b"v"
    assert state.read(decode_operation(operation("get", b"dev/x"))).value is None


# ---- ranges ----


def test_a_delete_over_units_deletes_only_the_selected_keys() -> None:
    """In one revision, with one event each. The keys between them remain."""
    state = filled(b"dev-1/a", b"dev-1/b", b"dev-2/a", b"de", b"dew/a", b"x")
    before = state.revision
    (result,) = apply(state, delete(b"dev"), units=UNITS)

    assert (result.deleted, result.more, result.next) == (3, False, b"")
    assert keys_of(state) == placed(b"de", b"dew/a", b"x")
    assert [event.key for event in state.events_after(before)] == placed(b"dev-1/a", b"dev-1/b", b"dev-2/a")
    assert state.revision == before + 1


def test_a_delete_examines_only_the_given_places() -> None:
    """A page is for one shard, whatever else the state contains."""
    state = filled(*(b"dev-%d/a" % n for n in range(50)))
    whole = keys_of(state)
    (result,) = apply(state, delete(b"dev", places=pb.Places(start=b"\x40", end=b"\x80")), units=UNITS)

    assert 0 < result.deleted < 50
    assert keys_of(state) == [place for place in whole if not b"\x40" <= place < b"\x80"]


MANY = [b"%05d" % n for n in range(limits.DELETE_VISITS_MAX + 500)]


def test_a_delete_stops_after_a_bounded_number_of_keys() -> None:
    """The next page continues there, and the last one ends the range."""
    state = filled(*MANY)
    meant = [key for key in MANY if key.startswith(b"0000")]
    (first,) = apply(state, delete(b"0000"), units=UNITS)
    assert (first.more, first.next) == (True, placed(*MANY)[limits.DELETE_VISITS_MAX])
    (second,) = apply(state, delete(b"0000", places=pb.Places(start=first.next)), units=UNITS)

    assert (second.more, second.next) == (False, b"")
    assert first.deleted + second.deleted == len(meant)
    assert state.key_count == len(MANY) - len(meant)
    assert not any(state.get(UNITS.placed(key)) for key in meant)


def test_an_atomic_delete_over_too_many_keys_is_refused() -> None:
    """Without pages the same limit applies, and nothing is deleted."""
    state = filled(*MANY)
    (result,) = apply(state, delete(b"0000", paged=False), units=UNITS)

    assert (result.error, state.key_count) == (int(Reason.TOO_MANY_KEYS), len(MANY))


@pytest.mark.slow
def test_a_repeated_delete_does_not_return_the_next_start() -> None:
    """Snapshots do not contain it, and all replicas must answer alike."""
    state = filled(*MANY)
    (first,) = apply(state, delete(b"0000"), units=UNITS, session=SESSION)
    assert first.next
    for replica in (copy_of(state), state):
        (again,) = apply(replica, delete(b"0000"), units=UNITS, session=SESSION)
        assert again == replace(first, next=b"")


def test_a_scan_stops_after_a_bounded_number_of_keys() -> None:
    """A page may be short. It contains the start of the next one, and together the pages find all keys."""
    state = filled(*MANY)
    found, cursor, pages = [], b"", 0
    while pages == 0 or cursor:
        page = scan(state, b"0000", limit=1000, **{"from": cursor}).page
        assert page is not None
        found += [UNITS.key_at(item.key) for item in page.items]
        cursor = page.next
        pages += 1

    assert found == sorted((key for key in MANY if key.startswith(b"0000")), key=UNITS.placed)
    assert pages == -(-len(MANY) // limits.SCAN_VISITS_MAX)


def test_operations_for_another_namespace_are_refused_one_by_one() -> None:
    """`apply` does not raise: an invalid operation has a result."""
    state = filled(b"a")
    (result,) = apply(state, operation("delete", range=pb.KeyRange(prefix=b"a")), units=UNITS)

    assert (result.error, state.key_count) == (int(Reason.CROSS_SHARD), 1)


def test_operations_of_other_namespaces_contain_no_places() -> None:
    """They are encoded as before."""
    op = decode_operation(operation("put", b"k", not_after=STAMP))

    assert isinstance(op, Op)
    assert (op.key, op.among) == (b"k", None)


def test_the_next_page_names_no_key_outside_of_the_prefix() -> None:
    """The caller may have no right to it."""
    state = filled(
        *(b"%s%d/x" % (name, i) for i in range(40) for name in (b"a-secret", b"mine", b"z-secret"))
    )

    assert not any(b"secret" in scan(state, b"mine", limit=limit).page.next for limit in range(1, 40))


@pytest.mark.slow
@pytest.mark.parametrize(("level", "names_it"), [(1, True), (2, False)])
def test_the_next_page_of_a_delete_names_no_other_key(level: int, names_it: bool) -> None:
    """From the level of rights on. Results are replicated state, so below it they stay as in 0.1.0."""
    state = filled(*(b"secret%d" % i for i in range(limits.DELETE_VISITS_MAX + 9)))
    state.apply(commands.encode_level(STAMP, level))
    (result,) = apply(state, delete(b"mine"), units=UNITS)

    assert (result.more, b"secret" in result.next) == (True, names_it)
