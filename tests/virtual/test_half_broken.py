"""One node is half alive. Whoever cannot serve a call passes it on, or refuses it at once.

Node 1 has the fault. It is the first endpoint, and leads a shard and the placement group. The planner runs.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from typing import NamedTuple

import pytest
from holdfast_chaos.cluster.links import CLIENTS, between

from tests.virtual.callers import KEYS, SPLITS, Callers, Ended
from tests.virtual.scenarios import SEED, ScenarioCluster
from tests.virtual.world import run, until

pytestmark = pytest.mark.slow

QUICK_S = 0.5
OBSERVED_S = 5.0


async def catching_up(cluster, writer) -> None:
    """It returns, and needs longer than the test lasts for what it has missed."""
    await cluster.nodes[1].stop()
    for key in KEYS * 2:
        await writer.put(f"{key}/large", bytes(1_000_000))
    for node in cluster.others(1):
        cluster.links(node.number, 1).change(bytes_per_s=300_000)
    cluster.nodes[1].start()
    await until(lambda: cluster.nodes[1]._has_opened_ports, "node 1 opens its ports")


async def disk_full(cluster, writer) -> None:
    node = cluster.nodes[1]
    node.disk.space = node.disk.used()
    while "writes are refused" not in cluster.log_of(1):
        await writer.put("2/large", bytes(500_000))
        await asyncio.sleep(0.1)


def slow_disk(seconds: float):
    async def begin(cluster, _) -> None:
        cluster.nodes[1].loop.job_seconds = seconds, seconds

    return begin


def cut(pairs: Callable[[list[int]], set[tuple[int, int]]]):
    """pairs: of the other nodes."""

    async def begin(cluster, _) -> None:
        cluster.links.cut(pairs([node.number for node in cluster.others(1)]))

    return begin


class Fault(NamedTuple):
    """is_first: it begins before the callers do. serves: a caller that has only node 1 is served."""

    begin: Callable
    settled_s: float = 3.0
    serves: bool = True
    is_first: bool = False


FAULTS = {
    "catching up": Fault(catching_up, is_first=True),
    "disk full": Fault(disk_full),
    "disk slow": Fault(slow_disk(0.7), settled_s=5.0),
    "disk very slow": Fault(slow_disk(2.0), settled_s=5.0),
    "disk hangs": Fault(slow_disk(60.0), settled_s=5.0),
    "one link broken": Fault(cut(lambda _: between([1], [2]))),
    "one link broken one way": Fault(cut(lambda _: {(2, 1)})),
    "sends nothing": Fault(cut(lambda others: {(1, other) for other in others}), serves=False),
    "receives nothing": Fault(cut(lambda others: {(other, 1) for other in others}), serves=False),
    "cut off": Fault(cut(lambda others: between([1], others)), serves=False),
    "unreachable for clients": Fault(cut(lambda _: between([1], [CLIENTS]))),
}


async def prepared(cluster):
    """Returns clients that no fault affects, of the namespaces `default` and `fleet`."""
    await cluster.start(init=True)
    await (await cluster.admin_client()).create_namespace("fleet", shards=3, hashed=True, eviction="noevict")
    for shard in await cluster.shards():
        await cluster.lead(shard.replicas[0].node, shard.group)
    await cluster.lead(1, (await cluster.admin.placement_group()).group)
    healthy = ",".join(node.address for node in cluster.others(1))
    return await cluster.client(endpoints=healthy), await cluster.client("fleet", endpoints=healthy)


async def start_callers(cluster, callers: Callers, name: str, writer, fleet) -> None:
    # Whether a stub leaves a silent address is a matter of its gRPC library: tests/clients/half_broken.py.
    numbers = [] if name == "unreachable for clients" else list(cluster.numbers)
    if numbers:
        callers.start_stub("stub", numbers)
        callers.start_stub("stub at node 1", [1])
        callers.start_stream("stream at node 1", 1)
    callers.start_stub("stub at node 2", [2])
    callers.start_stream("stream at node 2", 2)
    await callers.start_sdk()
    callers.start_commands()
    await callers.start_watches(numbers, writer, fleet)


def complaints(fault: Fault, calls: dict[str, list[Ended]]) -> Iterator[str]:
    """All calls end as they should, 99 % of them quickly, and none takes twice as long."""
    slow = [(name, call.took_s) for name, own in calls.items() for call in own if call.took_s >= QUICK_S]
    if len(slow) > sum(map(len, calls.values())) / 100 or any(took_s >= 2 * QUICK_S for _, took_s in slow):
        yield f"slow: {Counter(name for name, _ in slow)}, up to {max(took_s for _, took_s in slow):.2f} s"
    for name, own in sorted(calls.items()):
        if "at node 1" in name and not fault.serves:
            wrong = [call for call in own if "majority" not in call.failure]
        else:
            wrong = [call for call in own if call.failure]
        if wrong:
            yield f"{name}: {len(wrong)} of {len(own)} ended like {wrong[-1].failure!r}"


@pytest.mark.parametrize("nodes", [3, pytest.param(5, marks=pytest.mark.extended)])
@pytest.mark.parametrize("name", FAULTS)
def test_calls_are_quick_and_succeed_soon_after_a_fault_of_one_node(name, nodes):
    fault = FAULTS[name]

    async def scenario(world) -> None:
        async with ScenarioCluster(world, range(1, nodes + 1), SPLITS, "") as cluster:
            writer, fleet = await prepared(cluster)
            async with asyncio.TaskGroup() as tasks:
                callers = Callers(cluster, tasks)
                if not fault.is_first:
                    await start_callers(cluster, callers, name, writer, fleet)
                    await asyncio.sleep(0.5)
                await fault.begin(cluster, writer)
                world.say(f"the fault has begun: {name}")
                settled_at = asyncio.get_running_loop().time() + fault.settled_s
                if fault.is_first:
                    await start_callers(cluster, callers, name, writer, fleet)
                await asyncio.sleep(fault.settled_s + OBSERVED_S)
                callers.stop()
            judged = {of: [c for c in calls if c.began >= settled_at] for of, calls in callers.calls.items()}
            assert all(judged.values())
            found = list(complaints(fault, judged))
            assert not found, "\n".join(found)

    run(scenario, SEED)
