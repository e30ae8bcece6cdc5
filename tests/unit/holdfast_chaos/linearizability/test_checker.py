"""The linearizability checker: hand-made violations of every class, and valid records beside them."""

from __future__ import annotations

import pytest
from holdfast_chaos.linearizability import checker
from holdfast_chaos.linearizability.checker import REGISTER, UNIT, Part, shrink
from holdfast_chaos.verdict import CheckResult, Verdict

from tests.unit.holdfast_chaos.records import NS, Script

pytestmark = pytest.mark.extended

VALID, INVALID, UNKNOWN = Verdict.VALID, Verdict.INVALID, Verdict.UNKNOWN


def check_part(script: Script, **more: object) -> CheckResult:
    return checker.check(script.operations, **more)


def verdict(script: Script) -> Verdict:
    return check_part(script).verdict


def test_a_later_read_sees_an_acknowledged_write():
    good = Script().put("a", at=(0, 1), revision=1).get("a", at=(2, 3), revision=1)
    lost = Script().put("a", at=(0, 1), revision=1).get(None, at=(2, 3))

    assert verdict(good) is VALID
    assert verdict(lost) is INVALID


@pytest.mark.parametrize("revisions", [(1, 2), (None, None)])
def test_a_stale_read_is_a_violation(revisions):
    """It begins after the second write was acknowledged, but sees the first. Also found without revisions."""
    first, second = revisions
    stale = Script().put("a", at=(0, 1), revision=first).put("b", at=(2, 3), revision=second)
    stale.get("a", at=(4, 5), revision=first)

    assert verdict(stale) is INVALID


def test_a_later_read_does_not_see_an_older_state():
    """Two reads one after the other, during one write."""
    back = Script().put("a", at=(0, 1), revision=1).put("b", at=(2, 20), revision=2)
    back.get("b", at=(3, 4), revision=2).get("a", at=(5, 6), revision=1)
    forth = Script().put("a", at=(0, 1), revision=1).put("b", at=(2, 20), revision=2)
    forth.get("a", at=(3, 4), revision=1).get("b", at=(5, 6), revision=2)

    assert verdict(back) is INVALID
    assert verdict(forth) is VALID


def test_intervals_are_closed():
    """A read that begins in the nanosecond in which a write ends is concurrent with it."""
    meets = Script().put("a", at=(0, 5), revision=1).get(None, at=(5, 6))

    assert verdict(meets) is VALID


def test_one_of_two_conditional_writes_succeeds():
    """Two compare-and-set operations on the same revision must not both succeed."""
    both = Script().put("a", at=(0, 1), revision=1)
    both.put("b", at=(2, 10), expect=1, revision=2).put("c", at=(2, 10), expect=1, revision=3)
    one = Script().put("a", at=(0, 1), revision=1)
    one.put("b", at=(2, 10), expect=1, revision=2)
    one.refused("put", "c", at=(2, 10), expect=1, error="CONDITION_FAILED", revision=2)

    assert verdict(both) is INVALID
    assert verdict(one) is VALID


def test_a_failed_condition_shows_the_revision_of_the_key():
    """The key must have had this revision, and the condition must not accept it."""
    stale = Script().put("a", at=(0, 1), revision=1).put("b", at=(2, 3), revision=2)
    stale.refused("put", "c", at=(4, 5), expect=7, error="CONDITION_FAILED", revision=1)
    wrong = Script().put("a", at=(0, 1), revision=1)
    wrong.refused("put", "c", at=(4, 5), expect=1, error="CONDITION_FAILED", revision=1)
    absent = Script().put("a", at=(0, 1), revision=1)
    absent.refused("put", "c", at=(4, 5), expect="present", error="CONDITION_FAILED", revision=0)

    assert [verdict(script) for script in (stale, wrong, absent)] == [INVALID] * 3


def test_a_write_with_if_absent_succeeds_once():
    twice = (
        Script()
        .put("a", at=(0, 1), expect="absent", revision=1)
        .put("b", at=(2, 3), expect="absent", revision=2)
    )
    between = Script().put("a", at=(0, 1), expect="absent", revision=1).delete(at=(2, 3), revision=2)
    between.put("b", at=(4, 5), expect="absent", revision=3)
    present = Script().put("a", at=(0, 1), expect="present", revision=1)

    assert verdict(twice) is INVALID
    assert verdict(between) is VALID
    assert verdict(present) is INVALID


