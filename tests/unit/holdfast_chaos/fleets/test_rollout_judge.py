"""Each rule of a run of rollouts can fail, and what is allowed passes."""

from __future__ import annotations

import pytest
from holdfast_chaos.fleets.rollout_judge import BAD, GOOD, Kill, Observed, Seen, judge
from holdfast_chaos.verdict import Verdict

pytestmark = pytest.mark.extended


def valid():
    """The canary of the bad rollout is 3 of 300."""
    desired = {f"d{number}": [number] for number in range(4, 301)}
    desired |= {"own": [1, BAD, 1], "none": [None, BAD, None], "hand": [3, BAD, BAD]}
    bad = Seen(desired, {"other": [5]}, {}, {"hand": BAD}, {"own": 1, "none": None}, ["aborted", "undone"])
    good = Seen({"a": [1, GOOD, 1], "b": [None, GOOD, None]}, states=["done", "undone"], stored=2, offline=1)
    good.counts = {"succeeded": 1, "pending": 1, "failed": 0}
    good.kills, good.written_ms = [Kill("worker", 10), Kill("node", 20)], 30
    good.after_undo, good.kept, good.undo_exit = {"a": GOOD, "b": None}, {"a"}, 1
    return Observed(bad, good)


def test_a_run_without_a_flaw_is_valid():
    """The other tests change one thing of it."""
    assert judge(valid()).verdict is Verdict.VALID


@pytest.mark.parametrize(
    ("rollout", "part", "name", "value", "rule"),
    [
        ("bad", "desired", "d9", [9, BAD, 9], "canary"),
        ("bad", "desired", "d9", [9, 1], "undo"),
        ("bad", "desired", "hand", [3, BAD, BAD, 3], "hand"),
        ("bad", "states", 0, "done", "abort"),
        ("bad", "states", 1, "undoing", "abort"),
        ("bad", "others", "other", [5, 5], "stray"),
        ("bad", "damaged", "own", {}, "stray"),
        ("bad", "applied", "own", BAD, "device"),
        ("good", "desired", "a", [1, GOOD, GOOD], "twice"),
        ("good", "desired", "a", [1], "missed"),
        ("good", "desired", "a", [1, GOOD], "undo"),
        ("good", "desired", "a", [1, GOOD, 1, 1], "undo"),
        ("good", "after_undo", "a", 1, "kept"),
        ("good", "after_undo", "b", GOOD, "kept"),
        ("good", "applied", "a", 1, "device"),
        ("good", "states", 1, "undoing", "status"),
        ("good", "counts", "succeeded", 3, "status"),
        ("good", "counts", "unchanged", 1, "status"),
        ("good", "states", 0, "aborted", "status"),
    ],
)
def test_each_rule_can_fail(rollout, part, name, value, rule):
    """Alone, so that none hides behind another."""
    seen = valid()
    getattr(getattr(seen, rollout), part)[name] = value
    result = judge(seen)

    assert (result.verdict, [finding.rule for finding in result.findings]) == (Verdict.INVALID, [rule])


def test_a_device_that_is_offline_must_not_count_as_a_success():
    """It has not fetched the value."""
    seen = valid()
    seen.good.counts = {"succeeded": 2}

    assert [finding.rule for finding in judge(seen).findings] == ["status"]


def test_an_undo_that_leaves_devices_behind_must_fail():
    """A script sees only the exit code."""
    seen = valid()
    seen.good.undo_exit = 0

    assert [finding.rule for finding in judge(seen).findings] == ["kept"]


def test_a_write_that_the_watch_saw_must_last():
    """A node may lose it in a kill."""
    seen = valid()
    seen.good.stored = 1

    assert [finding.rule for finding in judge(seen).findings] == ["stored"]


def test_a_run_that_proves_nothing_does_not_pass():
    """A failed step, a gap in the watch, or a kill after the last write."""
    failed, gapped, calm = valid(), valid(), valid()
    failed.failures.append("a worker ended")
    gapped.good.gaps = 1
    calm.good.written_ms = 15

    assert [judge(seen).verdict for seen in (failed, gapped, calm)] == ["invalid", "unknown", "void"]
