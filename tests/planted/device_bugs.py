"""Bugs in device documents, which real nodes show: `python -m tests.planted.device_bugs [NAME...]`."""

from __future__ import annotations

import asyncio
import runpy
import sys
import tempfile
from pathlib import Path

from tests.planted.planting import Bug, Edit, plant

SECTION = "holdfast._shared.documents.section"
EDITS = {
    "no-deletions": Edit(SECTION, "patches.put(patch, gone, None)", "pass"),
    "one-too-many": Edit(SECTION, "(self._revisions, revision)", "(self._revisions, revision - 1)"),
    "last-change-only": Edit(SECTION, "first, self._tree", "len(self._revisions) - 1, self._tree"),
    "short-trail": Edit(SECTION, "UNCONFIRMED_MAX: Final = 1000", "UNCONFIRMED_MAX: Final = 2"),
    "blind-write": Edit(
        "holdfast._shared.documents.writing",
        "    return Draft(found, document, effect, operation)",
        "    if effect is not Effect.REMOVE:\n"
        "        operation.put.value = operation.compare_and_set.value\n"
        "    return Draft(found, document, effect, operation)",
    ),
    "stale-read": Edit(
        "holdfast_node.devices.store",
        "Final = pb.Get(level=LEVEL_LINEARIZABLE)",
        "Final = pb.Get(level='LEVEL_ANY')",
    ),
    "deaf-after-split": Edit(
        "holdfast_node.devices.signals", "self.is_over = True\n        self.set()", "pass"
    ),
}
TOO_LITTLE = "too little"
RUNS_MAX = 3
FAULTS = {
    "blind-write": ("transfer-leader", "isolate-leader", "kill-leader"),
    "stale-read": ("transfer-leader", "isolate-leader", "pause-follower"),
    "deaf-after-split": ("reshape",),
}


def broken_rules(name: str, folder: Path) -> set[str]:
    """What the checker of fleets finds in a run with the bug.

    On a stalled machine a run may do too little to meet the bug. It then says nothing, and another follows.
    """
    for attempt in range(RUNS_MAX):
        rules = _rules_of_run(name, folder / str(attempt))
        if rules != {TOO_LITTLE}:
            break
    return rules - {TOO_LITTLE}


def _rules_of_run(name: str, folder: Path) -> set[str]:
    from holdfast_chaos.runner import RunOptions, check_run, run  # a node must plant before it imports

    options = RunOptions(
        "fleet", FAULTS.get(name, ()), seconds=70 if name in FAULTS else 8, rate=30, rate_min=1, clients=3,
        interval=2, program=("-m", "tests.planted.device_bugs", "--node", name),
    )  # fmt: skip
    folder.parent.mkdir(exist_ok=True)
    results = check_run(asyncio.run(run(options, folder))).results
    return {found.rule for each in results if each.checker == "fleet" for found in each.findings}


def main() -> bool:
    """Returns whether a bug was missed."""
    missed = False
    for name in sys.argv[1:] or EDITS:
        with tempfile.TemporaryDirectory() as folder:
            rules = broken_rules(name, Path(folder, "run"))
        print(f"{name}: {', '.join(sorted(rules)) or 'NOT FOUND'}", flush=True)  # noqa: T201 - it is a command
        missed |= not rules
    return missed


if __name__ == "__main__":
    if sys.argv[1:2] != ["--node"]:
        sys.exit(main())
    plant(Bug(sys.argv[2], "", "", "", (EDITS[sys.argv[2]],)))
    del sys.argv[1:3]
    runpy.run_module("holdfast_node", run_name="__main__")
