"""Starts load generators together, reads their results, and measures the CPU time of all processes.

Our generators and goload use the same protocol on stdin and stdout, so the same code runs and measures both
sides. It also computes the percentiles, from the raw samples of both.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import threading
from array import array
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from bench import percentiles
from bench.load import Load, shares
from bench.processes import CpuMeter, rss_bytes

ROOT = Path(__file__).parents[1]
PATIENCE_S = 1800.0
"""The time after which a generator is killed, so that a benchmark cannot hang."""


class GeneratorFailedError(RuntimeError):
    """A generator ended without a result, or printed something unexpected."""


@dataclass(frozen=True, slots=True)
class Run:
    """The result of one measurement, or of several turns.

    Attributes:
        samples: The sorted latencies in seconds. If goload mixes gets and puts, these cover only the gets.
        put_samples: The latencies of the puts in such a mix.
        elections: The number of elections, which is counted only in rows that take turns.
        resident_bytes: The memory of all servers together, at the end.
    """

    operations: int
    errors: int
    seconds: float
    samples: array[float]
    cpu_us: dict[str, float]
    said: list[dict[str, Any]]
    elections: int = 0
    put_samples: array[float] = field(default_factory=lambda: array("d"))
    resident_bytes: int = 0

    @property
    def last_error(self) -> str:
        return next((each["last_error"] for each in reversed(self.said) if each["errors"]), "")

    @property
    def rate(self) -> float:
        return self.operations / self.seconds

    @property
    def servers_cpu_us(self) -> float:
        return sum(us for name, us in self.cpu_us.items() if not name.startswith("generator"))

    @property
    def client_cpu_us(self) -> float:
        return sum(us for name, us in self.cpu_us.items() if name.startswith("generator"))

    @property
    def points(self) -> dict[str, float]:
        return percentiles.summary_ms(self.samples)

    def ms(self, percent: float) -> float:
        return percentiles.at(self.samples, percent) * 1e3


class Generator:
    """One process that generates load."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT, env={**environment}
        )
        self._watchdog = threading.Timer(PATIENCE_S, self.process.kill)
        self._watchdog.daemon = True
        self._watchdog.start()

    @property
    def pid(self) -> int:
        return self.process.pid

    def go(self, seconds: float | None = None) -> None:
        """Starts a measurement, by default of the duration that the generator was started with."""
        assert self.process.stdin is not None
        self.process.stdin.write(f"{seconds or ''}\n")
        self.process.stdin.flush()

    def expect(self, event: str) -> dict[str, Any]:
        """Reads the generator's next line, which must report `event`."""
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        if not line:
            raise GeneratorFailedError(
                f"it ended with status {self.process.wait()} before its event {event!r}"
            )
        return parsed(line, event)

    def close(self) -> None:
        """Ends the process if it is still running."""
        self._watchdog.cancel()
        if self.process.poll() is None:
            self.process.terminate()
        self.process.communicate()


def parsed(line: str, event: str) -> dict[str, Any]:
    """Parses a generator's line. Raises GeneratorFailedError if it has another event."""
    try:
        message = json.loads(line)
    except ValueError:
        raise GeneratorFailedError(f"not valid JSON: {line!r}") from None
    if not isinstance(message, dict) or message.get("event") != event:
        raise GeneratorFailedError(f"expected the event {event!r}, got {line!r}")
    return message


def joined(
    reports: Sequence[Mapping[str, Any]], samples: array[float], cpu_seconds: Mapping[str, float]
) -> Run:
    """Combines the results of generators that ran at the same time."""
    operations = sum(each["operations"] for each in reports)
    return Run(
        operations,
        sum(each["errors"] for each in reports),
        max(each["seconds"] for each in reports),
        samples,
        {name: seconds * 1e6 / operations for name, seconds in cpu_seconds.items()} if operations else {},
        [dict(each) for each in reports],
    )


