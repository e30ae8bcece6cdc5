"""Verdicts and their order."""

from __future__ import annotations

import itertools

import pytest
from holdfast_chaos.verdict import FINDINGS_MAX, CheckResult, Finding, Verdict, as_json, conclude, overall

pytestmark = pytest.mark.extended

ORDER = [Verdict.INVALID, Verdict.UNKNOWN, Verdict.VOID, Verdict.SLOW, Verdict.VALID]


@pytest.mark.parametrize(("first", "second"), list(itertools.combinations_with_replacement(ORDER, 2)))
def test_the_worst_verdict_wins(first, second):
    """INVALID, then UNKNOWN, then VOID, then SLOW, then VALID."""
    told = [CheckResult("a", second), CheckResult("b", first)]

    assert overall(told) is first
    assert overall(reversed(told)) is first


def test_a_run_without_checkers_does_not_pass():
    """The verdict is VOID."""
    assert overall([]) is Verdict.VOID


def test_findings_decide_the_verdict():
    """Each kind of finding has its verdict, and all findings are kept."""
    one = [Finding("r", "m")]

    assert conclude("c").verdict is Verdict.VALID
    assert conclude("c", late=one).verdict is Verdict.SLOW
    assert conclude("c", late=one, missing=one).verdict is Verdict.VOID
    assert conclude("c", missing=one, undecided=one).verdict is Verdict.UNKNOWN
    assert conclude("c", missing=one, undecided=one, violations=one).verdict is Verdict.INVALID
    assert conclude("c", missing=one, undecided=one, violations=one).found == 3


def test_the_number_of_findings_is_limited():
    """The first ones are kept, and all are counted."""
    told = conclude("c", violations=[Finding("r", str(n)) for n in range(1000)])

    assert len(told.findings) == FINDINGS_MAX
    assert told.found == 1000


def test_the_json_form():
    """The overall verdict, then each checker with its findings."""
    told = conclude("c", violations=[Finding("r", "m", "k", ("one", "two"))], stats={"keys": 2})

    assert as_json([told]) == {
        "verdict": "invalid",
        "checkers": [
            {
                "checker": "c",
                "verdict": "invalid",
                "found": 1,
                "findings": [
                    {"rule": "r", "verdict": "invalid", "message": "m", "key": "k", "story": ["one", "two"]}
                ],
                "figures": {"keys": 2},
            }
        ],
    }
