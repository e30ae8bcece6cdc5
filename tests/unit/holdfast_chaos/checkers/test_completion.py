"""The checker of completion: who caused a failure, and whether the run finished."""

from __future__ import annotations

import pytest
from holdfast_chaos.checkers import completion
from holdfast_chaos.verdict import Verdict

from tests.unit.holdfast_chaos.records import Script, rules

pytestmark = pytest.mark.extended


def noted(*phases: dict[str, object], end: bool = True) -> Script:
    script = Script()
    for at, value in enumerate(phases):
        script.note("fault", {"id": 1, "name": "kill-one", **value}, at=at)
    return script.note("end", at=99) if end else script


def test_a_finished_run_is_valid():
    """Healed faults are no findings."""
    told = completion.check(noted({"phase": "begin"}, {"phase": "healed"}).notes, has_end=True)

    assert told.verdict is Verdict.VALID
    assert told.figures == {"faults": 1}


def test_a_cluster_that_stays_unhealthy_is_a_violation():
    """It answers, but `holdfast cluster check` reports a problem."""
    told = completion.check(
        noted({"phase": "begin"}).note("unwell", {"text": "shard 2 has no leader"}, at=9).notes, has_end=True
    )

    assert (rules(told), told.verdict) == (["unhealthy"], Verdict.INVALID)
    assert "shard 2 has no leader" in told.findings[0].message


def test_a_failed_nemesis_explains_an_unhealthy_cluster():
    """A node that it stopped and did not restart is not the cluster's failure."""
    script = noted({"phase": "error", "kind": "nemesis", "text": "so"}).note("unwell", {"text": "down"}, at=9)
    told = completion.check(script.notes, has_end=True)

    assert (rules(told), told.verdict) == (["nemesis", "unhealthy"], Verdict.VOID)


def test_a_run_that_was_cut_off_shows_the_reason():
    """The record is checked all the same."""
    script = noted({"phase": "begin"}, end=False).note("broken-off", {"text": "OSError: full"}, at=9)
    told = completion.check(script.notes, has_end=True)

    assert (rules(told), told.verdict) == (["cut off", "cut off"], Verdict.VOID)
    assert "OSError: full" in told.findings[0].message


@pytest.mark.parametrize(
    ("kind", "rule", "verdict"),
    [
        ("stuck", "stuck", Verdict.INVALID),
        ("timeout", "timeout", Verdict.SLOW),
        ("served", "served damage", Verdict.INVALID),
        ("lost", "lost plan", Verdict.INVALID),
        ("nemesis", "nemesis", Verdict.VOID),
    ],
)
def test_the_kind_of_a_failure_decides_the_verdict(kind, rule, verdict):
    """A cluster that does not recover has broken a promise; a nemesis that fails only makes the run void."""
    told = completion.check(noted({"phase": "error", "kind": kind, "text": "so"}).notes, has_end=True)

    assert (rules(told), told.verdict) == ([rule], verdict)


def test_a_timeout_from_which_the_cluster_does_not_recover_is_a_violation():
    script = noted({"phase": "error", "kind": "timeout", "text": "so"}).note("unwell", {"text": "down"}, at=9)
    told = completion.check(script.notes, has_end=True)

    assert (rules(told), told.verdict) == (["stuck", "unhealthy"], Verdict.INVALID)


def test_a_run_without_its_end_is_void():
    """Without the final reads, losses cannot be seen."""
    assert completion.check(noted(end=False).notes, has_end=True).verdict is Verdict.VOID
    assert completion.check(noted(end=False).notes, has_end=False).verdict is Verdict.VALID
