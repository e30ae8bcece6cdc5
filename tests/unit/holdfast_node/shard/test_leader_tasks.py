"""What a leader proposes on its own."""

from __future__ import annotations

import pytest
from holdfast._shared.floor import LEVEL_MIN
from holdfast.types import Level, Outcome
from holdfast_node import limits
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.encoding.commands import decode_entry, encode_batch, encode_touch
from holdfast_node.cache.policy import Eviction, MemoryBound, Policy
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.cache.sessions import IDEMPOTENT
from holdfast_node.cache.state import State
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_raft.errors import Busy

from tests.entries import apply, operation
from tests.shard_reads import read_at
from tests.unit.holdfast_node.scripted import WALL_MS, Replica1, get, put


def kinds(replica: Replica1) -> list[int]:
    """The kinds of the entries that are proposed and not committed."""
    return [decode_entry(data).kind for data, *_ in replica.group.proposed]


def small(*, leading: bool = True) -> Replica1:
    """A shard with a budget for a few keys, after its policy was applied."""
    policy = Policy(budget_bytes=1000)
    replica = Replica1(leading=leading, policy=policy)
    if leading:
        replica.turn()
        replica.group.committed()
    else:
        replica.group.follow(commands.encode_policy(WALL_MS, policy))
    return replica


def test_nothing_is_stamped_before_a_majority_of_clocks_is_known() -> None:
    """If the clock stepped forward after the first entry, the keys written by it would expire early."""
    replica = Replica1()
    replica.driver.offsets = {}
    replica.write(put(b"a"))
    replica.turn()
    assert replica.group.proposed == []
    replica.driver.offsets = {3: 250}

    replica.turn(0.05)

    assert decode_entry(replica.group.proposed[0][0]).stamp_ms == replica.clock.wall_ms()


def test_a_leader_without_other_clocks_stamps_nothing() -> None:
    """However long that lasts: its own clock may be wrong, and the last stamp is old."""
    replica = Replica1()
    replica.driver.offsets = {}
    replica.write(put(b"a"))
    for _ in range(40):
        replica.turn(0.02)

    assert replica.group.proposed == []


def test_the_first_stamp_after_a_suspension_of_the_machine_is_right() -> None:
    """The monotonic clock has stood still meanwhile."""
    replica = Replica1()
    replica.put(b"a")
    replica.clock.suspended = 600.0
    replica.write(put(b"b", stamp_ms=replica.clock.wall_ms()))
    replica.turn()

    assert decode_entry(replica.group.proposed[0][0]).stamp_ms == replica.clock.wall_ms()


def test_each_leadership_asks_for_the_clocks_again() -> None:
    """What is known from an earlier leadership may be hours old."""
    replica = Replica1()
    replica.put(b"a")
    replica.group.depose()
    replica.driver.offsets = {}
    replica.group.is_leader, replica.group.leader = True, 1
    replica.shard.role_changed(True)
    replica.write(put(b"b"))

    replica.turn()

    assert replica.group.proposed == []


def test_after_the_cluster_was_down_the_first_stamp_is_the_present() -> None:
    """The stamp of a restored state is old. The clocks of a majority correct it before the first write."""
    replica = Replica1(leading=False)
    replica.group.follow(encode_batch(WALL_MS - 3_600_000, []))
    replica.group.is_leader, replica.group.leader = True, 1
    replica.shard.role_changed(True)
    replica.write(put(b"a"))

    replica.turn()

    assert decode_entry(replica.group.proposed[0][0]).stamp_ms >= WALL_MS


def test_an_expire_entry_is_proposed_at_the_deadline() -> None:
    """Within 100 ms after it, and never before."""
    replica = Replica1()
    replica.put(b"a", ttl_ms=1000)
    replica.turn(0.0)
    replica.turn(0.98)
    assert kinds(replica) == []
    for _ in range(10):
        if not kinds(replica):
            replica.turn(0.01)

    assert kinds(replica) == [commands.EXPIRE]
    replica.group.committed()
    assert replica.shard.state.key_count == 0


def test_an_earlier_deadline_requests_an_earlier_turn() -> None:
    """A later put with a shorter time to live does not wait for the existing timer."""
    replica = Replica1()
    replica.put(b"long", ttl_ms=60_000)
    replica.turn()
    replica.driver.marked = False
    replica.put(b"short", ttl_ms=100)
    assert replica.driver.marked
    replica.turn()
    replica.turn(0.12)

    assert kinds(replica) == [commands.EXPIRE]