def test_a_deleted_key_stays_deleted():
    """The value must not return after the delete was acknowledged."""
    risen = (
        Script().put("a", at=(0, 1), revision=1).delete(at=(2, 3), revision=2).get("a", at=(4, 5), revision=1)
    )
    nothing = Script().put("a", at=(0, 1), revision=1).delete(at=(2, 3), revision=0)

    assert verdict(risen) is INVALID
    assert verdict(nothing) is INVALID  # the answer claims that the key did not exist


def test_a_write_takes_effect_once():
    """If a retry is applied again, the value returns after a later one."""
    twice = Script().put("a", at=(0, 9), revision=1).get("a", at=(1, 2), revision=1)
    twice.put("b", at=(3, 4), revision=2).get("b", at=(5, 6), revision=2).get("a", at=(7, 8), revision=3)

    assert verdict(twice) is INVALID


def test_revisions_grow():
    """A later write has a greater revision, even if the values alone would be possible."""
    back = Script().put("a", at=(0, 1), revision=5).put("b", at=(2, 3), revision=4)
    same = Script().put("a", at=(0, 9), revision=5).put("b", at=(0, 9), revision=5)
    read = Script().put("a", at=(0, 1), revision=5).get("a", at=(2, 3), revision=4)

    assert [verdict(script) for script in (back, same, read)] == [INVALID] * 3


def test_a_refused_write_is_not_read():
    read = Script().refused("put", "a", at=(0, 1)).get("a", at=(2, 3), revision=1)

    assert verdict(read) is INVALID


def test_a_write_of_unknown_outcome_may_take_effect_at_any_time():
    """Never, soon, or much later; once it is visible, it stays."""
    never = Script().put("a", at=(0, None)).get(None, at=(1, 2)).get(None, at=(3, 4))
    late = Script().put("a", at=(0, None)).get(None, at=(1, 2)).get("a", at=(3, 4), revision=1)
    gone = Script().put("a", at=(0, None)).get("a", at=(1, 2), revision=1).get(None, at=(3, 4))
    before = Script().get("a", at=(1, 2), revision=1).put("a", at=(3, None))

    assert [verdict(script) for script in (never, late)] == [VALID] * 2
    assert [verdict(script) for script in (gone, before)] == [INVALID] * 2


def test_a_write_of_unknown_outcome_takes_effect_once():
    """It does not explain two appearances with another write between them."""
    twice = Script().put("a", at=(0, None)).get("a", at=(1, 2)).put("b", at=(3, 4)).get("b", at=(5, 6))
    twice.get("a", at=(7, 8))

    assert verdict(twice) is INVALID


def test_a_value_written_twice_does_not_identify_its_write():
    """The read does not show which of the two writes took effect."""
    script = Script().put("a", at=(0, None)).put("a", at=(0, 1), revision=1).get("a", at=(2, 3), revision=1)

    assert verdict(script) is VALID


def test_a_value_that_may_be_a_sum_does_not_identify_its_write():
    """It may come from an increment instead of the write of unknown outcome."""
    script = Script().put("3", at=(0, None)).op("increment", 3, at=(0, 1), revision=1, result=3)

    assert verdict(script.get("3", at=(2, 3), revision=1)) is VALID


def test_a_delete_of_unknown_outcome_explains_an_absence():
    """Without it, the key must exist."""
    script = Script().put("a", at=(0, 1), revision=1).delete(at=(2, None)).get(None, at=(3, 4))

    assert verdict(script) is VALID


def test_a_previous_value_counts_as_a_read():
    """With `return_previous`, a write returns the value that it replaced."""
    good = (
        Script()
        .put("a", at=(0, 1), revision=1)
        .put("b", at=(2, 3), revision=2, want_previous=True, result="a")
    )
    bad = Script().put("a", at=(0, 1), revision=1).put("b", at=(2, 3), revision=2, want_previous=True)
    kept_not = Script().put("a", at=(0, 1), revision=1)
    kept_not.put("b", at=(2, 3), want_previous=True, error="PREVIOUS_NOT_KEPT").get(
        "b", at=(4, 5), revision=2
    )

    assert [verdict(script) for script in (good, bad, kept_not)] == [VALID, INVALID, VALID]


def test_a_previous_value_proves_a_write_of_unknown_outcome():
    """It took effect, although no read shows it."""
    seen = Script().put("a", at=(0, None)).put("b", at=(2, 3), revision=2, want_previous=True, result="a")
    other = Script().put("x", at=(0, None)).put("b", at=(2, 3), revision=2, want_previous=True, result="a")

    assert [verdict(script) for script in (seen, other)] == [VALID, INVALID]


