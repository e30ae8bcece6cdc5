"""What the runs share: their cache, the programs that they need, and the record of their steps."""

# ruff: noqa: T201 - it reports to the terminal

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
CACHE = ROOT / ".cache/engines"


def run(*command: str | Path, **options) -> str:
    """Runs a program on this machine. Returns its standard output."""
    ended = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    line = " ".join(map(str, command))
    assert not ended.returncode, f"{line}: exit code {ended.returncode}\n{ended.stdout}{ended.stderr}"
    return ended.stdout


def require(**packages: str) -> None:
    """Ends the run unless these programs are installed. Each value is the Debian package of its program."""
    missing = [package for program, package in packages.items() if shutil.which(program) is None]
    if missing:
        raise SystemExit(f"programs are missing: apt-get install --no-install-recommends {' '.join(missing)}")


def from_conda_forge(name: str, *packages: str) -> Path:
    """Installs the packages into the cache, once. Returns the folder with their programs."""
    prefix = CACHE / name
    if not (prefix / "complete").exists():
        if shutil.which("micromamba") is None:
            raise SystemExit(f"micromamba is missing: it installs {', '.join(packages)} from conda-forge")
        shutil.rmtree(prefix, ignore_errors=True)
        run("micromamba", "create", "--yes", "--prefix", prefix, "--channel", "conda-forge", *packages)
        (prefix / "complete").touch()
    return prefix / "bin"


class Steps:
    """Prints each step, and adds it to results.jsonl as soon as it ends.

    Attributes:
        folder: has the results and the logs of this run. It is emptied first.
    """

    def __init__(self, engine: str) -> None:
        self.folder = CACHE / "runs" / engine
        shutil.rmtree(self.folder, ignore_errors=True)
        self.folder.mkdir(parents=True)
        print(f"results and logs: {self.folder}", flush=True)

    @contextlib.contextmanager
    def step(self, claim: str) -> Iterator[dict[str, object]]:
        """The block asserts the claim. It may note what it has seen in the dictionary."""
        seen: dict[str, object] = {}
        began, verdict = time.monotonic(), "failed"
        try:
            yield seen
            verdict = "passed"
        finally:
            seconds = round(time.monotonic() - began)
            with (self.folder / "results.jsonl").open("a") as file:
                print(json.dumps({"claim": claim, "verdict": verdict, "seconds": seconds, **seen}), file=file)
            print(f"{verdict} {seconds:4} s  {claim}", *seen.values(), sep="; ", flush=True)
