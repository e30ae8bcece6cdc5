"""Eviction by a policy other than CLOCK, from a shard's reads and writes to its log."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast.types import Level
from holdfast.v1 import cache_pb2 as pb
from holdfast_node import limits
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.encoding.commands import decode_entry
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.policy import Eviction, MemoryBound, Policy, Size, eviction_cause
from holdfast_node.cache.state import State
from holdfast_node.eviction import evictor
from holdfast_node.eviction.policies import POLICIES
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_raft.consensus.group import ENTRY_BYTES_MAX
from holdfast_raft.errors import Busy

from tests.entries import apply, copy_of, keys_of, operation
from tests.shard_reads import read_at
from tests.unit.holdfast_node.scripted import WALL_MS, Replica1, put

VALUE = b"v" * 28
SIZE = 100  # of a key of `named` with this value


def named(prefix, count, first=0):
    return [b"%s%07d" % (prefix, number) for number in range(first, first + count)]


def settle(replica):
    """Runs turns and commits entries until nothing is left to do."""
    for _ in range(1000):
        replica.turn(0.002)
        if not replica.group.proposed and not replica.shard.state.over_budget():
            return
        replica.group.committed()
    raise AssertionError("the shard does not come to rest")


def leader(name, capacity=100, *, state=None, eviction=Eviction.CLOCK):
    replica = Replica1(policy=Policy(capacity * SIZE, eviction), state=state)
    replica.shard.want_eviction_policy(name)
    settle(replica)
    return replica


def propose(replica, keys, value=VALUE, ttl_ms=0):
    told = replica.write(*(put(key, value, stamp_ms=replica.stamp_ms(), ttl_ms=ttl_ms) for key in keys))
    replica.turn()
    return told


def store(replica, keys, value=VALUE, step=10, ttl_ms=0):
    for at in range(0, len(keys), step):
        told = propose(replica, keys[at : at + step], value, ttl_ms)
        replica.group.committed()
        assert not any(result.error for result in told[0][0])


def read(replica, keys):
    operations = [pb.Operation(sequence=1, key=key, get=pb.Get()).SerializeToString() for key in keys]
    ops = list(map(decode_operation, operations))
    read_at(replica.shard, Level.ANY, 0, False, ops, None, replica.clock.now + 1, lambda _: None)


def held(replica):
    return set(keys_of(replica.shard.state))


@pytest.mark.slow
@pytest.mark.parametrize("name", POLICIES)
def test_replicas_evict_the_same_keys_without_knowing_the_policy(name):
    """The victims are in the log. The shard stays full and within its budget, with no entry of its own."""
    replica = leader(name)
    entries = len(replica.group.log)
    for step in range(30):
        read(replica, named(b"k", 15, step * 5))
        store(replica, named(b"k", 10, step * 10))
        assert replica.shard.state.key_count == min(100, step * 10 + 10)
    follower = State()
    follower.apply(commands.encode_level(0, replica.shard.state.level))  # as the leader began
    for entry in replica.group.log:
        follower.apply(entry)

    assert follower.digest() == replica.shard.digest()
    assert len(replica.group.log) == entries + 30


@pytest.mark.parametrize("told", ["never", "by a read", "by a follower", "after the write"])
def test_only_keys_that_were_missed_go_on_probation(told):
    """A scan leaves the earlier keys alone, wherever it reads. Without misses its writes replace them."""
    replica = leader("adaptive")
    store(replica, named(b"a", 110))
    for step in range(10):
        keys = named(b"b", 10, step * 10)
        if told == "by a read":
            read(replica, keys)
        elif told == "by a follower":
            replica.shard.received(2, commands.encode_touch(1, keys))
        store(replica, keys)
        if told == "after the write":
            replica.shard.received(2, commands.encode_touch(1, keys))

    earlier = len(held(replica) & set(named(b"a", 110)))
    assert earlier == 0 if told == "never" else earlier >= 80


@pytest.mark.parametrize(
    ("bound", "cause"),
    [
        (MemoryBound(), "budget"),
        (MemoryBound(200 * SIZE), "budget"),
        (MemoryBound(50 * SIZE), "node_memory"),
        (MemoryBound(50 * SIZE, is_by_disk=True), "node_disk"),
    ],
)
def test_evictions_are_counted_by_what_was_full(bound, cause):
    """The remedies differ: a larger budget does not help on a full node."""
    replica = leader("lru")
    replica.shard.want_memory_bound(bound)
    settle(replica)
    store(replica, named(b"a", 120))

    assert replica.shard.traffic.evictions_by_cause == {cause: 120 - len(held(replica))}


@pytest.mark.parametrize(
    ("budget_bytes", "used", "cause"),
    [(1000, (990, 5), "limits.bytes"), (1000, (500, 10), "limits.keys"), (400, (390, 5), "node_memory")],
)
def test_the_limit_that_is_reached_is_the_cause(budget_bytes, used, cause):
    """Of a namespace that has both limits."""
    limit = Size(bytes=1000, keys=10)
    policy = Policy(budget_bytes, limit=limit, slice=limit)

    assert eviction_cause(policy, 1000, MemoryBound(budget_bytes), Size(*used)) == cause


def test_entries_under_way_count():
    """Five entries are proposed before the first is applied, and evict exactly the fifty oldest keys."""
    replica = leader("lru")
    store(replica, named(b"a", 100))
    for step in range(5):
        propose(replica, named(b"b", 10, step * 10))
    replica.group.committed()

    assert held(replica) == {*named(b"a", 50, 50), *named(b"b", 50)}


def test_a_key_is_not_evicted_by_the_entry_that_enlarges_it():
    """Although it is the oldest."""
    replica = leader("fifo")
    store(replica, named(b"a", 100))
    store(replica, named(b"a", 1), VALUE * 2)

    assert decode_entry(replica.group.log[-1]).victims.before == named(b"a", 1, 1)


def test_victims_of_a_failed_entry_return_to_the_policy():
    """Otherwise they would stay for ever."""
    replica = leader("fifo")
    store(replica, named(b"a", 100))
    replica.group.refusing = Busy("the disk is slow", 10)
    propose(replica, named(b"b", 1))
    replica.group.refusing = None
    store(replica, named(b"c", 110))

    assert held(replica) == set(named(b"c", 100, 10))


def test_a_leader_with_old_metadata_does_not_undo_noevict():
    """It was cut off from the placement group. Newer metadata may let the shard evict again."""
    replica, seen = leader("lru"), []
    for eviction, epoch in ((Eviction.NOEVICT, 7), (Eviction.CLOCK, 6), (Eviction.CLOCK, 8)):
        replica.shard.want_policy(Policy(100 * SIZE, eviction, epoch=epoch))
        replica.turn()
        replica.group.committed()
        seen.append(replica.shard.state.policy.eviction)

    assert seen == [Eviction.NOEVICT, Eviction.NOEVICT, Eviction.CLOCK]


def test_a_leader_with_old_metadata_does_not_undo_a_larger_budget():
    """It would evict keys for which the namespace has room."""
    replica = leader("lru")
    for capacity, epoch in ((200, 7), (100, 6)):
        replica.shard.want_policy(Policy(capacity * SIZE, epoch=epoch))
        replica.turn()
        replica.group.committed()

    assert replica.shard.state.policy.budget_bytes == 200 * SIZE


def test_the_first_policy_of_a_shard_has_its_epoch():
    """It comes before the feature level. Another node may still know an earlier namespace of this name."""
    replica = Replica1(policy=Policy(eviction=Eviction.NOEVICT, epoch=7), level=0)
    replica.shard.want_level(LEVEL_MAX)
    settle(replica)
    replica.shard.want_policy(Policy(epoch=5))
    replica.turn()
    replica.group.committed()

    assert replica.shard.state.policy.eviction is Eviction.NOEVICT


def test_a_leader_confirms_no_policy_that_it_cannot_compare():
    """The state has the epoch, but after a merge it may have the budget of the other source."""
    replica = leader("lru", state=State(Policy(100 * SIZE, epoch=7)))
    replica.shard.confirm_policy(7, lambda: None)
    seen = []
    for epoch in (6, 7):
        replica.shard.want_policy(Policy(200 * SIZE, epoch=epoch))
        for _ in range(2):
            replica.turn()
            seen.append(replica.shard.confirmed_epoch)
            replica.group.committed()

    assert seen == [0, 0, 0, 7]


def test_victims_under_way_stay_if_the_shard_has_stopped_evicting():
    """The policy's entry is ahead of theirs in the log."""
    replica = leader("lru")
    store(replica, named(b"a", 100))
    replica.shard.want_policy(Policy(100 * SIZE, Eviction.NOEVICT))
    told = propose(replica, named(b"b", 1))
    assert decode_entry(replica.group.proposed[-1][0]).victims.before
    replica.group.committed()

    assert held(replica) == set(named(b"a", 100))
    assert told[0][0][0].error


