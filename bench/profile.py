"""Shows where the CPU time of a row goes: `python -m bench.profile put-256`. It needs py-spy.

Prints the share of each folder and function, without the functions that it calls: in all nodes together, and
in the SDK. A system call counts for its caller.
"""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from bench import earlier
from bench.bench import Bench
from bench.go_driver import GoLoad
from bench.holdfast_side import Setup
from bench.load import Load

SECONDS = 4
SHOWN = 12
FOLDER = re.compile(r"\((holdfast\w*/\w+|\w+)")


def setting(row: str) -> tuple[Setup | None, Load | GoLoad]:
    """Returns the cluster setup and the load of a row, or exits if the row is unknown."""
    for setup, loads in earlier.LOADS.items():
        if row in loads:
            return setup, loads[row]
    sys.exit(f"unknown row: {row}; available are {', '.join(earlier.ROWS)}")


def recording(pid: int, folder: Path) -> subprocess.Popen[bytes]:
    options = f"record -p {pid} -d {SECONDS} -r 100 --function --nonblocking -f raw -o"
    return subprocess.Popen(["py-spy", *options.split(), folder / str(pid)], stdout=subprocess.DEVNULL)


def show(name: str, files: Sequence[Path]) -> None:
    functions: Counter[str] = Counter()
    folders: Counter[str] = Counter()
    for line in (line for file in files for line in file.read_text().splitlines()):
        stack, _, count = line.rpartition(" ")
        function = stack.rpartition(";")[2]
        functions[function] += int(count)
        folders[match[1] if (match := FOLDER.search(function)) else "other"] += int(count)
    print(f"  {name}, {functions.total()} samples")
    print("    " + ", ".join(f"{each} {n / folders.total():.0%}" for each, n in folders.most_common(SHOWN)))
    for function, count in functions.most_common(SHOWN):
        print(f"    {count / functions.total():4.0%} {function}")


def main(rows: list[str]) -> None:
    for row in rows:
        setup, load = setting(row)
        with (
            tempfile.TemporaryDirectory() as name,
            earlier.started(Bench(folder := Path(name)), setup) as side,
            side.driven(load, 0.5, fill=True) as driver,
        ):
            chosen = {"nodes": side.processes(), "SDK": driver.processes() if isinstance(load, Load) else []}
            recorders = [recording(pid, folder) for pids in chosen.values() for pid in pids]
            driver.measure(SECONDS + 0.5)
            if any([recorder.wait() for recorder in recorders]):  # noqa: C419 - waits for all
                sys.exit("py-spy has failed")
            print(row)
            for who, pids in chosen.items():
                if pids:
                    show(who, [folder / str(pid) for pid in pids])


if __name__ == "__main__":
    main(sys.argv[1:])
