"""Verdicts: the result of each checker with its evidence, and the result of a whole run.

There are five verdicts. A run has the first one in this list that any of its checkers returned:

    INVALID  a promise was broken, and the findings show it. Other problems of the run do not change that.
    UNKNOWN  a checker could not finish, so there may be a violation. Check again with a larger budget.
    VOID     too little happened for the run to prove anything: few operations, or a fault that had no effect.
    SLOW     every promise was kept, but a time or a rate was missed, as on a slow or busy machine.
    VALID    every checker finished and found nothing, in a run that counts. Only this is a pass.

UNKNOWN comes before VOID because it may hide a violation, and the record is still there to find it. A void
run has to be repeated anyway. A run without any checker is VOID.

What is late is SLOW. What has still not happened after `STUCK_S` is INVALID.

Source: Jepsen's checker.clj (merge by priority); VOID follows etcd's robustness tests, which reject a run
with too few requests per second.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import StrEnum
from typing import Any, Final, NamedTuple

FINDINGS_MAX: Final = 20
"""The maximum number of findings kept per checker. The rest are only counted."""

STUCK_S: Final = 60.0
"""The time without faults and without progress after which a cluster counts as stuck rather than slow."""

_LABELS: Final = {
    "acknowledged": "acknowledged writes",
    "answered": "answered (ok or condition not met)",
    "answered_per_s": "answered per second under faults",
    "answered_per_s_outside_outages": "answered per second between outages",
    "catch_ups": "syncs that caught up on several updates",
    "compared": "comparisons between replicas",
    "cut_off": "interruptions of watches",
    "just_after_it": "answers just after a key had to be gone",
    "just_before_the_end": "answers just before a key could expire",
    "never_read": "of these never read",
    "not_judged": "events skipped after an update of unknown outcome",
    "operations_on_one_key": "most operations on one key",
    "outage_s": "seconds of outage",
    "overtaken": "faults without effect during another fault",
    "overtaken_loads": "loads that raced with a write",
    "pushes": "changes pushed to devices",
    "sums": "sums checked",
    "under_wrong_clocks": "answers while a clock was wrong",
}
"""Readable labels for the stats whose names, which are stable JSON keys, are not self-explanatory."""


def label_of(figure: str) -> str:
    """Returns the human-readable label for the name of a statistic."""
    return _LABELS.get(figure, figure.replace("_", " "))


class Verdict(StrEnum):
    """The result of a checker, or of a run."""

    VALID = "valid"
    INVALID = "invalid"
    UNKNOWN = "unknown"
    VOID = "void"
    SLOW = "slow"


_ORDER: Final = (Verdict.INVALID, Verdict.UNKNOWN, Verdict.VOID, Verdict.SLOW, Verdict.VALID)


class Finding(NamedTuple):
    """The evidence for one violation, one missed time or rate, or one reason why a run does not count.

    Attributes:
        rule: A short, fixed name for the broken rule, or for the reason why it could not be checked.
        message: What was expected, and what happened.
        key: The affected key, or an empty string if the finding is not about one key.
        story: The operations that demonstrate the finding, one per line.
        verdict: The verdict that it leads to, which `conclude` sets.
    """

    rule: str
    message: str
    key: str = ""
    story: tuple[str, ...] = ()
    verdict: Verdict = Verdict.INVALID


class CheckResult(NamedTuple):
    """The result of one checker.

    Attributes:
        checker: The name of the checker.
        verdict: The most serious verdict that any finding leads to.
        findings: The evidence, which is empty if the verdict is VALID.
        found: The number of findings, including those that were not kept.
        figures: Named stats on how much was checked.
    """

    checker: str
    verdict: Verdict
    findings: tuple[Finding, ...] = ()
    found: int = 0
    figures: Mapping[str, Any] = {}

    @property
    def checked(self) -> str:
        """The stats as one line of text, leaving out tables."""
        shown = ((name, value) for name, value in self.figures.items() if not isinstance(value, list))
        return ", ".join(f"{label_of(name)}: {value}" for name, value in shown)


def conclude(
    checker: str,
    *,
    violations: Iterable[Finding] = (),
    undecided: Iterable[Finding] = (),
    missing: Iterable[Finding] = (),
    late: Iterable[Finding] = (),
    stats: Mapping[str, Any] | None = None,
) -> CheckResult:
    """Builds a checker's result, choosing the verdict from the kinds of findings.

    Args:
        checker: The name of the checker.
        violations: The broken promises, which lead to INVALID.
        undecided: The questions that the checker could not answer, which lead to UNKNOWN.
        missing: The events without which the run proves nothing, which lead to VOID.
        late: The missed times and rates, which lead to SLOW.
        stats: Named stats on how much was checked.
    """
    kinds = {
        Verdict.INVALID: violations,
        Verdict.UNKNOWN: undecided,
        Verdict.VOID: missing,
        Verdict.SLOW: late,
    }
    every = [finding._replace(verdict=kind) for kind, findings in kinds.items() for finding in findings]
    verdict = every[0].verdict if every else Verdict.VALID
    return CheckResult(checker, verdict, tuple(every[:FINDINGS_MAX]), len(every), stats or {})


def overall(results: Iterable[CheckResult]) -> Verdict:
    """Combines the results of all checkers into the verdict of the run."""
    verdicts = {result.verdict for result in results}
    return next((verdict for verdict in _ORDER if verdict in verdicts), Verdict.VOID)


def _finding_as_json(finding: Finding) -> dict[str, Any]:
    return {
        "rule": finding.rule,
        "verdict": finding.verdict.value,
        "message": finding.message,
        "key": finding.key or None,
        "story": list(finding.story),
    }


def as_json(results: Iterable[CheckResult]) -> dict[str, Any]:
    """Converts results to their stable JSON form."""
    every = tuple(results)
    return {
        "verdict": overall(every).value,
        "checkers": [
            {
                "checker": result.checker,
                "verdict": result.verdict.value,
                "found": result.found,
                "findings": [_finding_as_json(finding) for finding in result.findings],
                "figures": dict(result.figures),
            }
            for result in every
        ],
    }
