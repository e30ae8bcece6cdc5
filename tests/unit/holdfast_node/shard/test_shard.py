"""The shard between its group, its state and its clients."""

from __future__ import annotations

import pytest
from holdfast.errors import HoldfastError, Reason
from holdfast.keys import KeyRange
from holdfast.types import Level, Outcome
from holdfast_node.cache.encoding.commands import encode_abort, encode_seal, encode_unseal
from holdfast_node.cache.policy import Policy
from holdfast_node.cache.seal import Abort, Seal, Target
from holdfast_node.shard.shard import Shard
from holdfast_node.shard.watcher import WatchBatch
from holdfast_raft.consensus.proposals import Applied
from holdfast_raft.errors import Busy, Stopped
from holdfast_raft.state_machine import CorruptImage, UnknownEntry

from tests.shard_reads import read_at
from tests.unit.holdfast_node.scripted import WALL_MS, Replica1, get, put


def restored(source: Replica1) -> Replica1:
    """A follower that has installed the source's image."""
    image = source.shard.freeze()
    replica = Replica1(leading=False)
    builder = replica.shard.builder()
    for chunk in image.chunks():
        builder.feed(chunk)
    image.release()
    builder.finish()
    replica.shard.install(builder)
    return replica


def test_a_write_is_applied_and_answered_with_its_index() -> None:
    replica = Replica1()
    told = replica.write(put(b"a", sequence=1), put(b"b", sequence=2))
    replica.turn()
    assert told == []

    replica.group.committed()

    [(outcomes, index)] = told
    assert [outcome.revision for outcome in outcomes] == [1, 2]
    assert index == 1
    assert replica.shard.token_entry(index) == (b"default\0", b"default\1", 7, 1)


def test_replicas_that_apply_the_same_entries_have_the_same_digest() -> None:
    """Whether they use the leader's decoded operations or decode the bytes."""
    leader, follower = Replica1(), Replica1(leading=False)
    for i in range(20):
        leader.put(b"key-%d" % (i % 7), b"value-%d" % i)
    for data in leader.group.log:
        follower.group.follow(data)

    assert leader.shard.digest() == follower.shard.digest()


def test_an_entry_of_an_unknown_kind_stops_the_replica() -> None:
    """`apply` raises UnknownEntry. It never skips an entry."""
    with pytest.raises(UnknownEntry):
        Replica1(leading=False).shard.apply(1, 1, b"\xff" * 20, None)


def test_an_installed_snapshot_equals_its_source() -> None:
    """In state, stamp and digest."""
    source = Replica1()
    source.put(b"a")

    replica = restored(source)

    assert replica.shard.digest() == source.shard.digest()
    assert replica.shard.state.stamp_ms == source.shard.state.stamp_ms


def test_a_damaged_snapshot_is_refused() -> None:
    """It raises CorruptImage, which raft knows, and installs nothing."""
    builder = Replica1(leading=False).shard.builder()
    with pytest.raises(CorruptImage):
        builder.feed(b"\xff\xff")
    with pytest.raises(CorruptImage):
        Replica1(leading=False).shard.builder().finish()


def test_the_configured_policy_enters_by_an_entry() -> None:
    """All replicas start with the same policy. The leader proposes the configured one before any write."""
    policy = Policy(budget_bytes=1000)
    replica = Replica1(policy=policy)
    replica.write(put(b"a"))
    replica.turn()
    assert replica.shard.state.policy != policy

    replica.group.committed(1)

    assert replica.shard.state.policy == policy
    assert replica.shard.state.key_count == 0


def test_a_watcher_sees_what_was_applied() -> None:
    """Events reach the hub in the call that applies them."""
    replica = Replica1()
    batches: list[WatchBatch] = []
    replica.shard.hub.subscribe(KeyRange(b"", b""), batches.append, point=None)
    replica.turn()

    replica.put(b"a", b"x")

    assert batches[-1].events == [b"1|a|1|x|"]
    assert batches[-1].revision == 1


def test_a_watch_continues_after_an_installed_snapshot() -> None:
    """A live watcher misses nothing: it replays the history of the new state."""
    source = Replica1()
    replica = Replica1(leading=False)
    batches: list[WatchBatch] = []
    source.put(b"a")
    replica.group.follow(source.group.log[0])
    replica.shard.hub.subscribe(KeyRange(b"", b""), batches.append, point=None)
    replica.turn()
    source.put(b"b")
    source.put(b"c")
    builder = replica.shard.builder()
    for chunk in source.shard.freeze().chunks():
        builder.feed(chunk)
    builder.finish()

    replica.shard.install(builder)
    replica.turn()
    replica.group.follow(source.group.log[-1])

    assert [event for piece in batches for event in piece.events] == [b"1|b|2|v|", b"1|c|3|v|"]


