"""A shard's snapshot: CorruptImageError, or a state that survives another snapshot."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial

from holdfast_node.cache.encoding.commands import encode_seal
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.cache.state import State
from holdfast_node.v1.snapshot_pb2 import Chunk

from tests.entries import STAMP, put
from tests.fuzz.protobufs import pack
from tests.fuzz.states import check_snapshot, snapshot_after
from tests.fuzz.targets.shard_entries import SEEDS as LOGS


def _merged() -> bytes:
    """A snapshot with the histories of two former shards."""
    sources = {b"a": State(), b"b": State()}
    for key, state in sources.items():
        put(state, key)
        state.apply(encode_seal(STAMP, Seal(1, key == b"b", (Target(5, b"", b"", (1,)),))), None, (9, 2))
    return pack(*State.joined(list(sources.values()), [3, 4], State().policy).freeze().chunks())


SEEDS = [_merged(), *(snapshot_after(State(), log) for log in LOGS)]
check = partial(check_snapshot, State, Chunk)


running = partial(nullcontext, check)
