"""Bugs in device documents.

Real nodes show those of `EDITS`: `python -m tests.planted.device_bugs [NAME...]`. `DEVICE_BUGS` need a call
at the moment when a leader's copy is out of date, which only their finders arrange reliably.
"""

from __future__ import annotations

import asyncio
import runpy
import sys
import tempfile
from pathlib import Path

from tests.planted.planting import Bug, Edit, plant

DEVICE_BUGS = (
    Bug(
        "device-blind-write",
        "A document is stored although its key has changed since the leader computed it.",
        "docs/internals/devices.md#the-writer",
        "An update follows one that has timed out, and whose write is still in the log.",
        (
            Edit(
                "holdfast_node.cache.operations",
                "if op.presence or op.if_revision != NO_REVISION:",
                "if (op.presence or op.if_revision != NO_REVISION) and not op.ends_with_revision:",
            ),
        ),
    ),
    Bug(
        "device-stale-draft",
        "A call that writes nothing is answered from the leader's copy without a read round.",
        "docs/internals/devices.md#the-writer",
        "The leader is cut off from its followers.",
        (Edit("holdfast_node.devices.writer", "= int(Level.LINEARIZABLE)", "= Level.ANY.value"),),
    ),
    Bug(
        "device-stale-read",
        "The unary get of a device reads any replica.",
        "docs/internals/devices.md#read-levels",
        "The node that is called has missed an update.",
        (
            Edit(
                "holdfast_node.devices.store",
                "Final = pb.Get(level=LEVEL_LINEARIZABLE)",
                "Final = pb.Get(level='LEVEL_ANY')",
            ),
        ),
    ),
)
SECTION = "holdfast._shared.documents.section"
EDITS = {
    "no-deletions": Edit(SECTION, "patches.put(patch, gone, None)", "pass"),
    "one-too-many": Edit(SECTION, "(self._revisions, revision)\n", "(self._revisions, revision - 1)\n"),
    "last-change-only": Edit(
        SECTION, "bisect_right(self._revisions, revision)\n", "len(self._revisions) - 1\n"
    ),
    "short-trail": Edit(SECTION, "UNCONFIRMED_MAX: Final = 1000", "UNCONFIRMED_MAX: Final = 2"),
    "deaf-after-split": Edit(
        "holdfast_node.devices.signals", "self.is_over = True\n        self.set()", "pass"
    ),
}
TOO_LITTLE = "too little"
RUNS_MAX = 3
FAULTS = {"deaf-after-split": ("reshape",)}


def bug_of(name: str) -> Bug:
    return Bug(name, "", "", "", (EDITS[name],))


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
    plant(bug_of(sys.argv[2]))
    del sys.argv[1:3]
    runpy.run_module("holdfast_node", run_name="__main__")
