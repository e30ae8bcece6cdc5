"""What traces cost: `python -m bench.tracing_cost`. Needs Go.

It compares the CPU time per operation of two sides, each a node and a program that calls it:

- off: this checkout with its defaults. It lists slow operations.
- sampled: with a collector. One call in 1,000 is sampled, and all others are in spans that are not.

The machine's speed changes within seconds, so the sides take turns of about 60 ms on one core. Two equal
processes differ by a percent or two, so each round starts new ones, and the error is that between rounds.
The result is an upper bound. Followers would add work, but none for traces. And spans are sent every five
seconds, of which a side works only half.
"""

from __future__ import annotations

import argparse
import itertools
import os
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from bench import go_driver, holdfast_side, spread
from bench.bench import exit_on_sigterm
from bench.driving import Generator, GeneratorFailedError
from bench.processes import cpu_seconds
from bench.tracing_caller import ONE_IN
from tests.integration.collector import collecting

ROWS = {
    "lget-256": ("lget", 256, 12),
    "put-256": ("put", 256, 6),
    "lget-1": ("lget", 1, 150),
    "put-1": ("put", 1, 60),
    "unary-lget-256": ("unary", 256, 0),
}
"""The kind of call, the callers, and the calls of each in one turn."""
UNARY_TURN_S = 0.08
TURNS = 12
"""Of each side and row in a round: six times each order of the sides."""


class Cost(NamedTuple):
    """CPU seconds per operation."""

    node: float
    sdk: float


class Side:
    """A node and its program."""

    def __init__(self, name: str, cluster: holdfast_side.Holdfast, program: Generator) -> None:
        self._address, self._program = cluster.endpoints, program
        self._pids = cluster.nodes[0].pid, program.pid
        self._one_in = ONE_IN if name == "sampled" else 1 << 60

    def used(self) -> list[float]:
        return [*map(cpu_seconds, self._pids)]

    def pin(self, core: int) -> None:
        for thread in (each for pid in self._pids for each in Path(f"/proc/{pid}/task").iterdir()):
            with suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread.name), {core})

    def turn(self, kind: str, callers: int, calls: int) -> int:
        """Returns the number of operations. All sides get headers, so that their transport is the same."""
        if kind in ("unary", "fill"):
            load = go_driver.GoLoad("stub", callers)
            flags = {"traced": "true", "sampled_one_in": self._one_in, "fill": kind == "fill"}
            with go_driver.driven(load, [self._address], {}, warmup=0, **flags) as driver:
                return driver.measure(UNARY_TURN_S).operations
        process = self._program.process
        print(kind, callers, calls, file=process.stdin, flush=True)
        if not process.stdout or not process.stdout.readline():
            raise GeneratorFailedError(f"the program has ended with status {process.wait()}")
        return callers * calls


@contextmanager
def running(name: str, environment: dict[str, str], folder: Path) -> Iterator[Side]:
    with (
        tempfile.TemporaryDirectory(dir=folder) as home,
        holdfast_side.running(Path(home), nodes=1, environment=environment) as cluster,
    ):
        command = [sys.executable, "-m", "bench.tracing_caller", cluster.endpoints, name]
        program = Generator(command, cluster.cluster.environment)
        try:
            side = Side(name, cluster, program)
            side.turn("fill", 256, 0)
            side.turn(*ROWS["lget-256"])
            yield side
        finally:
            program.close()


def costs(sides: dict[str, Side], row: str, turns: int) -> dict[str, Cost]:
    """The CPU time is that of the whole row, because a side sends its spans also while it waits."""
    for side in sides.values():
        side.turn(*ROWS[row])
    before, operations = {name: side.used() for name, side in sides.items()}, dict.fromkeys(sides, 0)
    for order in itertools.islice(itertools.cycle(itertools.permutations(sides)), turns):
        for name in order:
            operations[name] += sides[name].turn(*ROWS[row])
    return {
        name: Cost(
            *((now - then) / operations[name] for now, then in zip(side.used(), before[name], strict=True))
        )
        for name, side in sides.items()
    }


def one_round(
    environments: dict[str, dict[str, str]], folder: Path, turns: int
) -> dict[str, dict[str, Cost]]:
    """By row and side."""
    with ExitStack() as stack:
        with ThreadPoolExecutor() as pool:
            started = pool.map(lambda each: stack.enter_context(running(*each, folder)), environments.items())
            sides = dict(zip(environments, started, strict=True))
        for side in sides.values():
            side.pin(max(os.sched_getaffinity(0)))
        return {row: costs(sides, row, turns) for row in ROWS}


def report(rounds: dict[str, list[dict[str, Cost]]], now: str, other: str) -> None:
    print(f"\n{f'{now} / {other}':20}{'together':>18}{'node':>18}{'SDK':>18}{'us':>8}")
    for row, found in rounds.items():
        figures = [sum, lambda cost: cost.node, lambda cost: cost.sdk]
        if row.startswith("unary"):  # the program is idle
            figures = [figures[1], figures[1]]
        cells = [
            spread.of_ratios(*([of(each[side]) for each in found] for side in (now, other))).with_noise()
            for of in figures
        ]
        us = 1e6 * statistics.mean(figures[0](each[other]) for each in found)
        print(f"{row:20}{''.join(cell.rjust(18) for cell in cells):54}{us:8.1f}")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.tracing_cost", description=__doc__)
    parser.add_argument("--seconds", type=float, default=165, help="no round starts that would end later")
    parser.add_argument("--turns", type=int, default=TURNS)
    options = parser.parse_args()
    exit_on_sigterm()
    end, took_s = time.monotonic() + options.seconds, 0.0
    go_driver.built()
    rounds: dict[str, list[dict[str, Cost]]] = defaultdict(list)
    with tempfile.TemporaryDirectory() as folder, collecting() as collector:
        environments = {
            "off": {},
            "sampled": {"OTEL_EXPORTER_OTLP_ENDPOINT": collector.http_url},
        }
        while not rounds or time.monotonic() + took_s < end:
            began = time.monotonic()
            for row, found in one_round(environments, Path(folder), options.turns).items():
                rounds[row].append(found)
            took_s = time.monotonic() - began
            print(
                f"round {len(rounds[row])}: {took_s:.0f} s, {len(collector.spans())} spans so far", flush=True
            )
    report(rounds, "sampled", "off")


if __name__ == "__main__":
    main()