def test_a_value_above_the_budget_evicts_nothing():
    """It is refused."""
    replica = leader("adaptive")
    store(replica, named(b"a", 100))

    assert "larger than the budget" in replica.put(b"huge", b"v" * 100 * SIZE).message
    assert len(held(replica)) == 100


@pytest.mark.slow
@pytest.mark.parametrize("name", POLICIES)
def test_an_entry_that_is_larger_than_the_budget_is_applied(name):
    """CLOCK makes the room for which the policy has no keys."""
    replica = leader(name)
    store(replica, named(b"a", 100))
    store(replica, named(b"b", 300), step=300)

    assert replica.shard.state.key_count == 100


@pytest.mark.slow
def test_a_lowered_budget_evicts_by_the_policy():
    """In several entries, because one evicts at most 1000 keys."""
    replica = leader("lru", 3000)
    store(replica, named(b"a", 3000), step=100)
    read(replica, named(b"a", 100, 500))
    replica.shard.want_policy(Policy(100 * SIZE))
    settle(replica)

    assert held(replica) == set(named(b"a", 100, 500))


@pytest.mark.slow
def test_a_new_leader_knows_the_order_of_the_writes():
    """It adopts the keys of its state in steps."""
    first = leader("fifo", 2000)
    store(first, named(b"z", 1000) + named(b"a", 1000), step=100)
    second = leader("fifo", 1000, state=copy_of(first.shard.state))

    assert len(held(second) & set(named(b"a", 1000))) > 980


