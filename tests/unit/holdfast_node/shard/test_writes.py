"""Writes: packed by turn, in order, bounded, and each frame answered once."""

from __future__ import annotations

from typing import Any

import pytest
from holdfast._shared.floor import LEVEL_MIN
from holdfast._shared.retry import EARLY
from holdfast.errors import HoldfastError, Reason
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast_node import limits
from holdfast_node.cache.encoding.commands import RAISE_LEVEL, decode_entry, encode_seal, encode_unseal
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.shard import writes
from holdfast_raft.consensus.proposals import Applied
from holdfast_raft.errors import Busy, DiskFull

from tests.unit.holdfast_node.scripted import WALL_MS, Replica1, delete_range, put


def error_of(told: list[Any]) -> HoldfastError:
    """The one error that a frame received."""
    [(outcome, _)] = told
    assert isinstance(outcome, HoldfastError)
    return outcome


def proposed(replica: Replica1) -> list[list[int]]:
    """The number of operations in each run of each entry that is proposed and not committed."""
    return [[len(run.operations) for run in decode_entry(data).runs] for data, *_ in replica.group.proposed]


def test_the_frames_of_a_turn_share_an_entry() -> None:
    """In the order in which they arrived."""
    replica = Replica1()
    for i in range(3):
        replica.write(put(b"k%d" % i), session=bytes([i]) * 16)
    replica.turn()

    assert proposed(replica) == [[1, 1, 1]]
    assert [run.session[0] for run in decode_entry(replica.group.proposed[0][0]).runs] == [0, 1, 2]


def test_below_the_floor_a_write_is_refused_as_early() -> None:
    replica = Replica1(level=LEVEL_MIN - 1)

    refusal = error_of(replica.write(put(b"k")))

    assert (refusal.reason, refusal.field) == (Reason.BUSY, EARLY)


def test_the_first_writes_of_a_new_shard_wait_for_the_entry_that_raises_its_level() -> None:
    replica = Replica1(level=0)
    replica.shard.want_level(LEVEL_MIN)
    replica.write(put(b"k"))
    replica.turn()
    assert [decode_entry(data).kind for data, *_ in replica.group.proposed] == [RAISE_LEVEL]

    replica.group.committed()
    replica.turn()

    assert proposed(replica) == [[1]]


def with_outstanding_entry(latest_took_s: float) -> Replica1:
    """A leader whose first entry took that long, and whose second is not committed."""
    replica = Replica1()
    replica.write(put(b"first"))
    replica.turn()
    replica.clock.now += latest_took_s
    replica.group.committed()
    replica.write(put(b"second"))
    replica.turn()
    return replica


def test_few_small_writes_wait_for_the_outstanding_entry_and_share_the_next() -> None:
    """Its apply requests their turn."""
    replica = with_outstanding_entry(writes.NEAR_S / 2)
    for key in (b"a", b"b"):
        replica.write(put(key))
        replica.turn()
    assert sum(map(sum, proposed(replica))) == 1

    replica.group.committed()
    assert replica.driver.marked
    replica.turn()

    assert [sum(entry) for entry in proposed(replica)] == [2]


@pytest.mark.parametrize(("count", "size"), [(writes.WAITING_MAX - 1, 1), (1, writes.WAITING_BYTES_MAX)])
def test_waiting_writes_are_proposed_once_they_are_many_or_large(count: int, size: int) -> None:
    """The write that makes them so requests a turn."""
    replica = with_outstanding_entry(writes.NEAR_S / 2)
    replica.write(put(b"waits"))
    replica.turn()

    replica.write(*[put(b"k%d" % i, b"v" * size) for i in range(count)])
    assert replica.driver.marked
    replica.turn()

    assert [sum(entry) for entry in proposed(replica)] == [1, 1 + count]


def test_writes_do_not_wait_for_distant_followers() -> None:
    """That would add a long round trip to each."""
    replica = with_outstanding_entry(writes.NEAR_S * 2)

    replica.write(put(b"a"))
    replica.turn()

    assert len(proposed(replica)) == 2