def test_one_expire_entry_is_under_way_at_a_time() -> None:
    """Keys that are still due afterwards go into the next entry, so a mass expiry takes many."""
    replica = Replica1()
    operations = [put(b"key-%d" % i, sequence=i + 1, ttl_ms=50) for i in range(limits.EXPIRE_KEYS_MAX + 5)]
    replica.write(*operations)
    replica.turn()
    replica.group.committed()
    replica.turn(0.2)
    replica.turn(0.2)
    assert kinds(replica) == [commands.EXPIRE]
    replica.group.committed()
    replica.turn(0.05)
    assert kinds(replica) == [commands.EXPIRE]

    replica.group.committed()

    assert replica.shard.state.key_count == 0


def test_a_failed_expire_entry_is_retried() -> None:
    """A full proposal window delays expiry but does not stop it."""
    replica = Replica1()
    replica.put(b"a", ttl_ms=50)
    replica.group.refusing = Busy("the window", 10)
    replica.turn(0.1)
    replica.group.refusing = None

    replica.turn(0.11)

    assert kinds(replica) == [commands.EXPIRE]


def test_a_jump_of_the_leaders_wall_clock_changes_no_stamp() -> None:
    """One of three clocks is no majority, even if it is the leader's."""
    replica = Replica1()
    replica.put(b"a")
    replica.clock.wall_offset_ms = 3_600_000
    for _ in range(30):
        replica.turn(0.1)

    assert abs(replica.shard.stamp_ms() - (WALL_MS + 3000)) <= 1


def test_a_leaders_clock_is_not_held_back_by_its_own_entries() -> None:
    """An entry is applied some time after it was stamped. This delay must not add up."""
    replica = Replica1()
    for i in range(40):
        replica.write(put(b"k%d" % i, stamp_ms=replica.stamp_ms()))
        replica.turn()
        replica.clock.now += 0.05
        replica.group.committed()

    assert abs(replica.shard.stamp_ms() - replica.clock.wall_ms()) <= 1


def test_a_follower_proposes_nothing() -> None:
    leader, follower = Replica1(), Replica1(leading=False)
    leader.put(b"a", ttl_ms=50)
    follower.group.follow(leader.group.log[0])
    follower.turn(1.0)

    assert follower.group.proposed == []


def test_a_follower_shows_the_voters_time_and_not_that_of_a_late_entry() -> None:
    """It may be the next leader."""
    follower = Replica1(leading=False)
    follower.clock.wall_offset_ms = 3_600_000
    follower.group.follow(encode_batch(WALL_MS - 900, []))
    follower.clock.now += 2.0

    assert follower.shard.stamp_ms() == WALL_MS + 2000


def test_a_replica_that_knows_no_other_clock_returns_its_wall_clock() -> None:
    """Clients should not count from a clock that the next leader will step forward."""
    follower = Replica1(leading=False)
    follower.driver.offsets = {}
    follower.group.follow(encode_batch(WALL_MS - 900, []))

    assert follower.shard.stamp_ms() == WALL_MS


def test_a_lowered_budget_leads_to_evict_entries() -> None:
    """The leader proposes them one at a time."""
    replica = Replica1()
    for i in range(50):
        replica.put(b"key-%d" % i)
    policy = Policy(budget_bytes=1000)
    replica.group.follow(commands.encode_policy(replica.shard.stamp_ms(), policy))
    replica.shard._leader_tasks._policy = policy
    assert replica.driver.marked
    replica.turn()
    replica.turn()
    assert kinds(replica) == [commands.EVICT]

    replica.group.committed()

    assert replica.shard.state.byte_count <= 1000


def fill(replica: Replica1) -> None:
    for i in range(13):
        replica.put(b"key-%02d" % i)


def turns_requested(replica: Replica1) -> int:
    """Turns that follow each other without time passing; ten mean that they never end."""
    turns = 0
    while turns < 10:
        replica.driver.run_timers()
        if not replica.driver.marked:
            break
        turns += 1
        replica.turn()
    return turns


def read(replica: Replica1, *keys: bytes) -> None:
    read_at(
        replica.shard,
        Level.ANY,
        0,
        False,
        [get(key) for key in keys],
        None,
        replica.clock.now + 5,
        lambda _: None,
    )


def test_samples_of_reads_are_proposed_once_an_interval() -> None:
    """Near the budget each key that was read is proposed once, in at most one entry an interval."""
    replica = small()
    fill(replica)
    read(replica, b"key-01", b"key-02", b"key-01")
    replica.turn()
    assert kinds(replica) == [commands.TOUCH_SAMPLES]
    assert list(decode_entry(replica.group.proposed[0][0]).keys) == [b"key-01", b"key-02"]
    replica.group.committed()
    read(replica, b"key-03")
    replica.turn(0.05)
    assert kinds(replica) == []

    replica.turn(limits.TOUCH_INTERVAL_MS / 1000)

    assert kinds(replica) == [commands.TOUCH_SAMPLES]


