"""The time and memory of `holdfast device import` and `export`: `python -m bench.device_import`.

The shadows are an array in one line, JSON Lines, or a folder. Each has 10 desired and 10 reported fields with
their times. Each round imports into a new namespace.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from bench import spread
from bench.bench import Bench
from bench.processes import CpuMeter, cpu_seconds, peak_rss_bytes

FIELDS = 10
LOOK_S = 0.05


def shadows(count: int) -> Iterator[dict[str, object]]:
    for number in range(count):
        values = {f"setting{at}": (number + at) % 100 for at in range(FIELDS)}
        times = {name: {"timestamp": 1_700_000_000 + number + at % 3} for at, name in enumerate(values)}
        yield {
            "thingName": f"lamp-{number}",
            "state": {"desired": values, "reported": values},
            "metadata": {"desired": times, "reported": times},
            "version": 1 + number % 1000,
        }


def write_shadows(path: Path, count: int, form: str) -> None:
    if form == "folder":
        path.mkdir()
        for shadow in shadows(count):
            (path / f"{shadow.pop('thingName')}.json").write_text(json.dumps(shadow))
        return
    first, between, last = ("[", ",", "]") if form == "array" else ("", "\n", "\n")
    with path.open("w") as output:
        for number, shadow in enumerate(shadows(count)):
            output.write((between if number else first) + json.dumps(shadow))
        output.write(last)


def run(endpoints: str, *words: str) -> dict[str, float]:
    """Runs a command. Its figures come from /proc, because `wait4` would count this process's memory too."""
    began, peak, cpu_s = time.monotonic(), 0, 0.0
    command = sys.executable, "-m", "holdfast_cli", *words, "--endpoints", endpoints, "-o", "json"
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        while process.returncode is None:
            peak, cpu_s = max(peak, peak_rss_bytes(process.pid)), cpu_seconds(process.pid)
            with suppress(subprocess.TimeoutExpired):
                process.wait(LOOK_S)
    assert not process.returncode, words
    return {"seconds": time.monotonic() - began, "peak MB": peak / 1e6, "CPU s": cpu_s}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.device_import", description=__doc__)
    parser.add_argument("--devices", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--form", choices=("array", "lines", "folder"), default="array")
    options = parser.parse_args()
    figures: dict[str, list[dict[str, float]]] = {"import": [], "export": []}
    with tempfile.TemporaryDirectory() as folder, Bench(Path(folder)).ours() as side:
        files = {"import": Path(folder, "shadows"), "export": Path(folder, "fleet.json")}
        write_shadows(files["import"], options.devices, options.form)
        for number in range(options.rounds):
            name = f"fleet{number}"
            run(side.endpoints, "namespace", "create", name, "--hashed", "--noevict", "--shards", "3")
            for verb, file in files.items():
                meter = CpuMeter(side.pids())
                found = run(side.endpoints, "device", verb, str(file), "-n", name)
                figures[verb].append(found | {"nodes' CPU s": sum(meter.seconds().values())})
            assert files["export"].read_bytes().count(b"\n") == options.devices + 2, "devices are missing"
    for verb, rounds in figures.items():
        medians = (f"{name} {spread.of([each[name] for each in rounds])}" for name in rounds[0])
        print(f"{verb} of {options.devices} devices: {', '.join(medians)}")


if __name__ == "__main__":
    main()
