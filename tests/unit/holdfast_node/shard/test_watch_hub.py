"""Watches: ordered, complete, whole revisions, bounded, resumable."""

from __future__ import annotations

import pytest
from holdfast.errors import HoldfastError, Reason
from holdfast.keys import KeyRange
from holdfast.types import EventKind
from holdfast.units import Units
from holdfast_node import limits
from holdfast_node.cache.keyspace.history import Event, RemainingEvents
from holdfast_node.cache.keyspace.record import HEADER, pack_record
from holdfast_node.shard import watch_hub
from holdfast_node.shard.watch_hub import MARK_EVERY
from holdfast_node.shard.watcher import WatchBatch, WatchBudget
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.unit.holdfast_node.shard.watching import ALL, GROUP, Receiver, Stage


def test_a_watch_without_a_point_sees_only_later_events() -> None:
    """Its first batch has the present revision."""
    stage = Stage()
    stage.write(b"old")
    receiver = stage.watch()
    stage.hub.turn()
    stage.write(b"a")

    assert receiver.events == [b"1|a|2|v|"]
    assert [(piece.revision, piece.started) for piece in receiver.batches] == [(1, True), (2, False)]


def test_events_before_the_first_turn_are_delivered() -> None:
    """A watch starts at the moment of the call, not of the first delivery."""
    stage = Stage()
    receiver = stage.watch()
    stage.write(b"a")
    stage.hub.turn()
    stage.hub.turn()

    assert receiver.events == [b"1|a|1|v|"]


def test_a_watch_from_a_point_replays_and_goes_live_without_gap_or_duplicate() -> None:
    """The replay ends and the live watch starts within one call."""
    stage = Stage()
    for i in range(5):
        stage.write(b"k%d" % i)
    receiver = stage.watch(point=2)
    stage.hub.turn()
    stage.write(b"during")
    stage.hub.turn()
    stage.hub.turn()
    stage.write(b"live")

    assert [event.split(b"|")[2] for event in receiver.events] == [b"3", b"4", b"5", b"6", b"7"]
    assert receiver.batches[-1].revision == 7


def test_only_the_watched_keys_are_delivered() -> None:
    """For ranges, prefixes and single keys. The resume point also passes the changes of other keys."""
    stage = Stage()
    stage.write(b"x")
    receivers = [stage.watch(keys, point=0) for keys in (KeyRange(b"a", b"c"), KeyRange.of_prefix(b"b"))]
    stage.settle(*receivers)
    for key in (b"a", b"b1", b"c"):
        stage.write(key)

    assert [receiver.events for receiver in receivers] == [[b"1|a|2|v|", b"1|b1|3|v|"], [b"1|b1|3|v|"]]
    assert receivers[1].batches[-1].revision == 3


def test_a_hashed_range_delivers_only_the_selected_keys() -> None:
    """In a snapshot, a replay and live."""
    stage, units = Stage(), Units(1, hashed=True)
    keys = [b"dev-%d/x" % n for n in range(20)] + [b"else-%d/x" % n for n in range(20)]
    low, meant = KeyRange(b"", b"\x80"), KeyRange.of_prefix(b"dev")
    for key in keys:
        stage.write(units.placed(key))
    replayed = stage.watch(low, point=0, among=meant)
    shown = stage.watch(low, among=meant, or_snapshot=True)
    stage.settle(replayed, shown)
    live = stage.watch(low, among=meant)
    unit = stage.watch(units.places_of(KeyRange.of_prefix(b"dev-3/")))
    stage.settle(live, unit)
    before = len(replayed.events), len(shown.events)
    stage.write(*map(units.placed, keys))

    wanted = sorted(place for key in keys if (place := units.placed(key)) in low and key in meant)

    def told(events: list[bytes]) -> list[bytes]:
        return sorted(event.split(b"|", 1)[1].rsplit(b"|", 3)[0] for event in events)

    assert wanted
    for receiver, skipped in ((replayed, before[0]), (shown, before[1]), (live, 0)):
        assert told(receiver.events[skipped:]) == wanted
    assert told(replayed.events[: before[0]]) == told(shown.events[: before[1]]) == wanted
    assert told(unit.events) == [units.placed(b"dev-3/x")]
    assert stage.source.watched == [True]
    for receiver in (replayed, shown, live, unit):
        stage.hub.cancel(receiver.watcher)
    assert stage.source.watched == [True, False]