@pytest.mark.parametrize("why", ["no entry can be proposed", "one is under way"])
def test_samples_that_cannot_be_proposed_request_no_turn_in_the_past(why: str) -> None:
    """Such a turn would follow immediately and request the next.

    The loop would be busy during a whole transfer.
    """
    replica = small()
    fill(replica)
    if why == "one is under way":
        read(replica, b"key-01")
        replica.turn()
    else:
        replica.group.window = 0
    read(replica, b"key-02")
    replica.turn(limits.TOUCH_INTERVAL_MS / 1000)
    before = len(replica.group.proposed)

    assert turns_requested(replica) == 0
    replica.group.window = 1000
    replica.group.committed()
    replica.turn()

    assert before == (why == "one is under way")
    assert list(decode_entry(replica.group.proposed[-1][0]).keys) == [b"key-02"]


def test_samples_are_bounded() -> None:
    """An interval has at most TOUCH_KEYS_MAX keys."""
    replica = small()
    fill(replica)
    read(replica, *(b"absent-%d" % i for i in range(limits.TOUCH_KEYS_MAX + 10)))
    replica.turn()

    assert len(decode_entry(replica.group.proposed[0][0]).keys) == limits.TOUCH_KEYS_MAX


def test_a_namespace_that_never_evicts_samples_nothing() -> None:
    """Recency is only needed for eviction."""
    replica = Replica1(policy=Policy(budget_bytes=1000, eviction=Eviction.NOEVICT))
    replica.turn()
    replica.group.committed()
    fill(replica)
    read(replica, b"key-01")
    replica.turn(0.5)

    assert kinds(replica) == []


def test_a_follower_sends_its_samples_to_the_leader() -> None:
    """Reads from followers count for recency too. The leader proposes them."""
    leader, follower = small(), small(leading=False)
    fill(leader)
    for data in leader.group.log[1:]:
        follower.group.follow(data)
    read(follower, b"key-05")
    follower.turn()
    [(node, data)] = follower.group.told
    assert node == 2

    leader.shard.received(3, data)
    leader.turn()

    assert list(decode_entry(leader.group.proposed[0][0]).keys) == [b"key-05"]


def test_samples_that_cannot_be_read_are_dropped() -> None:
    """An invalid payload has no effect."""
    replica = small()
    fill(replica)
    for data in (b"", b"\xff" * 30, encode_batch(1, [])):
        replica.shard.received(2, data)
    follower = Replica1(leading=False)
    follower.shard.received(2, encode_touch(0, [b"a"]))
    far = Replica1()
    far.shard.received(2, encode_touch(0, [b"a"]))
    for each in (replica, follower, far):
        each.turn()

    assert kinds(replica) == kinds(far) == []
    assert follower.group.told == []


def test_a_far_deadline_leaves_no_timers_behind() -> None:
    """An idle leader has one timer, not one more every second."""
    replica = Replica1()
    replica.turn()
    replica.group.committed()
    replica.put(b"k", b"v", ttl_ms=30 * 24 * 3600 * 1000)
    replica.turn()
    before = len(replica.driver.timers)

    for _ in range(600):
        replica.turn(1.0)
        replica.group.committed()

    assert len(replica.driver.timers) < before + 10


def test_an_idle_leader_requests_few_turns() -> None:
    """One a second, to check the clocks."""
    replica = Replica1()
    turns = 0
    for _ in range(1000):
        replica.clock.now += 0.01
        replica.driver.marked = False
        replica.driver.run_timers()
        if replica.driver.marked:
            turns += 1
            replica.turn()

    assert turns <= 11


# ---- seals and changed settings -----------------------------------------------------------------------


def merging() -> bytes:
    return commands.encode_seal(WALL_MS, Seal(7, False, (Target(10, b"", b"", (1, 2, 3)),)))


def test_a_sealed_shard_proposes_nothing_on_its_own() -> None:
    """Its state is frozen: there is no expiry, no eviction and no new policy."""
    replica = small()
    for i in range(12):
        replica.write(put(b"k%d" % i, b"x" * 40, ttl_ms=1000, stamp_ms=replica.stamp_ms()))
    replica.turn()
    replica.group.committed(1)
    replica.group.proposed.clear()
    replica.group.follow(merging())
    replica.shard.want_policy(Policy(budget_bytes=2000))

    for _ in range(20):
        replica.turn(0.25)

    assert kinds(replica) == []


