"""Fuzzes the decoders that face the network, one after the other. See docs/internals/testing.md."""

from __future__ import annotations

import argparse
import importlib.util
import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.fuzz.catalog import NAMES


def fuzz(name: str, seconds: int, folder: Path) -> dict[str, object]:
    """Runs one target in a process of its own, because libFuzzer never returns."""
    (folder / "findings").mkdir(parents=True, exist_ok=True)
    started = time.monotonic()
    with (folder / "log").open("w") as log, TemporaryDirectory() as scratch:
        command = [sys.executable, "-m", "tests.fuzz.engine", name, str(seconds), str(folder)]
        variables = os.environ | {"TMPDIR": scratch}
        status = subprocess.run(command, env=variables, stdout=log, stderr=log, check=False).returncode
    progress = re.findall(r"#(\d+)\s+\w+\s+cov: (\d+)", (folder / "log").read_text(errors="replace"))
    inputs, edges = map(int, progress[-1]) if progress else (0, 0)
    return {
        "target": name,
        "seconds": round(time.monotonic() - started),
        "inputs": inputs,
        "edges": edges,
        "findings": len(list((folder / "findings").iterdir())),
        "status": status,
    }


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument("targets", nargs="*", default=NAMES, help=f"default: {' '.join(NAMES)}")
    parser.add_argument("--seconds", type=int, default=150, help="for each target")
    parser.add_argument("--out", type=Path, default=Path(".cache/fuzz"), help="for corpus, logs and findings")
    options = parser.parse_args()
    if unknown := set(options.targets) - set(NAMES):
        parser.error(f"no such target: {', '.join(sorted(unknown))}")
    if importlib.util.find_spec("atheris") is None:
        parser.error("a campaign needs atheris: pip install atheris")
    failed = False
    for name in options.targets:
        result = fuzz(name, options.seconds, options.out / name)
        with (options.out / "results.jsonl").open("a") as results:
            print(json.dumps(result), file=results)
        print(json.dumps(result), flush=True)  # noqa: T201
        failed |= bool(result["findings"] or result["status"])
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
