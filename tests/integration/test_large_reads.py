"""Many large reads at the same time: the node's memory stays limited, and all are answered."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import holdfast
import pytest
from holdfast import Step

from tests.integration.process_cluster import NodeProcess, ProcessCluster, running

pytestmark = pytest.mark.slow

MIB = 1 << 20
KEYS = [f"large/{n}" for n in range(20)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with running(tmp_path_factory.mktemp("large"), nodes=1) as found:
        asyncio.run(fill(found))
        yield found


async def fill(cluster: ProcessCluster) -> None:
    async with holdfast.connect(cluster.endpoints) as client:
        await client.put_many([(key, key.encode() + bytes(MIB - 100)) for key in KEYS])


def memory_bytes(node: NodeProcess, name: str) -> int:
    """VmRSS: current memory. VmHWM: its maximum."""
    status = Path(f"/proc/{node.pid}/status").read_text()
    [line] = [line for line in status.splitlines() if line.startswith(name)]
    return 1024 * int(line.split()[1])


def test_large_reads_need_little_memory(cluster: ProcessCluster) -> None:
    """Eight clients read 480 MiB at the same time. The node never needs a quarter of that."""
    node = cluster.nodes[1]

    async def read() -> None:
        async with holdfast.connect(cluster.endpoints) as client:
            readings = await client.get_many(KEYS * 3, timeout_s=60)
            assert [reading.value[: len(key)] for reading, key in zip(readings, KEYS * 3, strict=True)] == [
                key.encode() for key in KEYS * 3
            ]

    async def all_read() -> None:
        await asyncio.gather(*(read() for _ in range(8)))

    before = memory_bytes(node, "VmRSS")
    asyncio.run(all_read())

    assert memory_bytes(node, "VmHWM") - before < 120 * MIB


def test_a_transaction_can_read_as_much_as_fits_in_a_message(cluster: ProcessCluster) -> None:
    """Larger results are refused with the limit. Other writes on the stream are answered."""

    async def main() -> None:
        async with holdfast.connect(cluster.endpoints) as client:
            steps = [Step.get(key) for key in KEYS]
            beside = asyncio.gather(*(client.put(key, b"new", return_previous=True) for key in ("a", "b")))
            fits = client.txn([], then=steps[:15])
            with pytest.raises(holdfast.InvalidError, match="answer would have"):
                await client.txn([], then=steps)
            assert [len(result.value or b"") for result in (await fits).results] == [
                len(key) + MIB - 100 for key in KEYS[:15]
            ]
            assert len(await beside) == 2

    asyncio.run(main())