def test_idle_watchers_receive_progress_marks() -> None:
    """While only other keys change."""
    replica = Replica1()
    batches: list[WatchBatch] = []
    replica.shard.hub.subscribe(KeyRange(b"z", b""), batches.append, point=None, now=replica.clock.now)
    replica.turn()
    size = batches[0].size_bytes
    replica.put(b"a")
    for _ in range(40):
        replica.turn(0.25)
        if len(batches) == 1 and size:
            next(iter(replica.shard.hub._all)).taken(size)
            size = 0

    assert [piece.revision for piece in batches] == [0, 1]
    assert batches[-1].events == []


def test_closing_answers_all_clients() -> None:
    """Queued writes, waiting reads and watches."""
    replica = Replica1()
    reads: list[object] = []
    batches: list[WatchBatch] = []
    replica.shard.hub.subscribe(KeyRange(b"", b""), batches.append, point=None)
    told = replica.write(put(b"a"))
    read_at(
        replica.shard, Level.LINEARIZABLE, 0, False, [get(b"a")], None, replica.clock.now + 5, reads.append
    )
    replica.group.is_leader, replica.group.stopped = False, "the disk failed"

    replica.shard.close()
    replica.group.end_rounds(Stopped("the disk failed"))  # as `Group.stop` does next

    assert told[0][0].reason is Reason.STOPPED
    assert isinstance(reads[0], HoldfastError)
    assert reads[0].reason is Reason.STOPPED
    assert batches[-1].cancelled is not None
    assert batches[-1].cancelled.reason is Reason.STOPPED
    with pytest.raises(HoldfastError):
        replica.shard.hub.subscribe(KeyRange(b"", b""), batches.append, point=None)


def test_figures_are_consistent() -> None:
    """They are taken at one moment, for status and metrics."""
    replica = Replica1()
    replica.put(b"a")
    read_at(
        replica.shard,
        Level.ANY,
        0,
        False,
        [get(b"a"), get(b"b")],
        None,
        replica.clock.now + 5,
        lambda _: None,
    )
    replica.write(put(b"b"))

    figures = replica.shard.stats()

    assert (figures.hits, figures.misses, figures.revision, figures.queue_operations) == (1, 1, 1, 1)
    assert figures.stats["keys"] == 1
    assert figures.entry.leader == 1
    assert figures.status.applied_index == 1


# ---- sealed --------------------------------------------------------------------------------------------

HALVES = (Target(10, b"", b"m", (2, 1, 3)), Target(11, b"m", b"", (1, 2, 3)))


def seal(plan: int = 7, *, decides: bool = True) -> bytes:
    return encode_seal(WALL_MS, Seal(plan, decides, HALVES))


def seal_reports(replica: Replica1) -> list[int | None]:
    """The plans by which the shard reports to its owner that it is sealed; None: it is not."""
    told: list[int | None] = []

    def sealing(shard: Shard) -> None:
        told.append(shard.state.sealed.plan if shard.state.sealed is not None else None)

    replica.shard._sealing = sealing
    return told


def test_a_seal_ends_the_shard_and_names_the_targets() -> None:
    """All later operations, also queued ones, are refused WRONG_SHARD with the targets.

    The owner gets one report.
    """
    replica = Replica1()
    replica.put(b"a")
    told, queued = seal_reports(replica), replica.write(put(b"b", stamp_ms=replica.stamp_ms()))

    replica.group.follow(seal())
    replica.group.follow(seal())

    assert told == [7]
    refused = queued[0][0]
    assert (refused.reason, [s.group for s in refused.shards]) == (Reason.WRONG_SHARD, [10, 11])
    assert [s.range.end for s in refused.shards] == [b"m", b""]
    assert refused.shards[0].replicas[0].node == 2, "who should lead comes first"
    assert replica.write(put(b"c"))[0][0].reason is Reason.WRONG_SHARD
    assert replica.shard.moved is not None


def test_a_write_applied_after_the_seal_is_refused() -> None:
    """It is refused, not unknown, because its entry changed nothing."""
    replica = Replica1()
    told = replica.write(put(b"b", sequence=1), put(b"c", sequence=2))
    replica.turn()
    replica.group.follow(seal())

    replica.group.committed()

    [(outcomes, _)] = told
    assert [(o.reason, o.outcome) for o in outcomes] == [(Reason.WRONG_SHARD, Outcome.REFUSED)] * 2
    assert replica.shard.state.key_count == 0


def test_a_seal_that_does_not_decide_makes_callers_wait() -> None:
    """BUSY with a retry-after, until the other source is sealed or the seal is lifted."""
    replica = Replica1()
    told = seal_reports(replica)
    replica.group.follow(seal(decides=False))
    refused = replica.write(put(b"a"))[0][0]
    assert (refused.reason, refused.retry_after_ms > 0) == (Reason.BUSY, True)

    replica.group.follow(encode_unseal(WALL_MS, 7))

    assert told == [7, None]
    assert replica.shard.moved is None
    assert replica.put(b"a").revision == 1
    replica.group.follow(seal(7))
    assert replica.shard.moved is None, "a late Seal of an aborted plan is refused"


