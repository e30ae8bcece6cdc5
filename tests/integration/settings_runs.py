"""Compares firmware with the model of settings, on real processes.

python -m tests.integration.settings_runs [FIRST END]
"""

from __future__ import annotations

import asyncio
import shutil
import sys
import tempfile
from collections import Counter
from contextlib import asynccontextmanager
from pathlib import Path

from holdfast_chaos.cluster.cluster import Cluster
from holdfast_chaos.cluster.worker_process import WorkerProcess

from tests.property.settings_on_nodes import OnNodes, perform

STEPS = 45


class OnProcesses(OnNodes):
    def __init__(self, cluster):
        super().__init__(cluster, cluster.home)
        self._worker = WorkerProcess(1, cluster.home, {}, {"HOLDFAST_ENDPOINTS": cluster.endpoints})

    @asynccontextmanager
    async def worker(self, _):
        self._worker.start()
        try:
            yield
        finally:
            self._worker.kill()

    async def start_for_restore(self):
        nodes = self.cluster.nodes.values()
        for node in nodes:
            node.kill()
            shutil.rmtree(node.spec.data)
        for node in nodes:
            node.start(flags=("--config", str(node.spec.config), "--restore"))
        await self.await_placement()


async def _run(seed, folder):
    async with Cluster(folder) as cluster:
        await cluster.start(init=True)
        return await perform(seed, OnProcesses(cluster), STEPS)


def run(seed):
    """Counts the kinds of steps and faults. Raises AssertionError, and then leaves the logs."""
    folder = Path(tempfile.mkdtemp(prefix="holdfast-settings-"))
    try:
        counts = asyncio.run(_run(seed, folder))
    except Exception as exc:
        exc.add_note(f"the logs of seed {seed} are in {folder}")
        raise
    shutil.rmtree(folder)
    return counts


if __name__ == "__main__":
    seeds = range(*map(int, sys.argv[1:] or [1]))
    sys.stdout.write(f"{len(seeds)} seeds agree: {dict(sum(map(run, seeds), Counter()))}\n")