def test_snapshot_pages_without_selected_keys_are_not_sent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Except the first, which starts the watch, and the last, which ends the snapshot."""
    monkeypatch.setattr(watch_hub, "PAGE_KEYS", 2)
    stage = Stage()
    for n in range(20):
        stage.write(b"\x00" * 7 + b"%c" % n + b"other")
    stage.write(b"\x01" * 8 + b"meant")
    receiver = stage.watch(among=KeyRange.of_prefix(b"meant"), or_snapshot=True)
    stage.settle(receiver)

    assert len(receiver.events) == 1
    assert [(bool(piece.events), piece.started, piece.caught_up) for piece in receiver.batches] == [
        (False, True, False), (True, False, True),
    ]  # fmt: skip


def test_a_revision_is_never_split_over_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    """All events of a revision come together, whatever their size, in a replay and live."""
    monkeypatch.setattr(watch_hub, "BATCH_BYTES", 100)
    monkeypatch.setattr(watch_hub, "REPLAY_EVENTS", 3)
    stage = Stage()
    for i in range(6):
        stage.write(*(b"%d-%d" % (i, j) for j in range(5)))
    receiver = stage.watch(point=0)
    stage.settle(receiver)
    stage.hub.publish(stage.source.write(*(b"x%d" % j for j in range(5))) + stage.source.write(b"y"))
    batches = [[event.split(b"|")[2] for event in piece.events] for piece in receiver.batches if piece.events]

    assert batches == [[b"%d" % i] * 5 for i in range(1, 8)] + [[b"8"]]
    assert [piece.revision for piece in receiver.batches if piece.events] == list(range(1, 9))


def test_a_watcher_that_does_not_read_holds_only_a_piece_of_the_history() -> None:
    """The history is compressed, so each watcher has its own copy of what it replays."""
    stage = Stage()
    for number in range(100):
        stage.write(b"%d" % number, value=bytes(watch_hub.REPLAY_BYTES // 10))
    receiver = stage.watch(point=0)
    stage.hub.turn()

    assert len(receiver.watcher.backlog) <= 10
    stage.settle(receiver)
    assert len(receiver.events) == 100


def test_an_event_is_encoded_once_for_equal_options() -> None:
    """A thousand watchers of a key cost one encoding for each combination of options."""
    stage = Stage()
    plain = [stage.watch() for _ in range(50)]
    bare = [stage.watch(keys_only=True) for _ in range(50)]
    stage.settle(*plain, *bare)

    stage.write(b"a")

    assert stage.encoded == 2
    assert plain[7].events == [b"1|a|1|v|"]
    assert bare[7].events == [b"1|a|1||"]


def test_the_previous_value_comes_on_request() -> None:
    """with_previous adds the old value, live and in a replay."""
    stage = Stage()
    receiver = stage.watch(with_previous=True)
    stage.hub.turn()
    stage.write(b"a", value=b"old")
    stage.write(b"a", value=b"new")
    replay = stage.watch(point=1, with_previous=True)
    stage.hub.turn()

    assert receiver.events[-1] == replay.events[-1] == b"1|a|2|new|old"


def test_previous_values_are_left_out_of_a_large_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a revision with many large values would not fit a message."""
    monkeypatch.setattr(watch_hub, "PREVIOUS_BYTES_MAX", 1000)
    stage = Stage()
    keys = [b"k%d" % i for i in range(4)]
    stage.write(*keys, value=b"x" * 600)
    receiver = stage.watch(with_previous=True, point=1)
    stage.hub.turn()
    stage.write(*keys, kind=EventKind.DELETED)
    replay = stage.watch(with_previous=True, point=1)
    stage.hub.turn()

    assert [len(event) > 600 for event in receiver.events] == [True, True, False, False]
    assert replay.events == receiver.events


# ---- bounds ----------------------------------------------------------------------------------------


def test_a_replay_pauses_while_its_receiver_is_full(monkeypatch: pytest.MonkeyPatch) -> None:
    """It continues as the receiver takes batches. Nothing piles up, and nothing is lost."""
    monkeypatch.setattr(watch_hub, "BATCH_BYTES", 1000)
    monkeypatch.setattr(limits, "WATCHER_QUEUE_BYTES_MAX", 4000)
    stage = Stage()
    for i in range(200):
        stage.write(b"k%03d" % i)
    receiver = stage.watch(point=0)
    for _ in range(50):
        stage.hub.turn()
    assert receiver.watcher.pending_bytes < 4000
    assert not stage.hub._replaying

    stage.settle(receiver)

    assert len(receiver.events) == 200
    assert receiver.watcher.live


