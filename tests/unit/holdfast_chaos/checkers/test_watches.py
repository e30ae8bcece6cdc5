"""The checker of watches: a hand-made violation of each guarantee, and valid watches beside them."""

from __future__ import annotations

import pytest
from holdfast_chaos.checkers import watches
from holdfast_chaos.checkers.watches import CaughtUp, Change, Cut, Item, Point, Resumed, Watched
from holdfast_chaos.verdict import Verdict

from tests.unit.holdfast_chaos.records import rules

pytestmark = pytest.mark.extended


def put(revision: int, key: str, value: str = "") -> Change:
    return Change(revision, key, "PUT", value or f"v{revision}")


# Revision 3 changes two keys in one step; key c is in another shard.
A1, B2, A3, B3, A4 = put(1, "a"), put(2, "b"), put(3, "a"), put(3, "b"), Change(4, "a", "DELETED")
C1, C9 = put(1, "c", "w1"), put(9, "c", "w9")
LOG = (A1, B2, A3, B3, A4, C1, C9)
FROM_START = (Point(0, "a", "c"), Point(0, "c"))


def first(revision: int) -> Point:
    """A progress mark of the shard with a and b."""
    return Point(revision, "a", "c")


def violations(
    *items: Item, points: tuple[Point, ...] = FROM_START, start: str = "", end: str = ""
) -> list[str]:
    return rules(watches.check([Watched("w", start, end, points, items)], LOG))


def test_a_valid_watch_has_no_findings():
    """Every change once and in order. Shards have no order among each other."""
    assert violations(A1, B2, C1, A3, B3, first(3), A4, C9, Point(9, "c"), first(4)) == []
    assert violations(C1, C9, A1, B2, A3, B3, A4) == []


def test_a_watch_may_stop_anywhere():
    """Changes that it did not reach are not missing."""
    assert violations(A1, B2) == []
    assert violations(A1, B2, A3) == []  # in the middle of a revision


def test_an_event_is_a_change_that_happened():
    """Of a watched key, with the right kind and value."""
    assert violations(A1, put(2, "b", "other")) == ["true"]
    assert violations(A1, A4._replace(revision=2)) == ["true"]
    assert violations(A1._replace(kind="DELETED")) == ["true"]
    assert violations(C1, start="a", end="c", points=(Point(0, "c"),)) == ["true"]


def test_revisions_of_a_shard_do_not_decrease():
    assert violations(B2, A1) == ["ordered"]


def test_changes_of_a_key_keep_their_order():
    """Also if the key is alone in its shard."""
    assert violations(C9, C1) == ["ordered"]


def test_no_change_arrives_twice():
    """Not after a reconnect either."""
    assert violations(A1, A1) == ["unique"]
    assert violations(A1, Cut.LOST, A1, B2) == ["unique"]


def test_a_missing_change_is_a_gap():
    """Between two changes that were shown, or before a later one of the same shard."""
    assert violations(A1, A3, B3, A4) == ["gap"]
    assert violations(B2) == ["gap"]  # the watch began before revision 1
    assert violations(C9) == ["gap"]


def test_a_gap_at_an_interruption_has_its_own_rule():
    """It was lost when the watch resumed."""
    assert violations(A1, Cut.LOST, A3, B3, A4) == ["resumable"]
    assert violations(A1, Resumed((first(1),)), A3, B3, A4) == ["resumable"]


def test_a_watch_begins_at_its_points():
    """Without points, after the first revision that it showed."""
    assert violations(A3, B3, points=(first(2),)) == []
    assert violations(B3, A4, points=()) == []
    assert violations(B2, A4, points=()) == ["gap", "gap"]
    assert violations(first(2), A4, points=()) == ["gap", "gap"]


def test_a_progress_mark_is_never_ahead():
    """Everything that it covers was shown before."""
    assert violations(A1, first(2), B2) == ["ahead"]
    assert violations(first(0), A1, first(1)) == []


def test_a_revision_arrives_completely():
    """All its changes come before the next revision of the shard, and before a mark that covers it."""
    assert violations(A1, B2, A3, A4) == ["atomic"]
    assert violations(A1, B2, A3, A4, B3)[0] == "atomic"
    assert violations(A1, B2, A3, first(3), B3) == ["atomic"]
    assert violations(A1, B2, B3, C1, A3, A4) == []  # changes of another shard may come between


def test_only_watched_keys_count():
    """Changes of other keys are not missing."""
    assert violations(A1, A3, A4, first(4), start="a", end="b") == []


def test_a_resumed_watch_repeats_an_unfinished_revision():
    """Points cover whole revisions, so changes after them arrive again, and must do so."""
    resumed = Resumed((first(2),))

    assert violations(A1, B2, A3, resumed, A3, B3, A4) == []
    assert violations(A1, B2, A3, resumed, B3, A4) == ["atomic"]
    assert violations(A1, B2, resumed, B2) == ["unique"]


def test_a_snapshot_shows_the_range_at_its_point():
    """Exactly the existing keys with their values and revisions. Later changes follow."""
    snapshot = [c._replace(kind="SNAPSHOT") for c in (A3, B3)]
    caught_up = CaughtUp(first(3))

    assert violations(*snapshot, caught_up, A4, points=()) == []
    assert violations(snapshot[0], caught_up, A4, points=()) == ["snapshot"]
    assert violations(snapshot[0], A1._replace(kind="SNAPSHOT", key="b"), caught_up, points=()) == [
        "snapshot"
    ]
    assert violations(*snapshot, CaughtUp(first(4)), points=()) == ["snapshot"]  # a was deleted by then
    assert violations(A1, *snapshot, caught_up, A4) == []  # the snapshot replaces compacted changes


def test_a_touch_does_not_change_a_snapshot():
    """The key keeps its value and its revision."""
    log = (A1, Change(2, "a", "TOUCHED"))
    items = (A1._replace(kind="SNAPSHOT"), CaughtUp(Point(2)))

    assert rules(watches.check([Watched("w", "", "", (), items)], log)) == []


def test_revisions_continue_through_splits_and_merges():
    """No point divides a span, so progress in a part stays valid when the part is merged."""
    log = (put(1, "a"), put(2, "b"), put(2, "a"), put(3, "b"), put(3, "a"))
    split = Resumed((Point(2, "a", "b"), Point(1, "b", "c")))

    def judged(*items: Item) -> list[str]:
        watched = Watched("w", "a", "c", (Point(0, "a", "c"),), items)
        return rules(watches.check([watched], log))

    a1, b2, a2, b3, a3 = log
    assert judged(a1, a2, split, b2, first(2), a3, b3, first(3)) == []
    assert judged(a1, a2, split, b3, a3) == ["resumable"]
    assert judged(a1, a2, split, first(2)) == ["ahead"]
    assert judged(a1, a2, split, b2, b3, a3, first(3)) == []  # two spans, each in order


def test_a_progress_mark_covers_only_its_keys():
    """Changes in other shards may come later."""
    assert violations(A1, B2, first(2), C1) == []
    assert violations(A1, B2, Point(2), C1) == ["ahead"]


def test_a_run_without_events_is_void():
    assert watches.check([Watched("w", "", "", FROM_START, (Point(0),))], LOG).verdict is Verdict.VOID