def test_a_write_requests_a_turn() -> None:
    """The first frame in the queue does."""
    replica = Replica1()
    replica.turn()
    replica.write(put(b"a"))

    assert replica.driver.marked


def test_entries_contain_the_bytes_that_the_client_sent() -> None:
    """They are not encoded again."""
    replica = Replica1()
    operation = put(b"a", b"x" * 300)
    replica.write(operation)
    replica.turn()

    [run] = decode_entry(replica.group.proposed[0][0]).runs
    assert list(run.operations) == [operation.SerializeToString()]


def test_stamps_of_entries_never_decrease() -> None:
    """Each has the group clock's time when it was proposed, even if the wall clock jumps back."""
    replica = Replica1()
    for i in range(5):
        replica.write(put(b"k%d" % i))
        replica.turn(0.3)
        replica.clock.wall_offset_ms -= 10_000
    stamps = [decode_entry(data).stamp_ms for data, *_ in replica.group.proposed]

    assert stamps == sorted(stamps)
    assert stamps[0] >= WALL_MS


def test_a_large_frame_becomes_several_entries_and_one_answer() -> None:
    """It is divided in order, and its outcomes come together, in order."""
    replica = Replica1()
    told = replica.write(*(put(b"key-%d" % i, sequence=i + 1) for i in range(2500)))
    replica.turn()
    assert proposed(replica) == [[1000], [1000], [500]]
    replica.group.committed(2)
    assert told == []

    replica.group.committed()

    [(outcomes, index)] = told
    assert [outcome.revision for outcome in outcomes] == list(range(1, 2501))
    assert index == 3


def test_an_entry_is_bounded_in_bytes() -> None:
    """Large values go into separate entries."""
    replica = Replica1()
    for i in range(3):
        replica.write(put(b"k%d" % i, b"x" * 600_000))
    replica.turn()

    assert proposed(replica) == [[1], [1], [1]]


def test_a_range_delete_counts_for_all_the_keys_it_may_touch() -> None:
    """An entry may touch a thousand keys, so a range delete has its own entry."""
    replica = Replica1()
    replica.write(put(b"a", sequence=1), delete_range(b"x", sequence=2), put(b"b", sequence=3))
    replica.turn()

    assert proposed(replica) == [[1], [1], [1]]


def test_frames_wait_while_the_window_is_full() -> None:
    """They are then packed into the next entry."""
    replica = Replica1()
    replica.group.window = 1
    for i in range(4):
        replica.write(put(b"k%d" % i))
        replica.turn()
    assert proposed(replica) == [[1]]
    replica.group.committed()

    replica.turn()

    assert proposed(replica) == [[1, 1, 1]]


def test_nothing_more_is_proposed_while_an_entry_is_slow() -> None:
    """Queued frames can still be refused without effect.

    When the slow entry is applied, they are proposed.
    """
    replica = Replica1()
    replica.write(put(b"slow"))
    replica.turn()
    replica.clock.now += 2 * writes.PIPELINE_S
    replica.write(put(b"k"))
    replica.turn()
    assert proposed(replica) == [[1]]
    replica.driver.marked = False
    replica.group.committed()
    assert replica.driver.marked, "no other event requests the next turn"

    replica.turn()

    assert proposed(replica) == [[1]]


def test_frames_that_wait_behind_a_slow_entry_know_its_times() -> None:
    """So the list of slow operations names the disk or the quorum. Also for a frame that expires there."""
    replica, data = Replica1(), put(b"k").SerializeToString()

    def write(timeout_s: float) -> writes.Write:
        deadline = replica.clock.now + timeout_s
        return replica.shard.write(b"", 0, [data], [decode_operation(data)], deadline, lambda *_: None)

    slow = write(9)
    replica.turn()
    replica.clock.now += 2 * writes.PIPELINE_S
    patient, hurried = write(9), write(1)
    replica.turn()
    replica.turn(1.0)
    replica.group.committed()
    replica.turn()
    later = write(9)
    replica.turn()

    assert patient.behind is hurried.behind is slow.times is not None
    assert later.behind is None


