"""What every row uses: the options, a folder on the disk, and the sides.

After a side has ended, its data is deleted and the disk synced, so that deletions do not slow down the fsync
of the next one.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench import etcd_side, holdfast_side, redis_side
from bench.etcd_side import Etcd
from bench.go_driver import PeerAbsentError
from bench.holdfast_side import Holdfast
from bench.redis_side import Redis
from bench.result import RowResult
from bench.turns import Row, Runs, Schedule, Start, compared


@dataclass(frozen=True)  # no slots: the command line reads the defaults off the class
class Bench:
    """The options of a benchmark, and access to both sides.

    Attributes:
        rounds, turns, turn_seconds: of rows that take turns; see turns.py.
        seconds: of a measurement that takes no turns.
        scale: multiplies the keys and times of big rows; below 1 the figures mean nothing.
        keep: receives the results of rows, also those of the rounds so far.
    """

    folder: Path
    rounds: int = 5
    turns: int = 2
    turn_seconds: float = 1.0
    seconds: float = 4.0
    warmup: float = 1.0
    generators: int = 1
    mixed_rate: float = 36_000
    mixed_seconds: float = 60.0
    secured_seconds: float = 120.0
    scale: float = 1.0
    keep: Callable[[Sequence[RowResult]], None] = lambda _: None

    def say(self, text: str) -> None:
        print(f"    {text}", flush=True)

    @contextmanager
    def _home(self) -> Iterator[Path]:
        home = Path(tempfile.mkdtemp(dir=self.folder))
        try:
            yield home
        finally:
            shutil.rmtree(home, ignore_errors=True)
            os.sync()

    @contextmanager
    def ours(
        self,
        *,
        nodes: int = 3,
        splits: tuple[str, ...] = (),
        budget_bytes: int = 0,
        leases: bool = False,
        module: str = "holdfast_node",
        environment: dict[str, str] | None = None,
    ) -> Iterator[Holdfast]:
        with (
            self._home() as home,
            holdfast_side.running(
                home,
                self.generators,
                nodes=nodes,
                splits=splits,
                budget_bytes=budget_bytes,
                leases=leases,
                module=module,
                environment=environment,
            ) as side,
        ):
            yield side

    @contextmanager
    def secured(self) -> Iterator[tuple[Holdfast, dict[str, str]]]:
        with self._home() as home, holdfast_side.secured(home) as side_and_credentials:
            yield side_and_credentials

    @contextmanager
    def etcd(self) -> Iterator[Etcd]:
        with self._home() as home, etcd_side.running(home) as side:
            yield side

    @contextmanager
    def redis(self) -> Iterator[Redis]:
        with self._home() as home, redis_side.running(home) as side:
            yield side

    @property
    def schedule(self) -> Schedule:
        return Schedule(self.rounds, self.turns, self.turn_seconds, self.warmup)

    def beside(
        self,
        peer: str,
        rows: Mapping[str, Row],
        ours: Mapping[str, Start] | None = None,
        after_round: Callable[[dict[str, Runs]], None] = lambda _: None,
    ) -> tuple[dict[str, Runs], str]:
        """Our sides and a peer in turns. If the peer is missing: one round of ours, and the reason."""
        ours = ours or {Holdfast.name: self.ours}
        theirs: Start = {Etcd.name: self.etcd, Redis.name: self.redis}[peer]
        try:
            return compared(self.schedule, {peer: theirs, **ours}, rows, after_round), ""
        except PeerAbsentError as problem:
            return compared(self.schedule._replace(rounds=1), ours, rows), str(problem)


def exit_on_sigterm() -> None:
    """Turns SIGTERM into an exit, so that nodes and peers are stopped."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))