def test_an_abort_leaves_the_shard_as_it_is() -> None:
    """From then on the plan's Seal is refused."""
    replica = Replica1()
    told = seal_reports(replica)
    replica.group.follow(encode_abort(WALL_MS, 7))
    replica.group.follow(seal(7))

    assert told == []
    assert replica.put(b"a").revision == 1


def sealed_image(plan: int) -> Replica1:
    source = Replica1()
    source.put(b"a")
    source.group.follow(seal(plan))
    return source


def installed(replica: Replica1, source: Replica1) -> None:
    builder = replica.shard.builder()
    for chunk in source.shard.freeze().chunks():
        builder.feed(chunk)
    builder.finish()
    replica.shard.install(builder)


def test_a_seal_in_a_snapshot_is_found() -> None:
    """A replica that skips the Seal entry by a snapshot ends like the others."""
    replica = Replica1(leading=False)
    told = seal_reports(replica)

    installed(replica, sealed_image(7))

    assert told == [7]
    assert replica.shard.moved is not None
    assert replica.shard.moved.reason is Reason.WRONG_SHARD


def test_a_snapshot_may_replace_one_seal_by_another() -> None:
    """A follower is sealed for a merge. The merge was undone, and then the shard was split."""
    replica = Replica1(leading=False)
    told = seal_reports(replica)
    replica.group.follow(seal(7, decides=False))

    installed(replica, sealed_image(8))

    assert told == [7, 8]
    assert replica.shard.moved is not None
    assert replica.shard.moved.reason is Reason.WRONG_SHARD


def test_a_snapshot_may_lift_a_seal() -> None:
    """It is from after the Unseal."""
    replica, source = Replica1(leading=False), Replica1()
    told = seal_reports(replica)
    replica.group.follow(seal(7, decides=False))
    source.put(b"a")

    installed(replica, source)

    assert told == [7, None]
    assert replica.shard.moved is None


def test_a_shard_continues_from_its_initial_state() -> None:
    """The clock of a target is not behind that of its source."""
    source = sealed_image(7)
    part = source.shard.state.cut(b"", b"m", 7)

    replica = Replica1(leading=False, state=part)

    assert replica.shard.state.key_count == 1
    assert replica.shard.stamp_ms() >= source.shard.state.stamp_ms


def test_watchers_end_at_a_seal_that_decides() -> None:
    """With the targets, where they can continue."""
    replica = Replica1()
    batches: list[WatchBatch] = []
    replica.shard.hub.subscribe(KeyRange(b"", b""), batches.append, point=None)
    replica.turn()
    replica.put(b"a")

    replica.group.follow(seal())
    replica.turn()

    assert batches[-1].cancelled is not None
    assert batches[-1].cancelled.reason is Reason.WRONG_SHARD


def test_a_seal_command_waits_for_the_groups_clock() -> None:
    """Before the clocks of a majority are known it is refused, and can be retried."""
    replica = Replica1()
    replica.driver.offsets = {}
    told: list[object] = []
    replica.shard.propose_seal_command(Abort(7), replica.clock.now + 1, told.append)
    assert isinstance(told[0], Busy)
    replica.driver.offsets = {2: 0, 3: 0}
    replica.turn(0.1)

    replica.shard.propose_seal_command(Abort(7), replica.clock.now + 1, told.append)
    replica.group.committed()

    assert isinstance(told[1], Applied)
    assert replica.shard.state.max_aborted_plan == 7


def test_load_is_counted_for_reads_and_writes() -> None:
    """Placement needs the number of operations and their keys."""
    replica = Replica1()
    replica.write(put(b"a", sequence=1), put(b"b", sequence=2))
    read_at(replica.shard, Level.ANY, 0, False, [get(b"c")], None, replica.clock.now + 5, lambda _: None)

    assert replica.shard.operations == 3
    assert list(replica.shard.sampled) == [b"a", b"c"]


def test_strict_ttl_can_be_changed() -> None:
    """LINEARIZABLE reads still find the hidden keys."""
    replica = Replica1()
    replica.put(b"a", ttl_ms=1000)
    replica.clock.now += 1.5
    answers: list[object] = []

    def any_read() -> object:
        read_at(replica.shard, Level.ANY, 0, False, [get(b"a")], None, replica.clock.now + 5, answers.append)
        return answers[-1].results[0].value  # type: ignore[attr-defined]

    assert any_read() == b"v"
    replica.shard.want_strict_ttl(True)
    assert any_read() is None
    replica.shard.want_strict_ttl(False)
    assert any_read() == b"v"