def added(turns: Sequence[Run]) -> Run:
    """Combines measurements of one load that ran one after the other."""
    operations = sum(turn.operations for turn in turns)
    cpu_us: defaultdict[str, float] = defaultdict(float)
    for turn in turns:
        for name, us in turn.cpu_us.items():
            cpu_us[name] += us * turn.operations / operations
    return Run(
        operations,
        sum(turn.errors for turn in turns),
        sum(turn.seconds for turn in turns),
        array("d", sorted(sample for turn in turns for sample in turn.samples)),
        dict(cpu_us),
        [said for turn in turns for said in turn.said],
        sum(turn.elections for turn in turns),
        array("d", sorted(sample for turn in turns for sample in turn.put_samples)),
        turns[-1].resident_bytes,
    )


def ours(load: Load, generators: int) -> list[Load]:
    """Divides a load among generators."""
    loads, first = [], load.first
    for number, callers in enumerate(shares(load.callers, generators)):
        loads.append(replace(load, callers=callers, first=first, fill=load.fill and number == 0))
        first += callers
    return loads


def command(load: Load) -> list[str]:
    """Returns the command that starts a Python load generator."""
    return [sys.executable, "-m", "bench.generator", load.text()]


@contextmanager
def warm(
    commands: Callable[[int, str], list[str]], count: int, environment: Mapping[str, str] = os.environ
) -> Iterator[tuple[list[Generator], Path]]:
    """Starts generators, and yields them when all have warmed up.

    `commands` takes a generator's number and its samples file, and returns its command line.
    """
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-samples-")))
        generators = []
        for number in range(count):
            generator = Generator(commands(number, str(folder / str(number))), environment)
            stack.callback(generator.close)
            generators.append(generator)
        for generator in generators:
            generator.expect("warm")
        yield generators, folder


class Driver:
    """Runs measurements with warm generators, and meters the CPU time and memory of the servers."""

    def __init__(
        self,
        generators: Sequence[Generator],
        folder: Path,
        pids: Mapping[str, int],
        *,
        with_children: bool = False,
    ) -> None:
        self._generators, self._folder, self._with_children = generators, folder, with_children
        is_one = len(generators) == 1
        names = {"generator" if is_one else f"generator {n + 1}": g.pid for n, g in enumerate(generators)}
        self._servers = [*pids.values()]
        self._pids = {**pids, **names}

    def processes(self) -> list[int]:
        return [generator.pid for generator in self._generators]

    def measure(self, seconds: float | None = None, meanwhile: Callable[[], None] = lambda: None) -> Run:
        """Runs one measurement, and calls `meanwhile` during it."""
        meter = CpuMeter(self._pids, with_children=self._with_children)
        for generator in self._generators:
            generator.go(seconds)
        meanwhile()
        said = [generator.expect("measured") for generator in self._generators]
        used = meter.seconds()
        for generator in self._generators:
            generator.expect("written")
        of_puts = set(self._folder.glob("*.puts"))
        run = joined(said, percentiles.read(set(self._folder.iterdir()) - of_puts), used)
        resident_bytes = sum(map(rss_bytes, self._servers))
        return replace(run, put_samples=percentiles.read(of_puts), resident_bytes=resident_bytes)


@contextmanager
def driven(
    commands: Callable[[int, str], list[str]],
    count: int,
    pids: Mapping[str, int],
    environment: Mapping[str, str] = os.environ,
    *,
    with_children: bool = False,
) -> Iterator[Driver]:
    """Starts generators as `warm` does, for any number of measurements.

    With `with_children`, the CPU time of each server includes that of its child processes.
    """
    with warm(commands, count, environment) as (generators, folder):
        yield Driver(generators, folder, pids, with_children=with_children)


def driven_by_ours(
    load: Load, generators: int, pids: Mapping[str, int], environment: Mapping[str, str]
) -> AbstractContextManager[Driver]:
    """Starts Python generators that share the load."""
    loads = ours(load, generators)
    return driven(
        lambda number, samples: command(replace(loads[number], samples=samples)),
        generators,
        pids,
        environment,
    )
