"""Compares what write-behind has said and stored with the run in plain SQL."""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import dataclass, field

from tests.differential.programs import WRITES
from tests.differential.schemas import UNSAFE

CAUSES = {
    "misfit": r"column c\d|invalid|overflow|malformed|syntax error|bit string|domain|range|unicode",
    "misspelling": "no field.* but shortNote",
    "missing field": "column note .*has no field",
    "check": "check constraint",
    "not null": "not.null constraint",
    "unique": "unique constraint",
    "orphan": "foreign key",
    "has children": "foreign key|would also",
    "policy": "policy",
    "rejecting trigger": "a bad note",
    "skipping trigger": "trigger",
    # SQL takes these writes.
    "changes that need each other": "unique constraint|foreign key|would also|earlier removal",
}
"""What the reason of a refusal must say."""
TANGLE = list(CAUSES)[-1]


@dataclass
class Result:
    """Of one seed. It has passed if it has no faults. counts: what has happened, and how often."""

    dialect: str
    seed: int
    faults: list[str] = field(default_factory=list)
    counts: Counter = field(default_factory=Counter)
    refused_jobs: Counter = field(default_factory=Counter)
    refused_writes: Counter = field(default_factory=Counter)


def judge_job(table, refusal, result):
    """refusal: empty if the job has started."""
    result.counts["jobs"] += 1
    risks = sorted(table.traits & UNSAFE - table.accepts)
    if len(risks) > 1 and "late-removals" in risks:  # a job looks for that only once its table is safe
        risks.remove("late-removals")
    if risks and all(f"--accept {risk}" in refusal for risk in risks):
        result.refused_jobs[risks[0]] += 1
    elif risks or refusal:
        result.faults.append(f"job: {table} has the risks {risks}, and got: {refusal or 'no refusal'}")


class Judge:
    """Of one program. states: the rows in SQL before each step."""

    def __init__(self, program, states, result):
        self._program, self._states, self._result = program, states, result
        self._stored_at, self._judged = {}, set()

    def last_writes(self, at):
        return {step.row: own for own, step in enumerate(self._program.steps[:at]) if step.action in WRITES}

    def waited(self, at, refusals, rows):
        """refusals: by row, empty for "stored". rows: what the tables held afterwards."""
        writes, behind = self.last_writes(at), set()
        is_drained = self._program.steps[at].action == "drain"
        for row, refusal in refusals.items():
            cause = self._judge_answer(at, writes[row], refusal)
            if not refusal:
                self._stored_at[row] = at
            elif cause == TANGLE or not is_drained:
                behind.add(row)
        for row in self._states[at] | rows | self._states[0] | refusals if is_drained else refusals:
            # A refusal excuses only that its row, and what cascades from it, is still in an earlier state.
            owner = self._program.owners.get(row, row)
            since = self._stored_at.get(owner, 0) if owner in behind else at
            if all(rows.get(row) != state.get(row) for state in self._states[since : at + 1]):
                difference = _difference(row, rows.get(row), self._states[at].get(row))
                self._result.faults.append(f"row: at step {at}, {row} {difference}")

    def _judge_answer(self, at, written_at, refusal):
        write, result = self._program.steps[written_at], self._result
        is_tangled = write.row in self._program.steps[at].tangled
        cause = write.flaw or (TANGLE if is_tangled else "")
        if refusal and not (cause and re.search(CAUSES[cause], refusal, re.IGNORECASE)):
            result.faults.append(
                f"refused: step {written_at}, {write.row} ({cause or 'ordinary'}): {refusal}"
            )
        elif write.flaw and not refusal:
            result.faults.append(f"stored: step {written_at}, {write.row} ({cause})")
        if written_at not in self._judged:
            self._judged.add(written_at)
            result.counts["awaited writes"] += 1
            result.counts["valid writes"] += not write.flaw
            result.counts["valid writes refused"] += bool(refusal) and not write.flaw
            if refusal:
                result.refused_writes[cause or "no cause"] += 1
        return cause


def _difference(row, found, expected):
    if found is None or expected is None:
        return "is missing" if found is None else "exists, but not in SQL"
    cells = zip(row.table.compared, found, expected, strict=True)
    return "; ".join(f"has {name} = {own}, in SQL {other}" for name, own, other in cells if own != other)
