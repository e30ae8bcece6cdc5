"""Creates operations and entries for the tests of the cache state machine."""

from __future__ import annotations

from typing import Any

from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.results import OpResult
from holdfast_node.cache.state import State

STAMP = 1_000_000
SESSION = b"s" * 16


def operation(
    kind: str, key: bytes = b"", sequence: int = 1, not_after: int = STAMP + 60_000, **fields: Any
) -> bytes:
    """The bytes of an Operation. Reads have no not_after."""
    names = {
        "get": pb.Get, "put": pb.Put, "delete": pb.Delete, "compare_and_set": pb.CompareAndSet,
        "increment": pb.Increment, "touch": pb.Touch, "scan": pb.Scan, "txn": pb.Txn, "confirm": pb.Confirm,
    }  # fmt: skip
    message = pb.Operation(sequence=sequence, key=key, **{kind: names[kind](**fields)})
    if kind not in ("get", "scan"):
        message.not_after_ms = not_after
    return message.SerializeToString()


def batch(
    *operations: bytes, stamp: int = STAMP, session: bytes = b"", answered_below: int = 0,
    units: Units | None = None,
) -> bytes:  # fmt: skip
    """An entry with one run. units: those of a hashed namespace."""
    return commands.encode_batch(stamp, [commands.Run(session, answered_below, operations)], units)


def apply(
    state: State, *operations: bytes, stamp: int = STAMP, session: bytes = b"", below: int = 0,
    units: Units | None = None,
) -> list[OpResult]:  # fmt: skip
    """Applies operations as one run of one entry, and returns their results."""
    entry = batch(*operations, stamp=stamp, session=session, answered_below=below, units=units)
    (results,) = state.apply(entry)
    return results


def put(state: State, key: bytes, value: bytes = b"v", stamp: int = STAMP, **fields: Any) -> OpResult:
    """Puts one key."""
    (result,) = apply(
        state, operation("put", key, not_after=stamp + 60_000, value=value, **fields), stamp=stamp
    )
    return result


def keys_of(state: State) -> list[bytes]:
    """All keys in order."""
    return [item.key for item in state.scan(limit=10**6, max_bytes=10**9).items]


def copy_of(state: State) -> State:
    """The state after a snapshot and a restore."""
    image = state.freeze()
    builder = state.builder()
    for chunk in image.chunks():
        builder.feed(chunk)
    image.release()
    return State.restored(builder)


def apply_decoded(state, op, stamp):
    """Applies a write as the leader does that has decoded it, and returns its result."""
    runs = [commands.Run(b"s" * 16, 0, [b""], decoded=[op])]
    ((result,),) = state.apply(
        commands.encode_batch(stamp, runs), commands.Entry(commands.BATCH, stamp, runs)
    )
    return result
