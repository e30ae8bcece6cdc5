"""Bugs that the site of the chaos harness's `fleet` workload must find in real nodes.

    python -m tests.planted.site_bugs [NAME ...]

Each is of a kind that a release has had, or that a shortcut invites.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.planted.planting import Bug, Edit

_CONVERT = "holdfast_node.rpc.placement.convert"

SITE_BUGS = (
    Bug(
        "new-namespace-evicts-permanent-keys",
        "A namespace for which nobody has chosen a policy evicts keys without a TTL.",
        "docs/operations/capacity.md#when-memory-is-full",
        "A node is full.",
        (
            Edit(_CONVERT, "defaults = defaults.expiring()", "pass  # it evicts"),
            Edit(_CONVERT, "EXPIRING or means_default:", "EXPIRING and not means_default:"),
        ),
    ),
    Bug(
        "idle-sync-misses-new-defaults",
        "A sync counts as idle although the device's groups have changed.",
        "docs/internals/groups.md",
        "A member syncs without a report after a change of its group, and no worker runs.",
        (
            Edit(
                "holdfast._shared.documents.idle",
                "stored.digest == digest_of(rules)",
                "bool(digest_of(rules))",
            ),
        ),
    ),
)
RULES = {
    "new-namespace-evicts-permanent-keys": "lost key",
    "group-change-needs-worker": "wrong settings",
    "copied-report-is-trusted": "wrong differs",
    "idle-sync-misses-new-defaults": "wrong settings",
}
"""The rule that each bug must break."""
_RUN = "run --workload fleet --time 8 --clients 3 --rate 60 --rate-min 2 --seed 1"


def broken_rules(name: str, folder: Path) -> set[str]:
    """The promises that a run without faults finds broken at its site, with the bug in the nodes."""
    command = [sys.executable, "-m", "holdfast_chaos", *_RUN.split(), f"--out={folder}"]
    command.append(f"--program=tests.planted {name} holdfast_node")
    subprocess.run(command, check=False, stdout=subprocess.DEVNULL)
    results = json.loads((folder / "verdict.json").read_text())["checkers"]
    findings = [finding for each in results if each["checker"] == "site" for finding in each["findings"]]
    return {finding["rule"] for finding in findings if finding["verdict"] == "invalid"}


def main() -> bool:
    """Returns whether a bug was missed."""
    missed = False
    for name in sys.argv[1:] or RULES:
        with tempfile.TemporaryDirectory() as folder:
            rules = broken_rules(name, Path(folder, "run"))
        is_found = RULES[name] in rules
        print(f"{name}: {'found' if is_found else 'NOT FOUND'}; {', '.join(sorted(rules))}", flush=True)  # noqa: T201 - it is a command
        missed |= not is_found
    return missed


if __name__ == "__main__":
    sys.exit(main())
