"""Runs the chaos harness as a command, with limits that a slow and busy machine meets."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from holdfast_chaos.history.record_file import load

COMMAND = (sys.executable, "-m", "holdfast_chaos", "run")
LIGHT = "--time 8 --rest 0.5 --clients 3 --rate 60 --rate-min 2 --seed 1"
PATIENT = "--deadline 30 --recovery-ms 30000 --p99-ms 30000"


def proofs_of_valid_run(folder: Path, options: str) -> str:
    """Runs each nemesis once and demands the verdict VALID. Returns the proofs of the faults, one a line."""
    words = [*COMMAND, "--in-order", "--out", str(folder), *f"{LIGHT} {PATIENT} {options}".split()]
    ended = subprocess.run(words, check=False, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    faults = (event.value for event in load(folder / "record.jsonl").events if event.f == "fault")
    return "\n".join(fault["text"] for fault in faults if fault["phase"] == "proof")
