"""Where the CPU of a row goes: `python -m bench.profile put-256 lget-1`. Needs py-spy.

Prints the share of each function, without those that it calls, in the SDK, the leader and a follower.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections import Counter
from dataclasses import replace
from pathlib import Path

from bench import driving
from bench.bench import Bench
from bench.rate_rows import PAIRINGS

SECONDS = 4
SHOWN = 18


def profile(name: str, pid: int, file: Path) -> None:
    options = f"record -p {pid} -d {SECONDS} -r 500 --function --nonblocking -f raw -o"
    subprocess.run(["py-spy", *options.split(), file], check=True, capture_output=True)
    own: Counter[str] = Counter()
    for line in file.read_text().splitlines():
        stack, _, count = line.rpartition(" ")
        own[stack.rpartition(";")[2]] += int(count)
    print(f"  {name}, {own.total()} samples")
    for function, count in own.most_common(SHOWN):
        print(f"    {count / own.total():4.0%} {function}")


def main(rows: list[str]) -> None:
    with tempfile.TemporaryDirectory() as folder, Bench(Path(folder)).ours() as side:
        for row in rows:
            load = replace(PAIRINGS[row].load, endpoints=side.endpoints, seconds=600, fill=True)
            with driving.warm(lambda *_, load=load: driving.command(load), 1) as ([generator], _):
                print(row)
                generator.go()
                pids = side.pids()
                chosen = {"SDK": generator.pid, "leader": pids.pop("leader"), "follower": min(pids.values())}
                for name, pid in chosen.items():
                    profile(name, pid, Path(folder, "stacks"))


if __name__ == "__main__":
    main(sys.argv[1:])