def test_a_slow_live_watcher_is_cancelled_with_its_point(monkeypatch: pytest.MonkeyPatch) -> None:
    """It gets BUSY. A watch that resumes at the point misses and repeats nothing."""
    monkeypatch.setattr(limits, "WATCHER_QUEUE_BYTES_MAX", 1000)
    stage = Stage()
    receiver = stage.watch()
    stage.hub.turn()
    for i in range(20):
        stage.write(b"k%02d" % i)
    assert receiver.cancelled is not None
    assert receiver.cancelled.reason is Reason.BUSY
    again = stage.watch(point=receiver.batches[-1].revision)
    stage.settle(again)

    assert receiver.events + again.events == [b"1|k%02d|%d|v|" % (i, i + 1) for i in range(20)]
    assert stage.source.watched == [True, False, True]


def test_the_nodes_watchers_are_bounded() -> None:
    """One more is refused BUSY until another ends. All hubs share the count."""
    budget = WatchBudget(2)
    first, second = Stage(budget), Stage(budget)
    receiver = first.watch()
    second.watch()
    with pytest.raises(HoldfastError) as refused:
        second.watch()
    assert refused.value.reason is Reason.BUSY
    first.hub.cancel(receiver.watcher)
    first.hub.cancel(receiver.watcher)

    second.watch()

    assert budget.count == 2


def test_a_turn_delivers_a_bounded_number_of_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    """It requests another turn for the rest."""
    monkeypatch.setattr(watch_hub, "BATCHES_A_TURN", 3)
    stage = Stage()
    stage.write(b"a")
    receivers = [stage.watch(point=0) for _ in range(5)]
    stage.hub.turn()
    assert sum(bool(receiver.batches) for receiver in receivers) == 3
    before = stage.source.turns_requested

    stage.hub.turn()

    assert before > 0
    assert all(receiver.events for receiver in receivers)


def test_a_receiver_that_fails_harms_no_other(caplog: pytest.LogCaptureFixture) -> None:
    """An exception in one receiver ends its watch. The others get their events."""
    stage = Stage()

    def broken(_: WatchBatch) -> None:
        raise RuntimeError("a receiver's defect")

    stage.hub.subscribe(ALL, broken, point=None)
    receiver = stage.watch()
    stage.hub.turn()
    stage.write(b"a")

    assert receiver.events == [b"1|a|1|v|"]
    assert len(stage.hub) == 1
    assert "a receiver's defect" in caplog.text


# ---- compaction and snapshots ---------------------------------------------------------------------------


def test_a_point_that_is_no_longer_kept_is_compacted() -> None:
    """The watch is refused COMPACTED with the revision at which one can start."""
    stage = Stage()
    stage.write(b"a")
    stage.write(b"a")
    stage.source.compact()
    receiver = stage.watch(point=1)
    stage.hub.turn()

    assert receiver.cancelled is not None
    assert receiver.cancelled.reason is Reason.COMPACTED
    assert receiver.cancelled.oldest_revision == 2


def test_or_snapshot_sends_the_present_keys_and_then_changes() -> None:
    """For a compacted point or none. SNAPSHOT events come first, and caught_up ends them."""
    stage = Stage()
    stage.write(b"a")
    stage.write(b"b")
    stage.source.compact()
    receivers = [stage.watch(point=1, or_snapshot=True), stage.watch(or_snapshot=True)]
    stage.settle(*receivers)
    stage.write(b"c")

    for receiver in receivers:
        assert receiver.events == [b"5|a|1|v|", b"5|b|2|v|", b"1|c|3|v|"]
        assert [(p.revision, p.started, p.caught_up) for p in receiver.batches] == [
            (2, True, True),
            (3, False, False),
        ]


@pytest.mark.parametrize("point", [None, 0])
@pytest.mark.parametrize("outcome", [None, HoldfastError(Reason.NO_QUORUM, "no majority")])
def test_a_snapshot_waits_until_the_replica_is_up_to_date(
    point: int | None, outcome: HoldfastError | None
) -> None:
    """It has the writes that were acknowledged before. Without a majority it has what the replica has."""
    stage = Stage()
    stage.write(b"a", value=b"old")
    stage.source.compact()
    stage.source.may_lag = True
    receiver = stage.watch(point=point, or_snapshot=True)
    stage.hub.turn()
    stage.write(b"a", value=b"new")
    assert receiver.batches == []

    stage.source.proofs[0](outcome)
    stage.settle(receiver)

    assert receiver.events == [b"5|a|2|new|"]