def test_a_full_queue_refuses_new_frames() -> None:
    """With BUSY and a retry-after. The queued frames are not affected."""
    replica = Replica1()
    replica.group.window = 0
    kept = [replica.write(put(b"k", b"x" * limits.MIB)) for _ in range(31)]
    told = replica.write(put(b"k", b"x" * limits.MIB))

    assert error_of(told).reason is Reason.BUSY
    assert error_of(told).retry_after_ms > 0
    assert error_of(told).outcome is Outcome.REFUSED
    assert kept == [[]] * 31


def test_a_queue_full_of_operations_is_busy_too(monkeypatch: pytest.MonkeyPatch) -> None:
    """The number of operations is bounded as well as the bytes. Proposing them makes room."""
    monkeypatch.setattr(writes, "QUEUE_OPERATIONS_MAX", 3)
    replica = Replica1()
    replica.write(put(b"a", sequence=1), put(b"b", sequence=2))
    assert error_of(replica.write(put(b"c", sequence=3), put(b"d", sequence=4))).reason is Reason.BUSY

    replica.turn()

    assert replica.write(put(b"c", sequence=3), put(b"d", sequence=4)) == []


def test_a_frame_that_would_wait_too_long_is_busy() -> None:
    """That is, if the first frame in the queue has waited for half of the time that the new one has."""
    replica = Replica1()
    replica.group.window = 0
    replica.write(put(b"first"), timeout=60)
    replica.clock.now += 10
    impatient = replica.write(put(b"k"), timeout=19)
    patient = replica.write(put(b"k"), timeout=21)

    assert error_of(impatient).reason is Reason.BUSY
    assert error_of(impatient).retry_after_ms == 1_000
    assert "too long for the 19000 ms that it has left" in error_of(impatient).message
    assert patient == []


def test_a_follower_refuses_with_the_leaders_address() -> None:
    """The reason is NOT_LEADER."""
    replica = Replica1(leading=False)
    why = error_of(replica.write(put(b"a")))

    assert why.reason is Reason.NOT_LEADER
    assert why.leader == "127.0.0.1:7401"
    assert why.outcome is Outcome.REFUSED


def test_an_elected_leader_queues_frames_until_it_can_propose() -> None:
    """It does not refuse them between its election and its first applied entry."""
    replica = Replica1(leading=False)
    replica.group.leader = 1
    told = replica.write(put(b"a"))
    replica.turn()
    assert told == []
    replica.group.is_leader = True
    replica.shard.role_changed(True)
    replica.turn()

    replica.group.committed()

    assert told[0][0][0].revision == 1


def test_the_queue_is_refused_when_the_leadership_ends() -> None:
    """Frames that were proposed are unknown."""
    replica = Replica1()
    replica.group.window = 1
    under_way = replica.write(put(b"a"))
    replica.turn()
    queued = replica.write(put(b"b"))

    replica.group.depose(leader=3)

    assert error_of(queued).reason is Reason.NOT_LEADER
    assert error_of(queued).leader == "127.0.0.1:7402"
    assert error_of(queued).outcome is Outcome.REFUSED
    assert error_of(under_way).reason is Reason.LEADERSHIP_LOST
    assert error_of(under_way).outcome is Outcome.UNKNOWN


def test_an_elected_leader_that_is_replaced_refuses_its_queue() -> None:
    """The refusal has the new leader's address."""
    replica = Replica1(leading=False)
    replica.group.leader = 1
    told = replica.write(put(b"a"))
    replica.group.leader = 3

    replica.turn()

    assert error_of(told).leader == "127.0.0.1:7402"


def test_a_refusal_by_the_group_reaches_the_client() -> None:
    """As refused, with its retry-after."""
    replica = Replica1()
    replica.group.refusing = DiskFull("full")
    told = replica.write(put(b"a"))
    replica.turn()
    assert error_of(told).reason is Reason.DISK_FULL
    replica.group.refusing = Busy("the window", 10)
    told = replica.write(put(b"a"))

    replica.turn()

    assert error_of(told).retry_after_ms == 10
    assert error_of(told).outcome is Outcome.REFUSED