def test_keys_that_fell_due_under_a_seal_expire_soon_after_it_is_lifted() -> None:
    """Within 100 ms after the Unseal."""
    replica = small()
    replica.put(b"a", ttl_ms=500)
    replica.group.follow(merging())
    replica.turn()
    replica.turn(0.6)
    replica.driver.marked = False

    replica.group.follow(commands.encode_unseal(WALL_MS, 7))

    assert replica.driver.marked, "a turn is asked for"
    replica.turn()
    assert commands.EXPIRE in kinds(replica)


def test_without_a_configured_policy_the_state_keeps_its_own() -> None:
    replica = small()
    replica.shard.want_policy(None)
    replica.turn(0.1)

    assert kinds(replica) == []
    assert replica.shard.state.policy == Policy(budget_bytes=1000)


def test_a_changed_policy_is_proposed() -> None:
    """Only a real change requests a turn."""
    replica = small()
    replica.turn()
    replica.driver.timers.clear()
    replica.shard.want_policy(Policy(budget_bytes=1000))
    assert replica.driver.timers == []

    replica.shard.want_policy(Policy(budget_bytes=2000, eviction=Eviction.NOEVICT))
    replica.turn()
    replica.group.committed()

    assert replica.shard.state.policy == Policy(budget_bytes=2000, eviction=Eviction.NOEVICT)


@pytest.mark.parametrize("jump_ms", [0, 200_000])
def test_an_idle_shard_keeps_idempotency_keys_for_their_real_time(jump_ms) -> None:
    """Whatever the clocks do. After that it writes no more entries."""
    replica = Replica1()
    replica.put(b"a")
    state = replica.shard.state
    state.apply(commands.encode_level(WALL_MS, 5))
    replica.write(put(b"b", stamp_ms=replica.clock.wall_ms()), session=IDEMPOTENT + bytes(8))

    def is_kept(seconds: int) -> bool:
        for _ in range(seconds):
            replica.turn()
            replica.group.committed()
            replica.clock.now += 1
        return state.next_expiry() is not None

    assert is_kept(1)
    replica.clock.wall_offset_ms = jump_ms
    replica.driver.offsets = {2: jump_ms, 3: jump_ms}
    assert [is_kept(104), is_kept(6)] == [True, False]


def test_a_write_is_proposed_without_a_turn_of_the_shard() -> None:
    replica = small()
    replica.turn()

    replica.write(put(b"a"))
    replica.driver.run_timers()

    assert kinds(replica) == [commands.BATCH]


@pytest.mark.parametrize(
    ("change", "kind"),
    [
        (lambda shard: shard.want_policy(Policy(budget_bytes=2000)), commands.SET_POLICY),
        (lambda shard: shard.want_memory_bound(MemoryBound(500, why="memory is short")), commands.SET_POLICY),
        (lambda shard: shard.want_level(LEVEL_MAX), commands.RAISE_LEVEL),
    ],
    ids=["policy", "memory", "level"],
)
def test_a_write_does_not_overtake_a_change_that_is_due(change, kind) -> None:
    replica = Replica1(
        policy=Policy(budget_bytes=1000), state=State(Policy(budget_bytes=1000)), level=LEVEL_MIN
    )
    replica.turn()

    replica.write(put(b"a"))
    change(replica.shard)
    replica.turn()

    assert kinds(replica) == [kind, commands.BATCH]


def test_a_write_whose_deadline_passes_before_the_next_turn_is_not_proposed() -> None:
    """So it is refused, and its client knows that it has no effect."""
    replica = small()
    replica.turn()
    told = replica.write(put(b"a"), timeout=0.001)

    replica.turn(0.002)

    assert kinds(replica) == []
    assert told[0][0].outcome is Outcome.REFUSED


def test_a_leader_proposes_nothing_until_the_cluster_is_at_the_floor() -> None:
    """Then its level follows its policy, and precedes everything else."""
    state = State()
    apply(state, operation("put", b"a", value=b"1", ttl_ms=1000))
    replica = Replica1(policy=Policy(budget_bytes=1000), state=state, level=0)
    replica.shard.want_level(LEVEL_MIN - 1)
    replica.turn(1.0)
    assert kinds(replica) == []

    replica.shard.want_level(LEVEL_MIN)
    replica.turn()

    assert kinds(replica) == [commands.SET_POLICY, commands.RAISE_LEVEL, commands.EXPIRE]