def test_an_empty_snapshot_ends_with_caught_up() -> None:
    stage = Stage()
    receiver = stage.watch(or_snapshot=True)
    stage.hub.turn()

    assert [(piece.revision, piece.started, piece.caught_up) for piece in receiver.batches] == [
        (0, True, True)
    ]


def test_a_snapshot_under_way_has_no_resume_point(monkeypatch: pytest.MonkeyPatch) -> None:
    """A watch that ends in the middle of a snapshot cannot resume."""
    monkeypatch.setattr(watch_hub, "PAGE_KEYS", 2)
    stage = Stage()
    for i in range(5):
        stage.write(b"k%d" % i)
    receiver = stage.watch(or_snapshot=True)
    stage.hub.turn()
    stage.write(b"z")
    stage.hub.seal(HoldfastError(Reason.STOPPED, "over"))

    assert [piece.revision for piece in receiver.batches] == [None, None]
    assert receiver.cancelled is not None


def test_a_point_of_an_earlier_group_needs_a_snapshot() -> None:
    """Unless that group is an ancestor, its revisions have no meaning here."""
    stage = Stage()
    stage.write(b"a")
    with pytest.raises(HoldfastError) as refused:
        stage.hub.subscribe(ALL, Receiver(), point=(GROUP - 1, 1))
    receiver = Receiver()
    receiver.watcher = stage.hub.subscribe(ALL, receiver, point=(GROUP - 1, 1), or_snapshot=True)
    stage.settle(receiver)

    assert refused.value.reason is Reason.COMPACTED
    assert receiver.events == [b"5|a|1|v|"]


def test_a_point_of_a_later_group_is_wrong_shard() -> None:
    """This shard never serves a session that has seen a later group."""
    stage, receiver = Stage(), Receiver()
    stage.source.may_lag = True
    stage.hub.subscribe(ALL, receiver, point=(GROUP + 1, 1))
    stage.hub.turn()
    assert receiver.batches == []

    [proof] = stage.source.proofs
    proof(HoldfastError(Reason.WRONG_SHARD, "the shard has ended"))

    [end] = receiver.batches
    assert end.cancelled is not None
    assert end.cancelled.reason is Reason.WRONG_SHARD
    assert (end.group, end.revision) == (GROUP + 1, 1)


def test_a_point_ahead_of_this_replica_waits_for_it() -> None:
    """A replica that lags delivers nothing that the client has already seen elsewhere."""
    stage = Stage()
    stage.write(b"a")
    stage.source.may_lag = True
    receiver = stage.watch(point=3)
    stage.hub.turn()
    for key in (b"b", b"c", b"d"):
        stage.write(key)
    assert receiver.batches == []

    stage.source.proofs[0](None)
    stage.settle(receiver)
    stage.write(b"e")

    assert receiver.events == [b"1|d|4|v|", b"1|e|5|v|"]


@pytest.mark.parametrize("point", [(GROUP, 9), (GROUP + 1, 1), (GROUP - 1, 9), (GROUP - 2, 9)])
def test_a_point_ahead_of_the_whole_group_is_compacted(point: tuple[int, int]) -> None:
    """The cluster was created again. No event may be skipped, so the client must start over."""
    stage, told, anew = Stage(), Receiver(), Receiver()
    stage.source.ancestor, stage.source.may_lag = GROUP - 1, True
    stage.source.ended = RemainingEvents(GROUP - 2, [], 5, (GROUP, 0))
    stage.write(b"a")
    reasons = []
    try:
        stage.hub.subscribe(ALL, told, point=point)
    except HoldfastError as refused:  # a line that has ended is known to its end
        reasons.append(refused.reason)
    anew.watcher = stage.hub.subscribe(ALL, anew, point=point, or_snapshot=True)
    for proof in stage.source.proofs:
        proof(None)
    stage.settle(anew)

    assert reasons or [told.cancelled and told.cancelled.reason] == [Reason.COMPACTED]
    assert anew.events == [b"5|a|1|v|"]
    assert [piece.group for piece in anew.batches] == [GROUP]


