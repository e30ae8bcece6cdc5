"""A simulated cluster whose namespace has a quota."""

from __future__ import annotations

from collections import Counter
from typing import Any

from holdfast.errors import Reason
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.placement.cluster import PlannerRule
from holdfast_node.placement.commands import SetPlanning, StartPlan
from holdfast_node.placement.plan import Kind, Part, Shape

from tests.unit.holdfast_node.cores import Cores
from tests.unit.holdfast_node.scripted import put

SIZE = 1000  # what each key counts for
CUTS = tuple("bcdefgh")
OK, FULL, BUSY = 0, Reason.OUT_OF_SPACE, Reason.BUSY


class Limited(Cores):
    """A cluster with one limited namespace. Each shard is named by the letter with which its keys start."""

    def __init__(self, splits: tuple[str, ...] = CUTS, **space: Any) -> None:
        super().__init__(placement=True, splits=splits, **space)
        self.ask(SetPlanning(pause=tuple(PlannerRule)))
        self.written = 0
        self.results: list[Any] = []

    def rows(self) -> list[Any]:
        return list(self.conducting().core.placement.state.shards_of("default"))  # type: ignore[union-attr]

    def states(self) -> list[Any]:
        return [self.led(row.group).shard(row.group).state for row in self.rows()]

    def counts(self) -> list[int]:
        return [state.key_count for state in self.states()]

    def load(self, letters: str, count: int, size: int = SIZE, ttl_ms: int = 0) -> Counter[int]:
        """Sends a frame of new keys for each letter, all at once. Returns how often each error occurred."""
        told: list[Any] = []
        groups = [max((r.start, r.group) for r in self.rows() if r.start <= c.encode())[1] for c in letters]
        for letter, group, node in zip(letters, groups, list(map(self.led, groups)), strict=True):
            shard = node.shard(group)
            keys = [f"{letter}{self.written + i:05}".encode() for i in range(count)]
            self.written += count
            puts = [put(key, bytes(size - 70), stamp_ms=shard.stamp_ms(), ttl_ms=ttl_ms) for key in keys]
            data = [each.SerializeToString() for each in puts]
            ops = list(map(decode_operation, data))
            shard.write(b"", 0, data, ops, node.monotonic() + 5, lambda results, _: told.append(results))
        self.until(lambda: len(told) == len(letters))
        self.results = [result for results in told for result in results]
        return Counter(result.error for result in self.results)

    def rest(self, seconds: float) -> None:
        self.world.run_until(lambda: False, seconds)

    def reshape(self, kind: Kind, sources: list[Any], cuts: list[bytes]) -> None:
        state = self.conducting().core.placement.state  # type: ignore[union-attr]
        bounds = [sources[0].start, *cuts, sources[-1].end]
        parts = tuple(Part(*bounds[i : i + 2], sources[0].replicas) for i in range(len(cuts) + 1))
        self.ask(StartPlan(Shape(kind, tuple(row.group for row in sources), parts, state.epoch), "test", 0))
        self.until(lambda: not state.plans, 30)
