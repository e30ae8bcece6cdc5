"""One leader whose slice or memory is short: what waits, what passes, and which policy it proposes."""

from __future__ import annotations

from functools import partial

import pytest
from holdfast.errors import Reason
from holdfast.keys import KeyRange
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.keyspace.record import pack_record
from holdfast_node.cache.policy import KEYS, Eviction, MemoryBound, Policy, Size
from holdfast_node.cache.state import State
from holdfast_node.placement.node_messages import SliceOrder
from holdfast_node.quotas.slices.holder import WAIT_TIMEOUT

from tests.unit.holdfast_node.scripted import ENTRY, WALL_MS, Replica1, delete_range, put

OWN, OTHER = bytes(range(16)), bytes(range(1, 17))


def sliced(eviction: Eviction = Eviction.NOEVICT) -> Replica1:
    """One of several shards. It has filled its slice of 3 keys, of 100."""
    policy = Policy(eviction=eviction, limit=Size(keys=100))
    state = State(policy._replace(slice=Size(keys=3)))
    replica = Replica1(policy=policy, state=state, entry=ENTRY._replace(range=KeyRange(b"", b"z")))
    for key in (b"a", b"b", b"c"):
        replica.put(key)
    return replica


def order(replica: Replica1, granted: int, **fields: bool) -> SliceOrder:
    (report,) = replica.shard.slices.reports()
    return SliceOrder(report.group, KEYS, report.ticket, granted, **fields)


def upkeep(key: bytes, sequence: int, **kind: object) -> pb.Operation:
    return pb.Operation(sequence=sequence, key=key, not_after_ms=WALL_MS + 10_000, **kind)


def settle(replica: Replica1, seconds: float = 0.0) -> None:
    replica.turn(seconds)
    while replica.group.proposed:
        replica.group.committed()
        replica.turn()


@pytest.mark.parametrize("is_paused", [False, True])
def test_deletes_and_renewals_pass_a_write_that_waits(is_paused):
    """Also with a short timeout, and in its own session. But never if they may name its key."""
    replica = sliced()
    replica.shard.want_memory_bound(MemoryBound(is_paused=is_paused))
    waits = replica.write(put(b"new"), session=OWN)
    settle(replica)
    settle(replica, WAIT_TIMEOUT / 2)
    renewal = pb.Txn(then=[{"key": b"a", "touch": {"ttl_ms": 5000}}])

    passed = [
        replica.write(upkeep(b"", 1, txn=renewal), session=OTHER, timeout=0.5),
        replica.write(upkeep(b"b", 2, touch={"ttl_ms": 5000}), session=OWN),
        replica.write(upkeep(b"new", 2, delete={}), session=OTHER),
    ]
    behind = [
        replica.write(upkeep(b"new", 3, delete={}), session=OWN),
        replica.write(delete_range(b"n", sequence=4), session=OWN),
    ]
    settle(replica)

    assert [told[0][0][0].error for told in passed] == [0, 0, 0]
    assert [waits, *behind] == [[], [], []]
    replica.shard.want_memory_bound(MemoryBound())
    replica.write(upkeep(b"c", 3, delete={}), session=OTHER)
    replica.shard.slices.handle_order(order(replica, 4))
    settle(replica)
    assert waits[0][0][0].error == 0
    assert replica.shard.state.get(b"new") is None


@pytest.mark.parametrize("is_committed", [False, True])
def test_a_write_waits_for_a_lower_slice_only_for_a_while(is_committed):
    """Whether the policy entry is slow, or the eviction after it."""
    replica = sliced(Eviction.CLOCK)
    replica.shard.slices.handle_order(order(replica, 1, evicts=True))
    replica.turn()
    if is_committed:
        replica.group.committed()
    replica.write(put(b"new"))

    replica.turn()
    replica.turn(WAIT_TIMEOUT + 0.01)

    assert replica.shard.stats().queue_operations == 0


def test_an_order_counts_from_its_arrival_and_only_once():
    """The report has the new slice before the state has. A late copy does not undo the next order."""
    replica = sliced()
    first = order(replica, 60)
    replica.shard.slices.handle_order(first)
    assert [report.granted for report in replica.shard.slices.reports()] == [60]
    settle(replica)
    replica.shard.slices.handle_order(order(replica, 10))
    settle(replica)

    replica.shard.slices.handle_order(first)
    settle(replica)

    assert replica.shard.state.policy.slice.keys == 10


def test_without_metadata_a_memory_bound_applies_to_the_present_policy():
    """Not to that of the moment when the bound was set: it may have evicted keys that are now kept."""
    replica = Replica1(leading=False)
    replica.shard.want_policy(None)
    replica.shard.want_memory_bound(MemoryBound(history_bytes=5000))
    replica.group.follow(commands.encode_policy(WALL_MS, Policy(eviction=Eviction.NOEVICT)))

    replica.group.is_leader = True
    replica.shard.role_changed(True)
    settle(replica)

    assert replica.shard.state.policy == Policy(eviction=Eviction.NOEVICT, history_bytes=5000)


def test_no_policy_entry_undoes_the_slice_that_a_restore_grows():
    """The restored keys would be evicted."""
    replica = sliced(Eviction.CLOCK)
    keys = commands.RestoredKeys([b"r1", b"r2"], [pack_record(0, 1, 0, b"v")] * 2, WALL_MS, 100)
    replica.shard.propose(partial(commands.encode_restored, keys=keys), replica.clock.now + 5, lambda _: None)

    replica.shard.want_memory_bound(MemoryBound(history_bytes=5000))
    settle(replica)

    assert (replica.shard.state.key_count, replica.shard.state.policy.history_bytes) == (5, 5000)


def test_a_refusal_by_the_limit_says_whether_to_come_back():
    """A write that is larger than the limit never fits, whatever the memory of the nodes."""
    replica = Replica1(policy=Policy(2000, Eviction.NOEVICT, limit=Size(bytes=2000)))
    settle(replica)
    replica.put(b"a", bytes(1500))
    full = replica.put(b"b", bytes(1500))
    replica.shard.want_memory_bound(MemoryBound(2000, why="node 2 is full"))

    large = replica.put(b"b", bytes(3000))

    assert (full.error, full.field, full.retry_after_ms) == (Reason.OUT_OF_SPACE, "limits.bytes", 1000)
    assert (large.error, large.field, large.retry_after_ms) == (Reason.OUT_OF_SPACE, "limits.bytes", 0)
    assert "larger than the namespace's limit" in large.message