def test_increments_add_up():
    """Each takes effect once, on the result of the earlier ones."""
    good = (
        Script()
        .op("increment", 2, at=(0, 1), revision=1, result=2)
        .op("increment", 3, at=(2, 3), revision=2, result=5)
    )
    lost = (
        Script()
        .op("increment", 2, at=(0, 1), revision=1, result=2)
        .op("increment", 3, at=(2, 3), revision=2, result=3)
    )
    maybe = Script().op("increment", 2, at=(0, None)).op("increment", 3, at=(2, 3), revision=2, result=5)
    begins = Script().op("increment", [2, 10], at=(0, 1), revision=1, result=12)

    assert [verdict(script) for script in (good, lost, maybe, begins)] == [VALID, INVALID, VALID, VALID]


def test_a_key_with_a_time_to_live_may_be_gone():
    """It may be absent without an operation. Other keys may not."""
    expiring = Script().put("a", at=(0, 1), revision=1, ttl_ms=50).get(None, at=(100, 101))
    risen = (
        Script()
        .put("a", at=(0, 1), revision=1, ttl_ms=50)
        .get(None, at=(100, 101))
        .get("a", at=(102, 103), revision=1)
    )
    kept = (
        Script()
        .put("a", at=(0, 1), revision=1, ttl_ms=50)
        .op("touch", at=(2, 3), revision=2)
        .get(None, at=(100, 101))
    )

    assert [verdict(script) for script in (expiring, risen, kept)] == [VALID, INVALID, INVALID]


def test_a_touch_keeps_the_revision_of_the_value():
    """It gets a revision of the shard, but the key keeps that of its last write."""
    good = (
        Script()
        .put("a", at=(0, 1), revision=1)
        .op("touch", at=(2, 3), revision=2, ttl_ms=9)
        .get("a", at=(4, 5), revision=1)
    )
    absent = Script().put("a", at=(0, 1), revision=1).op("touch", at=(2, 3), revision=0)

    assert [verdict(script) for script in (good, absent)] == [VALID, INVALID]


@pytest.mark.parametrize("level", ["SESSION", "BOUNDED", "ANY"])
def test_weaker_reads_are_ignored(level):
    """A stale read at a weaker level is no violation, unless it was served LINEARIZABLE."""
    stale = Script().put("a", at=(0, 1), revision=1).put("b", at=(2, 3), revision=2)
    served = Script().put("a", at=(0, 1), revision=1).put("b", at=(2, 3), revision=2)

    assert verdict(stale.get("a", at=(4, 5), revision=1, level=level)) is VALID
    assert verdict(served.get("a", at=(4, 5), revision=1, level=level, served="LINEARIZABLE")) is INVALID


def test_each_key_is_checked_separately():
    """The finding names the key."""
    script = Script().put("a", at=(0, 1), revision=1, key="x").put("a", at=(0, 1), revision=1, key="y")
    script.get("a", at=(2, 3), revision=1, key="x").get(None, at=(2, 3), key="y")

    (finding,) = check_part(script).findings
    assert finding.key == "y"


def test_a_search_without_budget_is_unknown():
    """A key that could not be checked has not passed."""
    script = Script().put("a", at=(0, 1), revision=1).get("a", at=(2, 3), revision=1)

    assert check_part(script, steps_per_key=1).verdict is UNKNOWN


def test_the_time_limit_is_a_budget_too():
    """Keys that were not checked when the time was up are unknown."""
    script = Script()
    for n in range(1100):
        script.put(f"v{n}", at=(2 * n, 2 * n + 1), revision=n + 1)

    assert check_part(script, is_over=lambda: True).verdict is UNKNOWN


def test_an_unknown_operation_makes_the_result_unknown():
    """A write that the model does not know could explain anything."""
    script = Script().put("a", at=(0, 1), revision=1).op("delete_range", at=(2, 3))

    assert verdict(script) is UNKNOWN


def violation_in_a_crowd() -> Script:
    """A stale read in the middle of a long good run."""
    script = Script()
    for n in range(1, 101):
        script.put(f"v{n}", at=(10 * n, 10 * n + 5), revision=n)
        script.get(f"v{n}", at=(10 * n + 6, 10 * n + 8), revision=n)
    return script.get("v20", at=(509, 509.5), revision=20)