def test_a_watch_that_ended_before_its_proof_stays_ended() -> None:
    """The proof may arrive later."""
    stage = Stage()
    stage.source.may_lag = True
    receiver = stage.watch(point=3)
    stage.hub.cancel(receiver.watcher)

    stage.source.proofs[0](None)
    stage.hub.turn()

    assert receiver.batches == []


# ---- idling, replacing, ending ---------------------------------------------------------------------------


def test_an_idle_watcher_receives_progress_marks() -> None:
    """Every few seconds, if the revision has changed and the receiver has taken everything."""
    stage = Stage()
    receiver = stage.watch(KeyRange.of_prefix(b"a"), now=10.0)
    stage.hub.turn()
    receiver.drain()
    stage.write(b"other")
    stage.hub.tick(10.0 + MARK_EVERY - 0.1)
    assert len(receiver.batches) == 1

    stage.hub.tick(10.0 + MARK_EVERY)
    receiver.drain()
    stage.hub.tick(10.0 + 2 * MARK_EVERY)

    assert [(piece.events, piece.revision) for piece in receiver.batches[1:]] == [([], 1)]


def test_marks_are_spread_over_ticks(monkeypatch: pytest.MonkeyPatch) -> None:
    """A tick sends a bounded number of marks, and the next one continues."""
    monkeypatch.setattr(watch_hub, "MARKS_A_TICK", 2)
    stage = Stage()
    receivers = [stage.watch(KeyRange.of_prefix(b"a")) for _ in range(3)]
    stage.settle(*receivers)
    stage.write(b"other")
    stage.hub.tick(MARK_EVERY)
    told = [len(receiver.batches) for receiver in receivers]
    stage.hub.tick(MARK_EVERY)

    assert told == [2, 2, 1]
    assert [len(receiver.batches) for receiver in receivers] == [2, 2, 2]


def test_a_replaced_state_sends_live_watchers_to_its_history() -> None:
    """After an install a watcher continues at its point or gets COMPACTED. There is never a gap."""
    stage = Stage()
    receiver = stage.watch()
    stage.hub.turn()
    stage.source.write(b"a")
    stage.hub.reinstalled()
    stage.settle(receiver)
    assert receiver.events == [b"1|a|1|v|"]
    stage.source.write(b"b")
    stage.source.compact()

    stage.hub.reinstalled()
    stage.hub.turn()

    assert receiver.cancelled is not None
    assert receiver.cancelled.reason is Reason.COMPACTED
    assert receiver.batches[-1].revision == 1


def test_a_cancelled_watcher_receives_nothing() -> None:
    """Not even from a replay. After the last one the state stops collecting events."""
    stage = Stage()
    stage.write(b"a")
    live, replaying = stage.watch(), stage.watch(point=0)
    stage.settle(live)
    stage.hub.cancel(live.watcher)
    stage.hub.cancel(replaying.watcher)
    heard = len(live.batches), len(replaying.batches)
    stage.write(b"b")
    stage.hub.turn()
    stage.hub.tick(100.0)
    live.watcher.taken(64)

    assert (len(live.batches), len(replaying.batches)) == heard
    assert stage.source.watched[-1] is False
    assert len(stage.hub) == 0


# ---- reshape -------------------------------------------------------------------------------------


def ended(*keys: bytes, group: int = GROUP - 2) -> RemainingEvents:
    """A line with revisions from 1 on, which ended in a merge. The new line started at 10."""
    events = [
        Event(int(EventKind.PUT), key, revision, pack_record(0, revision, 0, b"v"), None)
        for revision, key in enumerate(keys, 1)
    ]
    return RemainingEvents(group, events, len(keys), (GROUP, 10))


def test_a_point_of_the_group_before_a_split_keeps_its_revision() -> None:
    """Source and target count the same revisions. Slices have the target's group."""
    stage = Stage()
    stage.source.ancestor = GROUP - 1
    stage.write(b"a")
    stage.write(b"b")
    receiver = Receiver()
    receiver.watcher = stage.hub.subscribe(ALL, receiver, point=(GROUP - 1, 1))
    stage.settle(receiver)
    stage.write(b"c")

    assert receiver.events == [b"1|b|2|v|", b"1|c|3|v|"]
    assert {piece.group for piece in receiver.batches} == {GROUP}