def test_the_policy_changes_while_the_shard_runs():
    """FIFO evicts a key that was read, LRU keeps it, and CLOCK names no victims."""
    replica = leader("fifo")
    store(replica, named(b"a", 100))
    for name, key, is_kept in (("fifo", b"a0000000", False), ("lru", b"a0000020", True)):
        replica.shard.want_eviction_policy(name)
        replica.turn()
        read(replica, [key])
        store(replica, named(name[:1].encode(), 20))
        assert (key in held(replica)) == is_kept
    replica.shard.want_eviction_policy("")
    store(replica, named(b"c", 1))

    assert decode_entry(replica.group.log[-1]).victims is None


def test_entries_name_no_victims_far_below_the_budget():
    """A shard with much room needs no policy."""
    replica = leader("adaptive", 10**6)
    store(replica, named(b"a", 200))

    assert not any(decode_entry(entry).victims for entry in replica.group.log)


def test_hits_at_a_follower_reach_the_policy_after_the_next_entry():
    """Long before the interval of CLOCK's samples has passed."""
    replica, follower = leader("lru"), Replica1(leading=False)
    follower.shard.want_eviction_policy("lru")
    store(replica, named(b"a", 100))
    for entry in replica.group.log:
        follower.group.follow(entry)
    read(follower, named(b"a", 1, 50))
    follower.turn()
    read(follower, [b"a0000000", b"absent"])
    follower.group.follow(commands.encode_expire(WALL_MS))
    follower.turn(0.01)

    _, (_, misses), (_, data) = follower.group.told
    assert list(decode_entry(misses).keys) == [b"absent"]
    assert list(decode_entry(data).keys) == [b"a0000000"]
    replica.shard.received(2, data)
    store(replica, named(b"b", 10))
    assert b"a0000000" in held(replica)


@pytest.mark.slow
@pytest.mark.parametrize("value", [VALUE, VALUE * 100])
def test_a_scan_through_markers_leaves_the_keys_that_are_read(value):
    """A loader writes a marker and then the value, however large. The marker stays until then."""
    replica = leader("adaptive", 500)
    store(replica, named(b"h", 400))
    read(replica, named(b"h", 400))
    for key in named(b"s", 600):
        store(replica, [key])
        assert key in held(replica)
        store(replica, [key], value)

    assert held(replica) >= set(named(b"h", 400))


def test_samples_are_bounded_and_repeated_keys_are_left_out_first():
    """So a few hot keys do not hide the second read of another."""
    sampler, state = evictor.Sampler(), State()

    assert len(sampler.sample(named(b"a", evictor.USES_PER_BURST + 1), state, 1.0)) == evictor.USES_PER_BURST
    assert sampler.sample([b"hot"] * 500 + [b"new"], state, 1.001) == [b"hot", b"new"]


def txn(**fields):
    return pb.Operation(sequence=1, not_after_ms=WALL_MS + 10_000, txn=pb.Txn(**fields))


def steps(keys, value=VALUE):
    return [{"key": key, "put": {"value": value}} for key in keys]


def commit(replica, *operations):
    told = replica.write(*operations)
    replica.turn()
    replica.group.committed()
    return told[0][0]


