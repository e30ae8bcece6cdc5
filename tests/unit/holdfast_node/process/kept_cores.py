"""Whole nodes in virtual time, with the keepers of memory and disk."""

from __future__ import annotations

from collections.abc import Mapping

from holdfast.errors import HoldfastError
from holdfast_node.monitoring.memory import MemoryUsage
from holdfast_node.process.disk_keeper import DiskKeeper
from holdfast_node.process.memory_keeper import MemoryKeeper

from tests.unit.holdfast_node.cores import Core, Cores

VALUE = bytes(32 << 10)


class KeptCore(Core):
    """A node with a keeper. It is its own data directory."""

    limit_bytes = 1 << 40
    used_bytes = 0
    hints: Mapping[str, Mapping[int, int]] = {}

    def start(self) -> None:
        super().start()
        driver = self.core.driver
        disk = DiskKeeper(self.core, self, self.wal.options)
        keeper = MemoryKeeper(self.core, self, self.measure, lambda _: None, disk, lambda: 0)

        def check() -> None:
            list(keeper.check())
            driver.call_later(0.05, check)

        check()

    def measure(self, _least_bytes: int) -> MemoryUsage:
        return MemoryUsage(self.used_bytes, self.limit_bytes)

    def read_by_node(self, name, _kind):
        return dict(self.hints.get(name, {}))

    def write_by_node(self, name, values):
        self.hints = {**self.hints, name: dict(values)}


class KeptCores(Cores):
    def make_node(self, number: int) -> Core:
        return KeptCore(self, number)

    def limit(self, limit_bytes: int, *numbers: int) -> None:
        for node in self.on(*numbers):
            assert isinstance(node, KeptCore)
            node.limit_bytes = limit_bytes
        self.world.run_for(1.0)

    def is_refused_within(self, writes: int) -> bool:
        """Whether new keys fill the first shard."""
        for number in range(writes):
            outcome = self.write(b"a%d" % number, value=VALUE)
            if isinstance(outcome, HoldfastError) or outcome.error:
                return True
            self.world.run_for(0.1)
        return False
