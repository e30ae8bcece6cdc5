"""The probes of a node that reads a long log after kill -9."""

from __future__ import annotations

import signal
from pathlib import Path

import holdfast
import pytest

from tests.integration.process_cluster import NodeProcess, eventually, running, with_client

pytestmark = pytest.mark.slow


def test_a_node_is_alive_while_it_catches_up_and_ready_when_it_serves(tmp_path: Path) -> None:
    """After a crash with a long log, it answers all health checks. When it is ready, it serves reads."""
    with running(tmp_path, nodes=1) as cluster:
        with_client(cluster, _load)
        node = cluster.nodes[1]
        node.signal(signal.SIGKILL)
        node.reap()

        node.start()
        eventually(lambda: _answers(node), "it answers probes")
        alive = []

        def ready() -> bool:
            alive.append(node.ask("/healthz")[0])
            return node.ask("/readyz")[0] == 200

        eventually(ready, "it is ready")

        assert set(alive) == {200}
        with_client(cluster, _last_key)


def _answers(node: NodeProcess) -> bool:
    try:
        node.ask("/healthz")
    except OSError:
        return False
    return True


async def _load(client: holdfast.Client) -> None:
    for first in range(0, 100_000, 5000):
        await client.put_many([(f"much/{n}", b"x") for n in range(first, first + 5000)])


async def _last_key(client: holdfast.Client) -> None:
    assert (await client.get("much/99999")).value == b"x"