def test_a_frame_that_waited_past_its_deadline_is_refused() -> None:
    """It was not proposed by its deadline and never will be."""
    replica = Replica1()
    replica.group.window = 0
    told = replica.write(put(b"a"), timeout=1.0)
    replica.turn(1.0)
    assert error_of(told).reason is Reason.DEADLINE
    assert error_of(told).outcome is Outcome.REFUSED
    replica.group.window = 1

    replica.turn()

    assert replica.group.proposed == []


def test_a_frame_under_way_at_its_deadline_is_unknown_and_answered_once() -> None:
    """It was proposed and may have taken effect. The later outcome is ignored."""
    replica = Replica1()
    told = replica.write(put(b"a"), timeout=1.0)
    other = replica.write(put(b"b"), timeout=9.0)
    replica.turn()
    replica.turn(1.0)
    assert error_of(told).outcome is Outcome.UNKNOWN

    replica.group.committed()

    assert len(told) == 1
    assert other[0][0][0].revision == 2


def test_each_operation_of_a_divided_frame_has_its_own_outcome() -> None:
    """At the deadline applied parts have results, proposed ones are unknown, and the rest is refused."""
    replica = Replica1()
    replica.group.window = 2
    told = replica.write(*(put(b"key-%d" % i, sequence=i + 1) for i in range(2500)), timeout=1.0)
    replica.turn()
    replica.group.committed(1)

    replica.turn(1.0)

    [(outcomes, _)] = told
    assert outcomes[999].revision == 1000
    assert outcomes[1000].outcome is Outcome.UNKNOWN
    assert outcomes[2499].outcome is Outcome.REFUSED


def test_nothing_is_proposed_after_a_failed_part_of_a_frame() -> None:
    """The writes of a frame are applied in order, so a later part needs the earlier ones."""
    replica = Replica1()
    replica.group.window = 1
    told = replica.write(*(put(b"key-%d" % i, sequence=i + 1) for i in range(1500)))
    replica.turn()
    replica.group.depose()
    replica.group.is_leader, replica.group.leader = True, 1
    replica.shard.role_changed(True)

    replica.turn()

    [(outcomes, _)] = told
    assert {outcome.outcome for outcome in outcomes[:1000]} == {Outcome.UNKNOWN}
    assert {outcome.outcome for outcome in outcomes[1000:]} == {Outcome.REFUSED}
    assert replica.group.proposed == []


def test_a_refused_first_part_refuses_the_whole_frame() -> None:
    """The rest of the frame leaves the queue."""
    replica = Replica1()
    replica.group.refusing = DiskFull("full")
    told = replica.write(*(put(b"key-%d" % i, sequence=i + 1) for i in range(1500)))

    replica.turn()

    [(outcomes, _)] = told
    assert {outcome.outcome for outcome in outcomes} == {Outcome.REFUSED}
    assert replica.shard.stats().queue_operations == 0
    assert replica.shard.stats().queue_bytes == 0


def test_a_refused_later_part_refuses_the_rest_of_the_frame() -> None:
    """The earlier part has its own outcome. No empty entry is proposed for the rest."""
    replica = Replica1()
    replica.group.window = 1
    told = replica.write(*(put(b"key-%d" % i, sequence=i + 1) for i in range(2500)))
    replica.turn()
    replica.group.refusing, replica.group.window = DiskFull("full"), 2
    replica.turn()
    replica.group.refusing = None
    replica.turn()
    assert proposed(replica) == [[1000]]

    replica.group.committed()

    [(outcomes, _)] = told
    assert outcomes[999].revision == 1000
    assert {outcome.outcome for outcome in outcomes[1000:]} == {Outcome.REFUSED}


