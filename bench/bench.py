"""What every row uses: the options, a folder on the disk, and both sides, one at a time.

Invariant: Holdfast and a peer never run at the same time. Before the next side starts, the data of the last
one is deleted and the disk synced, so deletions never slow down the other side's fsync.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from bench import etcd_side, holdfast_side, redis_side
from bench.etcd_side import Etcd
from bench.holdfast_side import Holdfast
from bench.quiet import wait
from bench.redis_side import Redis

A = TypeVar("A")
B = TypeVar("B")
SETTLE_S = 1.0


@dataclass(frozen=True)  # no slots: the command line reads the defaults off the class
class Bench:
    """The options of a benchmark, and access to both sides.

    Attributes:
        scale: multiplies the keys and times of big rows; below 1 the figures mean nothing.
    """

    folder: Path
    rounds: int = 3
    seconds: float = 4.0
    warmup: float = 1.5
    generators: int = 1
    mixed_rate: float = 36_000
    mixed_seconds: float = 60.0
    secured_seconds: float = 120.0
    scale: float = 1.0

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
            wait(SETTLE_S)

    @contextmanager
    def ours(
        self,
        *,
        splits: tuple[str, ...] = (),
        budget_bytes: int = 0,
        module: str = "holdfast_node",
        environment: dict[str, str] | None = None,
    ) -> Iterator[Holdfast]:
        with (
            self._home() as home,
            holdfast_side.running(
                home,
                self.generators,
                splits=splits,
                budget_bytes=budget_bytes,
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

    def in_turn(
        self, ours: Callable[[Holdfast], A], theirs: Callable[[Etcd], B], splits: tuple[str, ...] = ()
    ) -> tuple[list[A], list[B]]:
        """Alternating rounds, each on a fresh cluster."""
        mine: list[A] = []
        others: list[B] = []
        for _ in range(self.rounds):
            with self.ours(splits=splits) as side:
                mine.append(ours(side))
            with self.etcd() as etcd:
                others.append(theirs(etcd))
        return mine, others


def exit_on_sigterm() -> None:
    """Turns SIGTERM into an exit, so that nodes and peers are stopped."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))
