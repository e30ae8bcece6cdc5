"""Where the CPU of a row goes: `python -m bench.profile put-256 unary-put-any`. Needs py-spy.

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

from bench import growth_rows, unary_rows
from bench.bench import Bench
from bench.go_driver import Asked
from bench.load import Load
from bench.rate_rows import PAIRINGS

SECONDS = 4
SHOWN = 12
FOLDER = re.compile(r"\((holdfast\w*/\w+|\w+)")


def setting(row: str) -> tuple[unary_rows.Paired, Load | Asked]:
    """The cluster and the load of a row."""
    if paired := unary_rows.PAIRED.get(row):
        return paired, paired.calls.asked("Holdfast")
    if row in growth_rows.SHARDED:
        return unary_rows.Paired(unary_rows.MIXED, growth_rows.SHARDS), growth_rows.SHARDED[row]
    return unary_rows.Paired(unary_rows.MIXED), PAIRINGS[row].load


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
        folders[found[1] if (found := FOLDER.search(function)) else "other"] += int(count)
    print(f"  {name}, {functions.total()} samples")
    print("    " + ", ".join(f"{each} {n / folders.total():.0%}" for each, n in folders.most_common(SHOWN)))
    for function, count in functions.most_common(SHOWN):
        print(f"    {count / functions.total():4.0%} {function}")


def main(rows: list[str]) -> None:
    for row in rows:
        cluster, load = setting(row)
        with (
            tempfile.TemporaryDirectory() as name,
            cluster.start(Bench(folder := Path(name)))() as side,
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
