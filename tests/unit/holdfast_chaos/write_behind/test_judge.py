"""Each rule of a write-behind run can fail, and what is allowed passes."""

from __future__ import annotations

import pytest
from holdfast_chaos.history.key_writes import Write
from holdfast_chaos.verdict import Verdict
from holdfast_chaos.write_behind.judge import NEEDED, Commit, Departure, Observed, Read, Wait, judge

pytestmark = pytest.mark.extended

WRITES = [Write("1", 10, 11), Write("2", 20, 21), Write(None, 30, 31), Write("4", 40, 41)]


def observed(*commits, writes=WRITES, **more):
    """One key, whose row ends as its last commit."""
    seen = Observed(commits={"k": [Commit(*commit) for commit in commits]}, **more)
    seen.writes["k"] = writes
    seen.rows = {"k": commits[-1][0]} if commits and commits[-1][0] else {}
    return seen


def broken(seen):
    return [finding.rule for finding in judge(seen).findings if finding.rule != "too little"]


@pytest.mark.parametrize(
    ("commits", "rules"),
    [
        ([("1", 12), ("2", 22), (None, 32), ("4", 42)], []),
        ([("4", 42)], []),
        ([("2", 22), ("2", 25), ("4", 42)], []),
        ([], ["lost"]),
        ([("2", 22)], ["lost"]),
        ([("2", 22), ("1", 23), ("4", 42)], ["older"]),
        ([("2", 22), (None, 32), ("2", 33), ("4", 42)], ["older"]),
        ([("1", 12), (None, 15), ("4", 42)], ["deleted"]),
        ([("4", 42), (None, 43), ("4", 44)], ["deleted"]),
        ([("mark", 12), ("4", 42)], ["invented"]),
    ],
)
def test_a_row_goes_through_its_writes_in_their_order(commits, rules):
    """It may skip writes or repeat one. A fault counts even if a later write repairs it."""
    assert broken(observed(*commits)) == rules


def test_a_removed_key_has_no_row():
    """A lost removal is a lost write."""
    assert broken(observed(("2", 22), writes=WRITES[:3])) == ["lost"]
    assert broken(observed(writes=WRITES[:3])) == []


@pytest.mark.parametrize(("row", "rules"), [("2", []), ("9", []), ("1", ["lost"])])
def test_a_write_of_unknown_outcome_may_be_stored_or_not(row, rules):
    """But it does not excuse the loss of the write before it."""
    assert broken(observed((row, 50), writes=[*WRITES[:2], Write("9", 30)])) == rules


@pytest.mark.parametrize(
    ("position", "ended_ms", "rules"),
    [(0, 13, ["early"]), (0, 25, []), (1, 25, []), (2, 33, ["early"]), (2, 36, []), (3, 41, ["early"])],
)
def test_a_wait_ends_only_after_its_write_or_a_later_one_is_committed(position, ended_ms, rules):
    """For puts and for removals."""
    seen = observed(("2", 24), (None, 35), ("4", 45), waits=[Wait("k", position, ended_ms)])

    assert broken(seen) == rules


def test_cached_returns_the_last_write():
    """An older row is stale, and so is a miss."""
    reads = [Read("k", 1, "2"), Read("k", 1, "1"), Read("k", 1, None), Read("k", 2, None)]

    assert broken(observed(("4", 42), reads=reads)) == ["stale", "stale"]


def test_only_keys_that_left_before_their_commit_count_as_such():
    """They are the ones whose values only the queue had."""
    departures = [Departure("k", "evicted", 15), Departure("k", "expired", 25)]
    figures = judge(observed(("1", 20), writes=WRITES[:1], departures=departures)).figures

    assert (figures["evicted_before_stored"], figures.get("expired_before_stored")) == (1, None)


@pytest.mark.parametrize("lacking", [None, *NEEDED])
def test_a_run_in_which_something_never_happened_is_void(lacking):
    """Too little is not a pass."""
    seen = observed(("4", 42))
    seen.counts.update(name for name in NEEDED if name != lacking)

    assert judge(seen).verdict is (Verdict.VOID if lacking else Verdict.VALID)
