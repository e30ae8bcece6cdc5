"""Bugs of rollouts, which `python -m holdfast_chaos rollout` finds: `python -m tests.planted.rollout_bugs`.

Names as arguments choose some of them.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.planted.planting import Bug, Edit

_JOB = "holdfast_worker.rollout.job"
_CHANGE, _FLEET = "holdfast_node.devices.rollouts.change", "holdfast_node.devices.rollouts.fleet"
_DESIGN = "docs/design/rollouts.md"

ROLLOUT_RUN_BUGS = (
    Bug(
        "canary-starts-again",
        "A worker that takes a rollout over forgets how many devices have the change.",
        _DESIGN,
        "A worker is killed during the canary.",
        (Edit(_JOB, "self._count_at = 0.0", "self._count_at = self._state.given = 0"),),
    ),
    Bug(
        "silence-succeeds",
        "A device that has not reported the value by its deadline counts as a success.",
        _DESIGN,
        "A setting makes devices hang.",
        (Edit(_CHANGE, "_failure(reported, wrong if mark.answered else [])", "Verdict(Outcome.SUCCEEDED)"),),
    ),
    Bug(
        "undo-deletes",
        "An undo deletes the field instead of restoring its predecessor.",
        _DESIGN,
        "A rollout over a field that devices have is undone.",
        (Edit(_CHANGE, "_assign(values, path, field.predecessor)", "_assign(values, path, None)"),),
    ),
    Bug(
        "hand-takes-nothing-over",
        "A field that is set by hand stays the rollout's.",
        _DESIGN,
        "A field is set by hand before an undo.",
        (Edit("holdfast._shared.documents.marks", "if after != before:", "if after is before:"),),
    ),
    Bug(
        "step-given-twice",
        "A step that is repeated sends its change again.",
        _DESIGN,
        "A worker or a node is killed during a step.",
        (
            Edit(_FLEET, "mark.step >= step", "mark.step > step"),
            Edit(_FLEET, "if has_it or not change.selects", "if not change.selects"),
            Edit(_CHANGE, "draft.desired, replace=True)", "draft.desired, replace=True, again=given)"),
        ),
    ),
)


def broken_rules(name: str) -> set[str]:
    """What the checker finds in a small run with the bug in nodes and workers."""
    with tempfile.TemporaryDirectory() as folder:
        out = Path(folder, "run")
        command = [sys.executable, "-m", "holdfast_chaos", "rollout", "--bad=500", "--good=3000"]
        command += [f"--out={out}", f"--program=tests.planted {name} holdfast_node"]
        command += [f"--worker-program=tests.planted {name} holdfast.cli"]
        subprocess.run(command, check=False, stdout=subprocess.DEVNULL)
        (result,) = json.loads((out / "verdict.json").read_text())["checkers"]
    return {finding["rule"] for finding in result["findings"]} - {"run", "too little", "gap"}


def main() -> bool:
    """Returns whether a bug was missed."""
    missed = False
    for name in sys.argv[1:] or [bug.name for bug in ROLLOUT_RUN_BUGS]:
        rules = broken_rules(name)
        print(f"{name}: {', '.join(sorted(rules)) or 'NOT FOUND'}", flush=True)  # noqa: T201
        missed |= not rules
    return missed


if __name__ == "__main__":
    sys.exit(main())