def test_a_callback_that_fails_harms_no_other_frame(caplog: pytest.LogCaptureFixture) -> None:
    """An exception in one `done` is logged, and the other frames of the entry are answered."""
    replica = Replica1()
    operation = put(b"a").SerializeToString()

    def broken(*_: object) -> None:
        raise RuntimeError("a caller's defect")

    replica.shard.write(b"", 0, [operation], [_decoded(operation)], replica.clock.now + 5, broken)
    told = replica.write(put(b"b"))
    replica.turn()

    replica.group.committed()

    assert told[0][0][0].revision == 2
    assert "a caller's defect" in caplog.text


def _decoded(data: bytes) -> Any:
    from holdfast_node.cache.encoding.operations import decode_operation

    return decode_operation(data)


# ---- sealed --------------------------------------------------------------------------------------------


def seal(*, decides: bool = True) -> bytes:
    return encode_seal(WALL_MS, Seal(7, decides, (Target(10, b"", b"", (1, 2, 3)),)))


def test_a_sealed_shard_refuses_writes() -> None:
    """Immediately, on every replica. Nothing is queued."""
    for replica in (Replica1(), Replica1(leading=False)):
        replica.group.follow(seal())

        assert error_of(replica.write(put(b"a"))).reason is Reason.WRONG_SHARD
        assert replica.shard.stats().queue_operations == 0


def test_a_frame_divided_by_the_seal_has_an_outcome_for_each_part() -> None:
    """The entry before the Seal took effect, the rest is refused."""
    replica = Replica1()
    half = limits.ENTRY_BYTES_MAX // 2
    told = replica.write(*(put(b"k%d" % i, b"x" * half, sequence=i + 1) for i in range(3)))
    replica.group.window = 1
    replica.turn()
    assert told == []
    [(data, context, _, done)] = replica.group.proposed
    replica.group.proposed.clear()
    results = replica.group.follow(data, context)

    replica.group.follow(seal())
    done(Applied(1, 1, results))

    [(outcomes, _)] = told
    assert outcomes[0].revision == 1
    assert [(o.reason, o.outcome) for o in outcomes[1:]] == [(Reason.WRONG_SHARD, Outcome.REFUSED)] * 2


def test_writes_are_accepted_after_an_unseal() -> None:
    """While the merge is undecided they get BUSY."""
    replica = Replica1()
    replica.group.follow(seal(decides=False))
    assert error_of(replica.write(put(b"a"))).reason is Reason.BUSY

    replica.group.follow(encode_unseal(WALL_MS, 7))

    assert replica.put(b"a").revision == 1


def delete(key: bytes) -> pb.Operation:
    return pb.Operation(sequence=2, not_after_ms=WALL_MS + 10_000, key=key, delete=pb.Delete())


def test_puts_wait_for_the_snapshot_that_frees_the_wal() -> None:
    """Deletes pass them."""
    replica = Replica1()
    replica.group.refusing_growth = Busy("a snapshot is being written", 50)
    waiting = replica.write(put(b"a"), put(b"b", sequence=2))
    replica.write(delete(b"c"), session=b"2" * 16)
    replica.turn()
    assert (proposed(replica), waiting) == ([[1]], [])

    replica.group.refusing_growth = None
    replica.turn()

    assert proposed(replica) == [[1], [2]]


def test_a_full_disk_takes_only_the_deletes_of_a_frame() -> None:
    """Callers share frames, so the puts of one must not keep another from making room."""
    replica = Replica1()
    replica.group.refusing_growth = DiskFull("no room")
    mixed = replica.write(put(b"a"), delete(b"b"), put(b"c"))
    dependent = replica.write(put(b"d"), delete(b"d"), session=b"2" * 16)
    replica.turn()
    assert proposed(replica) == [[1]]
    replica.group.committed()

    [(outcomes, _)] = mixed
    assert [isinstance(each, HoldfastError) for each in outcomes] == [True, False, True]
    assert (error_of(dependent).reason, error_of(dependent).outcome) == (Reason.DISK_FULL, Outcome.REFUSED)