@pytest.mark.parametrize("pieces", [1, 100])
def test_a_line_that_ended_is_replayed_before_the_own_one(
    monkeypatch: pytest.MonkeyPatch, pieces: int
) -> None:
    """In whole revisions, without duplicates. Until its end batches have that line's group and revisions."""
    monkeypatch.setattr(watch_hub, "BATCH_BYTES", pieces)
    monkeypatch.setattr(watch_hub, "REPLAY_EVENTS", pieces)
    stage = Stage()
    stage.source.revision = stage.source.oldest_revision = 10
    stage.source.ended = ended(b"a", b"x", b"b", b"c")
    stage.write(b"d")
    receiver = Receiver()
    receiver.watcher = stage.hub.subscribe(KeyRange(b"", b"m"), receiver, point=(GROUP - 2, 1))
    stage.settle(receiver)
    stage.write(b"e")

    assert receiver.events == [b"1|b|3|v|", b"1|c|4|v|", b"1|d|11|v|", b"1|e|12|v|"]
    points = [(piece.group, piece.revision) for piece in receiver.batches if piece.events]
    assert points[-2:] == [(GROUP, 11), (GROUP, 12)]
    assert points[:-2] == ([(GROUP - 2, 3), (GROUP - 2, 4)] if pieces == 1 else [(GROUP - 2, 4)])


def test_a_revision_of_merged_shards_that_no_client_would_accept_ends_the_watch() -> None:
    """Four parts of a split have each written the largest value under the same revision."""
    stage = Stage()
    stage.source.revision = stage.source.oldest_revision = 10
    record = pack_record(0, 1, 0, bytes(limits.VALUE_BYTES_MAX))
    events = [Event(int(EventKind.PUT), key, 1, record, None) for key in (b"a", b"b", b"c", b"d")]
    stage.source.ended = RemainingEvents(GROUP - 5, events, 10, (GROUP, 10))
    receiver = Receiver()
    receiver.watcher = stage.hub.subscribe(ALL, receiver, point=(GROUP - 5, 0))
    stage.settle(receiver)

    assert receiver.cancelled is not None
    assert (receiver.cancelled.reason, receiver.events) == (Reason.COMPACTED, [])


def test_every_point_of_a_replay_across_a_merge_can_be_resumed(monkeypatch: pytest.MonkeyPatch) -> None:
    """A client that stops after any batch and resumes at its point sees each event once."""
    monkeypatch.setattr(watch_hub, "BATCH_BYTES", 1)
    stage = Stage()
    stage.source.revision = stage.source.oldest_revision = 10
    stage.source.ended = ended(b"a", b"b")
    stage.write(b"c")
    point, seen = (GROUP - 2, 0), []
    for _ in range(5):
        receiver = Receiver()
        receiver.watcher = stage.hub.subscribe(ALL, receiver, point=point)
        while not receiver.batches:
            stage.hub.turn()
        stage.hub.cancel(receiver.watcher)
        seen += receiver.batches[0].events
        assert receiver.batches[0].revision is not None
        point = (receiver.batches[0].group, receiver.batches[0].revision)

    assert seen == [b"1|a|1|v|", b"1|b|2|v|", b"1|c|11|v|"]
    assert point == (GROUP, 11)


def test_a_watch_at_the_end_of_a_merged_line_goes_live() -> None:
    """There is nothing to replay. The first batch has the start of the new line."""
    stage = Stage()
    stage.source.revision = stage.source.oldest_revision = 10
    stage.source.ended = ended(b"a")
    receiver = Receiver()
    receiver.watcher = stage.hub.subscribe(ALL, receiver, point=(GROUP - 2, 1))
    stage.settle(receiver)

    assert receiver.watcher.live
    assert [(piece.group, piece.revision, piece.started) for piece in receiver.batches] == [(GROUP, 10, True)]


def test_a_merged_line_that_is_trimmed_under_a_replay_is_compacted(monkeypatch: pytest.MonkeyPatch) -> None:
    """The watch ends with its point, and never skips events."""
    monkeypatch.setattr(watch_hub, "REPLAY_EVENTS", 1)
    stage = Stage()
    stage.source.revision = stage.source.oldest_revision = 10
    stage.source.ended = ended(b"a", b"b")
    receiver = Receiver()
    receiver.watcher = stage.hub.subscribe(ALL, receiver, point=(GROUP - 2, 0))
    stage.hub.turn()
    stage.source.oldest_revision = 11
    stage.hub.turn()

    assert receiver.cancelled is not None
    assert receiver.cancelled.reason is Reason.COMPACTED
    assert (receiver.batches[-1].group, receiver.batches[-1].revision) == (GROUP - 2, 1)


