"""A state keeps to the slice in its policy, and hands it on to the states that continue it."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.keyspace.record import pack_record
from holdfast_node.cache.policy import Eviction, Policy, Size
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.cache.state import State

from tests.entries import STAMP, apply, copy_of, keys_of, operation, put

SIZE = 64 + 2 + 10  # what a key of two bytes with a value of ten counts for
LIMITS = (Size(bytes=4 * SIZE), Size(keys=4))


def holding(count: int, limit: Size, granted: Size, eviction: Eviction = Eviction.NOEVICT) -> State:
    state = State()
    policy = Policy(eviction=eviction, limit=limit).with_slice(granted, 10**6)
    state.apply(commands.encode_policy(STAMP, policy))
    for i in range(count):
        assert not put(state, b"k%d" % i, bytes(10)).error
    return state


@pytest.mark.parametrize("limit", LIMITS)
def test_at_the_limit_only_writes_that_grow_are_refused(limit):
    """Deletes, renewals of leases and overwrites that are no longer pass, and ask for no room."""
    state = holding(4, limit, limit)
    passing = [
        operation("touch", b"k0", ttl_ms=5000),
        operation("put", b"k1", value=bytes(10), ttl_ms=5000),
        operation("delete", b"k2"),
    ]
    two_more = [pb.TxnOperation(key=key, put=pb.Put(value=bytes(10))) for key in (b"n1", b"n2")]

    assert state.growth([decode_operation(each) for each in passing]).total == (0, 0)
    assert put(state, b"k9", bytes(10)).error == Reason.OUT_OF_SPACE
    assert [result.error for result in apply(state, *passing)] == [0, 0, 0]
    txn = operation("txn", then=two_more)
    assert state.growth([decode_operation(txn)]).total == (2 * SIZE, 2)
    assert apply(state, txn)[0].error == Reason.OUT_OF_SPACE
    assert keys_of(state) == [b"k0", b"k1", b"k3"]


def test_puts_keep_to_a_limit_on_keys():
    """It applies a whole run at once if all of it fits."""
    state = holding(0, Size(keys=4), Size(keys=4))
    puts = [operation("put", b"n%02d" % i, i + 1, value=b"v") for i in range(20)]

    apply(state, *puts, session=bytes(range(16)))

    assert state.key_count == 4


@pytest.mark.parametrize("limit", LIMITS)
def test_a_split_divides_the_slice_and_a_merge_adds_it_up(limit):
    """Each part has room for its keys. Snapshots keep the slice, and digests cover it."""
    state = holding(2, limit, limit)
    halves = (Target(10, b"", b"k1", (1,)), Target(11, b"k1", b"", (1,)))
    state.apply(commands.encode_seal(STAMP, Seal(1, True, halves, ())))

    parts = [copy_of(state.cut(half.start, half.end, 2)) for half in halves]

    assert [part.policy.slice for part in parts] == [tuple(most // 2 for most in limit)] * 2
    for part in parts:
        part.apply(commands.encode_seal(STAMP, Seal(2, False, (Target(12, b"", b"", (1,)),), ())))
    assert State.joined(parts, [10, 11], parts[0].policy).policy == state.policy
    assert holding(0, limit, limit).digest() != holding(0, limit, Size()).digest()


@pytest.mark.parametrize(("epoch", "eviction"), [(0, Eviction.CLOCK), (7, Eviction.NOEVICT)])
def test_a_merge_does_not_evict_if_one_source_has_stopped(epoch, eviction):
    """The other may be sealed before it learns of the switch. Older releases take the first policy."""
    sources = [State(Policy()), State(Policy(eviction=Eviction.NOEVICT, epoch=epoch))]
    for source in sources:
        source.apply(commands.encode_seal(STAMP, Seal(1, False, (Target(12, b"", b"", (1,)),), ())))

    assert State.joined(sources, [10, 11], sources[0].policy).policy.eviction is eviction


def test_a_policy_of_an_earlier_epoch_has_no_effect():
    """Its leader had not yet applied the switch to noevict."""
    state, newer = State(), Policy(eviction=Eviction.NOEVICT, epoch=7)
    for policy in (newer, Policy(budget_bytes=1000)):
        state.apply(commands.encode_policy(STAMP, policy))

    assert state.policy == newer


@pytest.mark.parametrize("limit", LIMITS)
def test_restored_keys_bring_their_room(limit):
    """Otherwise the leader would evict them before it has a slice."""
    state = holding(0, limit, Size(), Eviction.CLOCK)
    keys = commands.RestoredKeys([b"k0", b"k1"], [pack_record(1, 1, 0, bytes(10))] * 2, STAMP, 100)

    state.apply(commands.encode_restored(STAMP, keys))

    assert (state.key_count, state.over_budget()) == (2, False)
