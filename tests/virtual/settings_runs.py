"""Compares firmware with the model of settings, on whole nodes and a whole worker in virtual time.

python -m tests.virtual.settings_runs [FIRST END]
"""

from __future__ import annotations

import sys
from collections import Counter
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import patch

from holdfast._shared import system
from holdfast_worker import holder, worker
from holdfast_worker.config import Config

from tests.property.settings_on_nodes import OnNodes, perform
from tests.virtual import world as virtual
from tests.virtual.scenarios import ScenarioCluster

WORKER = 9
"""The worker's number among the world's processes."""


class InVirtualTime(OnNodes):
    @asynccontextmanager
    async def worker(self, _):
        async def work():
            await worker.WorkerProcess(Config(), self.connect).run()

        world = self.cluster.world
        loop = world.start_process(WORKER)
        loop.create_task(work())
        try:
            yield
        finally:
            world.end_process(loop)

    async def start_for_restore(self):
        nodes = self.cluster.nodes.values()
        for node in nodes:
            self.cluster.wipe(node)
        for node in nodes:
            node.config = f"restore = true\n{node.config}"
            node.start()
        await self.await_placement()
        for node in nodes:
            node.config = node.config.removeprefix("restore = true\n")


def run(seed, steps=45):
    """Counts the kinds of steps and faults. Raises AssertionError."""

    async def main(world):
        async with ScenarioCluster(world, (1, 2, 3), (), "") as cluster:
            await cluster.start(init=True)
            return await perform(seed, InVirtualTime(cluster, world.folder), steps)

    clock = SimpleNamespace(monotonic=lambda: system.monotonic())  # noqa: PLW0108 - the world replaces it
    try:
        with patch.object(worker, "time", clock), patch.object(holder, "time", clock):
            return virtual.run(main, seed)
    except Exception as exc:
        exc.add_note(f"repeat with: python -m tests.virtual.settings_runs {seed} {seed + 1}")
        raise


if __name__ == "__main__":
    seeds = range(*map(int, sys.argv[1:] or [30]))
    sys.stdout.write(f"{len(seeds)} seeds agree: {dict(sum(map(run, seeds), Counter()))}\n")