def test_a_seal_ends_all_watches_after_everything_published() -> None:
    """Each gets a point after which nothing is missed, even if its keys did not change for long."""
    stage = Stage()
    watching, quiet = stage.watch(), stage.watch(KeyRange.of_prefix(b"q"))
    stage.settle(watching, quiet)
    stage.write(b"a")
    replaying = stage.watch(point=0)
    why = HoldfastError(Reason.WRONG_SHARD, "moved")

    stage.hub.seal(why)

    assert watching.events == [b"1|a|1|v|"]
    for receiver, revision in ((watching, 1), (quiet, 1), (replaying, 0)):
        assert receiver.cancelled is why
        assert (receiver.batches[-1].group, receiver.batches[-1].revision) == (GROUP, revision)
    with pytest.raises(HoldfastError) as refused:
        stage.watch()
    assert refused.value is why
    stage.hub.unseal()
    again = stage.watch(point=0)
    stage.settle(again)
    assert again.events == [b"1|a|1|v|"]


# ---- random runs ------------------------------------------------------------------------------------------

KEYS = st.sampled_from([b"a", b"ab", b"b", b"ba", b"c", b"ca", b"d"])
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("write"), st.lists(KEYS, min_size=1, max_size=3, unique=True)),
        st.tuples(st.just("delete"), st.lists(KEYS, min_size=1, max_size=2, unique=True)),
        st.tuples(st.just("turn"), st.just([])),
        st.tuples(st.just("drain"), st.just([])),
        st.tuples(st.just("install"), st.just([])),
    ),
    max_size=40,
)


@pytest.mark.slow
@settings(max_examples=200)
@given(STEPS, STEPS, st.booleans(), st.sampled_from([ALL, KeyRange(b"ab", b"c"), KeyRange.of_prefix(b"c")]))
def test_delivered_events_lead_to_the_state(
    before: list[tuple[str, list[bytes]]],
    after: list[tuple[str, list[bytes]]],
    snapshot: bool,
    keys: KeyRange,
) -> None:
    """Applying a watch's events to its start gives the present state, whatever happens in between.

    Revisions increase, none comes twice, and caught_up comes once, with a batch whose state is exact.
    """
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(watch_hub, "PAGE_KEYS", 2)
        patched.setattr(watch_hub, "BATCH_BYTES", 70)
        patched.setattr(watch_hub, "REPLAY_EVENTS", 2)
        stage = Stage()
        states: dict[int, dict[bytes, bytes]] = {0: {}}

        def run(steps: list[tuple[str, list[bytes]]], receiver: Receiver | None) -> None:
            for act, named in steps:
                if act in ("write", "delete"):
                    present = [key for key in named if act == "write" or key in stage.source.records]
                    if present:
                        kind = EventKind.PUT if act == "write" else EventKind.DELETED
                        stage.write(*present, value=b"%d" % stage.source.revision, kind=kind)
                        states[stage.source.revision] = dict(stage.source.records)
                elif act == "turn":
                    stage.hub.turn()
                elif act == "install":
                    stage.hub.reinstalled()
                elif receiver is not None:
                    receiver.drain()

        run(before, None)
        began = stage.source.revision
        receiver = stage.watch(keys, point=None if snapshot else began, or_snapshot=snapshot)
        run(after, receiver)
        stage.settle(receiver)

    held = {} if snapshot else {k: HEADER.unpack_from(r)[1] for k, r in states[began].items() if k in keys}
    last = 0
    for piece in receiver.batches:
        for event in piece.events:
            kind, key, revision, *_ = event.split(b"|")
            if kind != b"5":
                assert int(revision) >= last, "revisions grow"
                last = int(revision)
            assert held.get(key) != int(revision), "nothing comes twice"
            if kind == b"2":
                del held[key]
            else:
                held[key] = int(revision)
        if piece.revision is not None:
            truth = states[piece.revision].items()
            assert held == {k: HEADER.unpack_from(r)[1] for k, r in truth if k in keys}
    assert sum(piece.caught_up for piece in receiver.batches) == snapshot
    assert sum(piece.started for piece in receiver.batches) == 1
    final = stage.source.records.items()
    assert held == {k: HEADER.unpack_from(r)[1] for k, r in final if k in keys}
