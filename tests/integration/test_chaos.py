"""The chaos harness on real nodes: a short run of unary calls is valid and writes its files."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest
from holdfast_chaos.history.record_file import load
from holdfast_chaos.recovery.run import run_seed
from holdfast_chaos.reporting.report import page
from holdfast_chaos.runner import RunOptions, check_run, run
from holdfast_chaos.verdict import Verdict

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
