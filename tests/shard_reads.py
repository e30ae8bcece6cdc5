"""Reads at a shard without the request path, for the tests of shards and for the simulator."""

from __future__ import annotations

from typing import NamedTuple

from holdfast.errors import HoldfastError
from holdfast.types import Level
from holdfast_node.shard.reads import Read, Results

EVERYTHING = 2**62


class ReadAnswer(NamedTuple):
    results: Results
    level: Level
    applied_index: int
    age_ms: int | None


def take(read: Read, room: int = EVERYTHING, *, within: bool = False) -> ReadAnswer | HoldfastError:
    taken = read.outcome or read.shard.reads.read_values(read, room, within)
    if isinstance(taken, HoldfastError):
        return taken
    _, results, origin, _ = taken
    return ReadAnswer(results, origin.level, origin.applied_index, origin.age_ms)


def read_at(shard, level, bound_ms, or_linearizable, ops, token, deadline, done, after=None) -> None:
    """Passes all values to `done` as soon as they can be taken, or the refusal."""
    read = Read(None, shard, ops, level, deadline, lambda read: done(take(read)))
    read.token, read.after = token, after
    shard.reads.start(read, bound_ms, or_linearizable, shard.clock.monotonic())