LARGE = VALUE * 100
WITHOUT_EFFECT = {
    "late": put(b"new", LARGE, stamp_ms=WALL_MS - 60_000),
    "present": put(b"a0000050", LARGE, if_absent=True),
    "absent": put(b"new", LARGE, if_present=True),
    "revision": put(b"a0000050", LARGE, if_revision=7),
    "compare": txn(compares=[pb.Compare(key=b"new", exists=True)], then=steps([b"new"], LARGE)),
    "keys": txn(then=steps(named(b"b", 101), b"")),
}


@pytest.mark.parametrize("case", WITHOUT_EFFECT)
def test_a_write_without_effect_evicts_nothing(case):
    """It is late, its condition fails, or it has more keys than the namespace may hold."""
    replica = leader("adaptive")
    store(replica, named(b"a", 100))
    if case == "keys":
        replica.shard.want_policy(Policy(100 * SIZE, limit=Size(0, 100)))
        settle(replica)
    commit(replica, WITHOUT_EFFECT[case])

    assert held(replica) == set(named(b"a", 100))


def test_of_writes_that_race_for_a_key_only_the_first_evicts():
    """The second is proposed before the first is applied."""
    replica = leader("fifo")
    store(replica, named(b"a", 100))
    for value in (VALUE, LARGE):
        replica.write(put(b"b0000000", value, if_absent=True))
        replica.turn()
    replica.group.committed()

    assert len(held(replica)) == 100


def test_an_entry_does_not_evict_the_keys_that_it_compares_or_touches():
    """Although they are the oldest."""
    replica = leader("fifo")
    store(replica, named(b"a", 100))
    touch = pb.Operation(sequence=2, key=b"a0000001", not_after_ms=WALL_MS + 10_000, touch={"ttl_ms": 9000})
    compares = [pb.Compare(key=b"a0000000", exists=True)]
    commit(replica, txn(compares=compares, then=steps(named(b"b", 1))), touch)

    assert held(replica) == {*named(b"a", 2), *named(b"a", 97, 3), *named(b"b", 1)}


@pytest.mark.parametrize("kind", ["increment", "touch", "get"])
def test_a_write_that_depends_on_the_value_counts_as_a_read(kind):
    """Or a counter or session that is in use would be evicted like a key that nobody has read."""
    replica, (key,) = leader("adaptive"), named(b"c", 1)
    store(replica, named(b"a", 300))
    store(replica, [key], b"1")
    use = pb.Operation(sequence=1, not_after_ms=replica.stamp_ms() + 1000)
    step = use.txn.then.add() if kind == "get" else use
    step.key = key
    getattr(step, kind).SetInParent()
    replica.write(use)
    settle(replica)
    store(replica, named(b"b", 100))

    assert key in held(replica)


@pytest.mark.slow
def test_eviction_starts_before_all_keys_are_adopted():
    """Writes may be waiting for the room, and adopting a million keys can take minutes."""
    state = State(Policy(5000 * SIZE))
    for first in range(0, 5000, 500):
        apply(state, *(operation("put", key, value=VALUE) for key in named(b"a", 500, first)))
    replica = Replica1(policy=Policy(100 * SIZE), state=state)
    replica.shard.want_eviction_policy("adaptive")
    for _ in range(3):
        replica.turn()
        replica.group.committed()

    assert replica.shard.state.key_count <= 4000


@pytest.mark.slow
def test_a_search_without_victims_leaves_nothing_under_way():
    """All keys were read, so the first search only moves them."""
    replica = leader("lru", 5000)
    store(replica, named(b"a", 5000), step=500)
    read(replica, named(b"a", 5000))
    replica.shard.want_policy(Policy(4990 * SIZE))
    settle(replica)

    assert not replica.shard._leader_tasks.eviction._evictor._under_way


def test_a_restore_that_replaces_the_history_is_applied():
    """The history is then shorter than before the entry."""
    replica = leader("adaptive")
    store(replica, named(b"a", 10))
    restored = commands.RestoredKeys(revision=1000, stamp_ms=WALL_MS, places=[], records=[])
    replica.shard.state.apply(commands.encode_restored(WALL_MS, restored))

    assert replica.shard.state.revision == 1000


