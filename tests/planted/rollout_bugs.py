"""Bugs of rollouts. The tests in tests/property find each of them in memory.

    python -m tests.planted.rollout_bugs [NAME ...]

lets `python -m holdfast_chaos rollout` find them in real processes.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.planted.planting import Bug, Edit

_JOB, _STAGES = "holdfast_worker.rollout.job", "holdfast_worker.rollout.stages"
_VERDICTS, _ACTING = "holdfast_node.rollouts.verdicts", "holdfast_node.rollouts.acting"
_LAYERS, _MARKS = "holdfast._shared.documents.layers", "holdfast._shared.documents.marks"
_STEPS, _SETTINGS = "holdfast_node.rollouts.steps", "holdfast._shared.documents.settings"
_DESIGN = "docs/internals/rollouts.md"

_IN_ANY_RUN = (
    Bug(
        "rollout-canary-starts-again",
        "A worker that takes a rollout over forgets how many devices have the change.",
        _DESIGN,
        "A worker is killed during the canary.",
        (
            Edit(_JOB, "await self._spread()", "state.given = 0; await self._spread()"),
            Edit(_STAGES, "max(state.given, tally.have_it + state.freed)", "max(state.given, 0)"),
        ),
    ),
    Bug(
        "rollout-silence-succeeds",
        "A device that has not reported the value by its deadline counts as a success.",
        _DESIGN,
        "A setting makes devices hang.",
        (
            Edit(
                _VERDICTS,
                "Outcome.FAILED if self._is_due else Outcome.TRYING",
                "Outcome.SUCCEEDED if self._is_due else Outcome.TRYING",
            ),
        ),
    ),
    Bug(
        "rollout-undo-deletes",
        "An undo deletes the field instead of restoring its predecessor.",
        _DESIGN,
        "A rollout over a field that devices have is undone.",
        (Edit(_MARKS, "assign(values, path, field.predecessor)", "assign(values, field.path, None)"),),
    ),
    Bug(
        "rollout-hand-takes-nothing",
        "A field that is set by hand stays the rollout's.",
        _DESIGN,
        "A field is set by hand before an undo.",
        (Edit(_LAYERS, "lost = list(paths)", "lost = list(paths)[:0]"),),
    ),
    Bug(
        "rollout-step-given-twice",
        "A step that is repeated sends its change again.",
        _DESIGN,
        "A worker or a node is killed during a step.",
        (
            Edit(_STEPS, "mark.step >= request.step", "mark.step > request.step"),
            Edit(
                _ACTING,
                "if not change.selects(document) or (mark is not None and is_served(mark)):",
                "if not change.selects(document):  # served or not",
            ),
        ),
    ),
)
_BY_SCHEDULE = (
    Bug(
        "rollout-step-not-withdrawn",
        "An abort or undo forgets the step that was under way, so its devices get no mark.",
        _DESIGN,
        "A write of that step arrives after the undo.",
        (Edit(_JOB, "await self._step(Action.WITHDRAW, state.batch)", "state.batch.clear()"),),
    ),
    Bug(
        "rollout-mark-not-compared",
        "A step writes a document that a later step has marked.",
        _DESIGN,
        "A write of the step meets a conflict after the undo, and is computed again.",
        (
            Edit(_STEPS, "mark.step >= request.step", "request.step == mark.step"),
            Edit(
                _STEPS,
                "inputs.fetched((self, revision), self._read_rollout)",
                "pass  # the rollout is not read again",
            ),
        ),
    ),
    Bug(
        "rollout-abort-leaves-offline",
        "An abort leaves the change with the devices that have not fetched it.",
        _DESIGN,
        "A device of the canary is offline until after the abort.",
        (Edit(_JOB, 'self._end("aborted", _WITHDRAW)', 'self._end("aborted", {})'),),
    ),
    Bug(
        "rollout-pending-answers",
        "A device that has not fetched the change counts as an answer.",
        _DESIGN,
        "All devices of the canary are offline for longer than the deadline.",
        (
            Edit(_STAGES, "answered = tally.answered", "answered = tally.have_it"),
            Edit(_STAGES, "_allowed(plan, tally.answered)", "_allowed(plan, tally.have_it)"),
        ),
    ),
)
"""The harness has neither late writes nor a silent canary, and it undoes each abort."""
_WITH_ROWS = (
    Bug(
        "row-deletes-defaults",
        "A row counts as an unset of the fields that it lacks.",
        _DESIGN,
        "A member of a group gets its row again.",
        (
            Edit(
                _SETTINGS,
                "self._has_row = True\n        self.notes.unset = []",
                "self._has_row, self.notes.unset = True, self._default_paths(self.rules())",
            ),
        ),
    ),
    Bug(
        "deleted-row-is-selected",
        "A device whose row is deleted gets defaults and rollouts.",
        _DESIGN,
        "A member of a group has its row deleted.",
        (
            Edit(
                "holdfast_node.rollouts.change",
                "not rows.is_deleted(document.record)",
                "rows is not document",
            ),
            Edit(
                _SETTINGS,
                "if self._has_row:\n            return record.row_deleted\n"
                "        return rows.is_deleted(record)",
                "return record is rows",
            ),
        ),
    ),
    Bug(
        "overwrite-ends-the-trial",
        "A device that is overwritten is no longer judged.",
        _DESIGN,
        "A device of the canary hangs, and gets its row again.",
        (Edit(_VERDICTS, "if not (held or is_on_trial):", "if not held and is_on_trial is not None:"),),
    ),
)
ROLLOUT_BUGS = (*_IN_ANY_RUN, *_BY_SCHEDULE, *_WITH_ROWS)


def broken_rules(name: str) -> set[str]:
    """What the checker finds in a small run with the bug in nodes and workers."""
    with tempfile.TemporaryDirectory() as folder:
        out = Path(folder, "run")
        command = [sys.executable, "-m", "holdfast_chaos", "rollout", "--bad=500", "--good=3000"]
        command += [f"--out={out}", f"--program=tests.planted {name} holdfast_node"]
        command += [f"--worker-program=tests.planted {name} holdfast_cli"]
        subprocess.run(command, check=False, stdout=subprocess.DEVNULL)
        (result,) = json.loads((out / "verdict.json").read_text())["checkers"]
    return {finding["rule"] for finding in result["findings"]} - {"run", "too little", "gap"}


def main() -> bool:
    """Returns whether a bug was missed."""
    missed = False
    for name in sys.argv[1:] or [bug.name for bug in _IN_ANY_RUN]:
        rules = broken_rules(name)
        print(f"{name}: {', '.join(sorted(rules)) or 'NOT FOUND'}", flush=True)  # noqa: T201 - it is a command
        missed |= not rules
    return missed


if __name__ == "__main__":
    sys.exit(main())
