"""The chaos harness on real nodes: a short run of unary calls is valid and writes its files."""

from __future__ import annotations

import asyncio
import json
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest
from holdfast_chaos.cluster.layout import PEERS_ABOVE, PORTS, free_base_port
from holdfast_chaos.history.record_file import load
from holdfast_chaos.recovery.run import run_seed
from holdfast_chaos.reporting.report import page
from holdfast_chaos.runner import RunOptions, check_run, run
from holdfast_chaos.verdict import Verdict
from holdfast_cli.tools.dev import mosquitto

from tests.integration.chaos_runs import COMMAND, LIGHT, PATIENT
from tests.planted import site_bugs

pytestmark = pytest.mark.slow

FAULTS = ("kill-leader", "reshape", "isolate-leader")


def test_a_short_run_with_a_kill_splits_and_a_partition_is_valid(tmp_path: Path) -> None:
    """All faults happen and are repaired, and all promises to callers with generated stubs are kept.

    The time until writes succeed again has a generous limit here: machines that run tests are busy.
    The SDK meets the same faults in test_patterns.py and test_devices.py.
    """
    options = RunOptions(
        nemeses=FAULTS,
        seconds=12.0,
        rate=150.0,
        rate_min=20.0,
        clients=4,
        hands=8,
        seed=11,
        rest=0.5,
        recovery_ms=8000.0,
        in_order=True,
        unary=True,
    )
    folder = tmp_path / "run"
    outcome = check_run(asyncio.run(run(options, folder)))
    proofs = [
        n.value["text"] for n in load(folder / "record.jsonl").events if n.f == "fault" and "text" in n.value
    ]

    assert outcome.verdict is Verdict.VALID, outcome.results
    assert any("ended by signal 9" in proof for proof in proofs)
    assert any("split: done" in proof or "merge: done" in proof for proof in proofs)
    assert any("bytes had to wait" in proof for proof in proofs)
    assert json.loads((folder / "verdict.json").read_text())["verdict"] == "valid"
    assert "node.ready" in (folder / "node-1.log").read_text()
    assert "What each fault cost" in page(outcome.record, outcome.results)


def test_no_client_is_silently_wrong_after_a_recovery_under_load(tmp_path: Path) -> None:
    """Three nodes lose two, and the survivor lags. The rules about times would measure this machine."""
    line = asyncio.run(run_seed(3, tmp_path, is_patient=True))

    assert line["verdict"] == "valid", json.dumps(line, default=str)
    assert line["rebuilt"] >= 4, line


@pytest.mark.extended
@pytest.mark.timeout(600)
@pytest.mark.parametrize(("bug", "rule"), site_bugs.RULES.items())
def test_the_fleet_workload_finds_a_planted_bug(tmp_path: Path, bug: str, rule: str) -> None:
    assert rule in site_bugs.broken_rules(bug, tmp_path / "run")


def listening_ports(harness: int) -> set[int]:
    """The TCP ports on which a process and its children listen, according to the kernel."""
    sockets = set()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has ended, or is another user's
            parent = int((process / "stat").read_text().rpartition(")")[2].split()[1])
            if harness in (int(process.name), parent):
                sockets |= {str(each.readlink()) for each in (process / "fd").iterdir()}
    tables = [table.read_text() for table in Path("/proc/net").glob("tcp*")]
    rows = [line.split() for table in tables for line in table.splitlines()[1:]]
    listening = [row for row in rows if row[3] == "0A" and f"socket:[{row[9]}]" in sockets]
    return {int(row[1].rpartition(":")[2], 16) for row in listening}


@pytest.mark.extended
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("words", "count"),
    [
        (f"run --nodes 4 --nemesis wiped-disk,isolate-leader --in-order {LIGHT} {PATIENT}", 12),
        ("mqtt --devices 50 --time 0 --patient --seed 1", 11),
    ],
    ids=["a node joins", "a worker and a broker"],
)
def test_a_run_listens_only_within_its_range(tmp_path: Path, words: str, count: int) -> None:
    if words.startswith("mqtt") and mosquitto.PROGRAM is None:
        pytest.skip(mosquitto.MISSING)
    first = free_base_port([0]) + PEERS_ABOVE + PORTS  # above the ports that other tests take
    command = [*COMMAND[:-1], *words.split(), f"--ports={first}-{first + 99}", f"--out={tmp_path / 'run'}"]
    seen: set[int] = set()
    with (tmp_path / "log").open("w") as log, subprocess.Popen(command, stdout=log, stderr=log) as harness:
        while harness.poll() is None:
            seen |= listening_ports(harness.pid)
            with suppress(subprocess.TimeoutExpired):
                harness.wait(0.5)

    assert harness.returncode == 0, (tmp_path / "log").read_text()
    assert seen <= set(range(first, first + 100))
    assert len(seen) == count