@pytest.mark.parametrize("method", ["add", "adopt", "read", "step"])
def test_clock_takes_over_from_a_policy_that_raises(method, monkeypatch, caplog):
    """Every write is applied and answered, and the defect is logged once."""

    def fail(*_):
        raise ZeroDivisionError

    monkeypatch.setitem(POLICIES, "broken", type("Broken", (POLICIES["lru"],), {method: fail}))
    replica = leader("lru")
    store(replica, named(b"a", 100))
    replica.shard.want_eviction_policy("broken")
    for step in range(3):
        replica.turn(0.002)
        read(replica, named(b"a", 100))
        store(replica, named(b"b", 10, step * 10))

    assert len(held(replica)) == 100
    assert caplog.text.count("evicts by clock") == 1


def test_the_largest_entry_with_the_most_victims_fits_the_log():
    """Raft would refuse it again and again."""
    victims = commands.Victims([bytes(limits.PLACE_BYTES_MAX)] * limits.EVICT_KEYS_MAX, [], is_all=True)
    small = [bytes(limits.ENTRY_BYTES_MAX // limits.ENTRY_KEYS_MAX)] * limits.ENTRY_KEYS_MAX
    for operations in ([bytes(limits.OPERATION_BYTES_MAX)], small):
        run = commands.Run(bytes(16), 2**63, operations, "a" * 256)
        assert len(commands.encode_batch(WALL_MS, [run], victims=victims)) <= ENTRY_BYTES_MAX


def test_new_keys_after_many_overwrites_evict_by_the_policy():
    """They are taken for overwrites, so their victims follow in the next entry."""
    replica = leader("fifo", 1000)
    store(replica, named(b"z", 10) + named(b"a", 990), step=100)
    store(replica, named(b"a", 990) * 2, step=30)
    store(replica, named(b"b", 10))
    settle(replica)

    assert held(replica) == {*named(b"a", 990), *named(b"b", 10)}


def test_overwrites_do_not_use_up_the_samples_of_reads(monkeypatch):
    """A flood of writes would hide which keys are read."""
    monkeypatch.setattr(evictor, "USES_PER_SECOND", 0)
    monkeypatch.setattr(evictor, "USES_PER_BURST", 0)
    replica = leader("lru")
    store(replica, named(b"a", 100) + named(b"a", 80, 20) * 4)
    read(replica, named(b"a", 1))
    store(replica, named(b"b", 10))

    assert b"a0000000" in held(replica)


HOUR_MS = 3_600_000


def survivors_of_a_scan(replica, ttl_ms):
    """Reads some keys all the time, while many others are missed and stored once."""
    hot = named(b"h", 20)
    store(replica, hot, ttl_ms=ttl_ms)
    for step in range(20):
        cold = named(b"s", 10, step * 10)
        read(replica, hot + cold)
        store(replica, cold, ttl_ms=ttl_ms)
    return held(replica)


def test_keys_with_a_ttl_share_the_room_that_the_others_leave_like_a_cache_of_that_size():
    mixed = leader("adaptive", 300, eviction=Eviction.EXPIRING)
    store(mixed, named(b"p", 250))

    survivors = survivors_of_a_scan(mixed, HOUR_MS)

    assert survivors == set(named(b"p", 250)) | survivors_of_a_scan(leader("adaptive", 50), 0)
    assert survivors >= set(named(b"h", 20))


def test_a_key_that_gets_a_ttl_can_be_a_victim():
    replica = leader("adaptive", 10, eviction=Eviction.EXPIRING)
    store(replica, named(b"a", 9))
    store(replica, named(b"t", 1), ttl_ms=HOUR_MS)
    settle(replica)
    store(replica, named(b"a", 2), ttl_ms=2 * HOUR_MS)
    read(replica, named(b"t", 1))

    store(replica, named(b"b", 2))

    assert held(replica) == {*named(b"a", 7, 2), *named(b"t", 1), *named(b"b", 2)}


def test_a_write_that_cannot_fit_beside_the_permanent_keys_evicts_nothing():
    replica = leader("adaptive", 10, eviction=Eviction.EXPIRING)
    store(replica, named(b"p", 7))
    store(replica, named(b"t", 3), ttl_ms=HOUR_MS)
    settle(replica)

    told = propose(replica, named(b"b", 1), bytes(3 * SIZE))
    replica.group.committed()

    assert told[0][0][0].error == Reason.OUT_OF_SPACE
    assert len(held(replica)) == 10


def test_a_shard_whose_permanent_keys_exceed_a_lowered_budget_comes_to_rest():
    replica = leader("adaptive", 100, eviction=Eviction.EXPIRING)
    store(replica, named(b"p", 50))
    store(replica, named(b"t", 50), ttl_ms=HOUR_MS)

    replica.shard.want_policy(Policy(10 * SIZE, Eviction.EXPIRING))
    settle(replica)

    assert held(replica) == set(named(b"p", 50))
