"""A shard's log: UnknownEntryError, or a state that survives a snapshot."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial

from holdfast_node.cache.encoding import commands as c
from holdfast_node.cache.policy import Eviction, Policy
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.cache.state import State

from tests.entries import SESSION, STAMP, batch
from tests.fuzz.samples import HASHED, operations
from tests.fuzz.states import check_log, log_of

_OPERATIONS = [each.SerializeToString() for each in operations(STAMP + 1000)]
_PUTS = batch(*_OPERATIONS[:2], session=SESSION)
_SEAL = c.encode_seal(STAMP, Seal(5, False, (Target(8, b"", b"", (1, 2)),)))
_LOGS = [
    [batch(*_OPERATIONS, session=SESSION), _SEAL],
    [c.encode_level(STAMP, 1), batch(*_OPERATIONS, units=HASHED)],
    [c.encode_level(STAMP, 2), c.encode_batch(STAMP, [c.Run(SESSION, 0, _OPERATIONS, "ann")])],
    [c.encode_level(STAMP, 2), c.encode_restored(STAMP, c.RestoredKeys([b"a/1"], [b"\1" * 20], 5, 9)), _PUTS],
    [_PUTS, c.encode_touch(STAMP, [b"a/1"]), c.encode_expire(2 * STAMP)],
    [_PUTS, c.encode_policy(STAMP, Policy(4096, Eviction.CLOCK, 10, 300)), c.encode_evict(STAMP)],
    [_SEAL, _PUTS, c.encode_unseal(STAMP, 5), c.encode_abort(STAMP, 6)],
    *([batch(each, session=SESSION)] for each in _OPERATIONS),
]
SEEDS = [log_of(entries, header_bytes=10) for entries in _LOGS]
check = partial(check_log, State)


running = partial(nullcontext, check)