def test_a_violation_is_reported_by_a_small_part():
    """Of two hundred operations, only those that contradict each other, and the origin of the value."""
    (finding,) = check_part(violation_in_a_crowd()).findings

    assert len(finding.story) <= 4
    assert finding.story[0].startswith("before:")
    assert "v20" in finding.story[0]
    assert "v20" in finding.story[-1]
    assert "v50" in "".join(finding.story)


def test_the_small_part_is_a_violation_by_itself():
    """It ends with the answer that cannot be explained."""
    part = shrink(Part(violation_in_a_crowd().operations), REGISTER)

    assert part.until == 509.5 * NS
    assert part.since is not None
    assert part.since >= 500 * NS


def txn(value: dict, result: dict | None, revision: int | None = None) -> dict:
    return {"value": value, "result": result, "revision": revision}


def test_a_transaction_is_atomic():
    """A scan must not show one of two puts of a transaction."""
    both = {"then": [["put", "u/x", "1"], ["put", "u/y", "2"]]}
    script = Script("u/").op(
        "txn", at=(0, 1), **txn(both, {"succeeded": True, "results": [[1, None], [1, None]]}, 1)
    )
    whole = [["u/x", "1", 1], ["u/y", "2", 1]]
    good = Script("u/").op(
        "txn", at=(0, 1), **txn(both, {"succeeded": True, "results": [[1, None], [1, None]]}, 1)
    )
    good.op("scan", at=(2, 3), result=whole, level="LINEARIZABLE")
    script.op("scan", at=(2, 3), result=whole[:1], level="LINEARIZABLE")

    assert checker.check(good.operations, of=UNIT).verdict is VALID
    assert checker.check(script.operations, of=UNIT).verdict is INVALID


def test_compares_select_the_branch():
    """Of two transactions that require the key to be absent, one takes the other branch."""
    ask = {"compares": [["u/x", "absent"]], "then": [["put", "u/x", "a"]], "otherwise": [["get", "u/x"]]}
    other = {**ask, "then": [["put", "u/x", "b"]]}
    won = txn(ask, {"succeeded": True, "results": [[1, None]]}, 1)
    lost = txn(other, {"succeeded": False, "results": [[1, "a"]]}, 0)
    both = txn(other, {"succeeded": True, "results": [[2, None]]}, 2)

    good = Script("u/").op("txn", at=(0, 9), **won).op("txn", at=(0, 9), **lost)
    bad = Script("u/").op("txn", at=(0, 9), **won).op("txn", at=(0, 9), **both)
    assert checker.check(good.operations, of=UNIT).verdict is VALID
    assert checker.check(bad.operations, of=UNIT).verdict is INVALID


def test_a_transaction_of_unknown_outcome_takes_one_branch():
    """Later reads show which one. Half of a branch is a violation."""
    ask = {
        "compares": [["u/x", "exists"]],
        "then": [["put", "u/x", "a"]],
        "otherwise": [["put", "u/y", "b"], ["put", "u/z", "c"]],
    }
    seen = {
        "none": [],
        "otherwise": [["u/y", "b", 3], ["u/z", "c", 3]],
        "then": [["u/x", "a", 3]],
        "half": [["u/y", "b", 3]],
    }
    found = {}
    for name, items in seen.items():
        script = (
            Script("u/")
            .op("txn", ask, at=(0, None))
            .op("scan", at=(2, 3), result=items, level="LINEARIZABLE")
        )
        found[name] = checker.check(script.operations, of=UNIT).verdict

    assert found == {"none": VALID, "otherwise": VALID, "then": INVALID, "half": INVALID}
    made = {"then": [["put", "u/x", "a"], ["get", "u/x"]]}
    script = Script("u/").op("txn", made, at=(0, None))
    script.op("scan", at=(2, 3), result=seen["then"], level="LINEARIZABLE")
    assert checker.check(script.operations, of=UNIT).verdict is VALID


def test_a_unit_has_one_counter_for_revisions():
    """A later transaction on another key of the unit has a greater revision."""
    one = txn({"then": [["put", "u/x", "a"]]}, {"succeeded": True, "results": [[5, None]]}, 5)
    two = txn({"then": [["put", "u/y", "b"]]}, {"succeeded": True, "results": [[4, None]]}, 4)
    script = Script("u/").op("txn", at=(0, 1), **one).op("txn", at=(2, 3), **two)

    assert checker.check(script.operations, of=UNIT).verdict is INVALID
