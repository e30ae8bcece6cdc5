"""What a node that starts tells systemd."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from functools import partial

import pytest
from holdfast import Level
from holdfast_node.placement.cluster import PlannerRule
from holdfast_node.process.node_stats import NodeStats
from holdfast_node.process.readiness import STAGE_WAIT_S, HostStart, Stage
from holdfast_node.process.systemd import Reporter

from tests.virtual.scenarios import with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow


class Service(Reporter):
    """Starts a node as systemd does, and notes what it hears, and when."""

    def __init__(self, cluster, number: int) -> None:
        self.heard: list[tuple[float, str]] = []
        self._world = cluster.world
        start = HostStart(1, lambda: cluster.world.now, self._hear)
        super().__init__(partial(start.record, 1), start.stopping)
        cluster.nodes[number].reporter = self
        cluster.nodes[number].start()

    def _hear(self, message: str) -> None:
        self.heard += [(self._world.now, line) for line in message.split("\n")]

    def loading(self):
        return contextlib.nullcontext()  # it would start a real thread

    def times(self, prefix: str) -> list[float]:
        return [moment for moment, line in self.heard if line.startswith(prefix)]

    @property
    def status(self) -> str:
        return next(line for _, line in reversed(self.heard) if line.startswith("STATUS="))

    async def started(self) -> str:
        await until(lambda: self.times("READY=1"), "the service has started", 80)
        return self.status


async def return_behind(cluster, values: int, bytes_per_s: int) -> Service:
    """Node 3 misses so many values, and returns over slow links."""
    await cluster.lead(1)
    await cluster.nodes[3].stop()
    client = await cluster.client()
    for number in range(values):
        await client.put(f"key/{number}", bytes(50_000))
    for peer in (1, 2):
        cluster.links(peer, 3).change(bytes_per_s=bytes_per_s)
    return Service(cluster, 3)


@with_cluster()
async def test_a_node_that_cannot_catch_up_lets_the_start_time_out(cluster):
    service = await return_behind(cluster, 25, 20_000)
    await asyncio.sleep(STAGE_WAIT_S[Stage.LIMITED] + 10)

    assert "catching up" in service.status
    assert service.times("READY=1") == service.times("EXTEND_TIMEOUT_USEC=") == []


@pytest.mark.parametrize(
    ("values", "bytes_per_s", "is_by_snapshot"),
    [(150, 320_000, False), (800, 1_000_000, True)],
    ids=["log", "snapshot"],
)
@with_cluster(settings='[wal]\nsegment_bytes = "8MiB"\ntotal_bytes_max = "32MiB"')
async def test_a_node_that_is_behind_starts_when_it_has_caught_up(
    cluster, values, bytes_per_s, is_by_snapshot
):
    """The snapshot takes longer than a node waits for a majority. It reports progress all along."""
    service = await return_behind(cluster, values, bytes_per_s)
    began = cluster.world.now
    assert await service.started() == "STATUS=caught up and serving"

    moments = [began, *service.times("EXTEND_TIMEOUT_USEC="), *service.times("READY=1")]
    assert moments[-1] - began > (STAGE_WAIT_S[Stage.LIMITED] if is_by_snapshot else 5)
    assert max(later - earlier for earlier, later in itertools.pairwise(moments)) < 10
    assert ("installed the leader's snapshot" in cluster.log_of(3)) == is_by_snapshot
    for node in cluster.others(3):
        node.kill()
    alone = await cluster.client(endpoints=cluster.nodes[3].address, level=Level.ANY)
    assert (await alone.get(f"key/{values - 1}")).value == bytes(50_000)


@with_cluster(splits=["g", "n"])
async def test_a_rolling_restart_that_waits_for_systemd_keeps_the_majority(cluster):
    for number, node in cluster.nodes.items():
        assert [await other.is_ready() for other in cluster.others(number)] == [True, True]
        await node.stop()
        began, service = cluster.world.now, Service(cluster, number)

        assert await service.started() == "STATUS=caught up and serving"
        assert cluster.world.now - began < 3


@with_cluster()
async def test_hosts_that_start_one_by_one_do_not_wait_for_each_other(cluster):
    for node in cluster.nodes.values():
        node.kill()

    first = Service(cluster, 1)
    assert "no majority" in await first.started()
    for number in (2, 3):
        assert await Service(cluster, number).started() == "STATUS=caught up and serving"
    await until(lambda: "serving" in first.status, "the first node corrects its status")
    await cluster.nodes[1].stop()
    assert first.times("STOPPING=1")


@with_cluster(3)
async def test_a_removed_node_starts_and_says_so(cluster):
    """It must not announce a stop when it learns of its removal: systemd would then end it."""
    node = await cluster.join()
    await cluster.hear_of(node.id)
    await node.stop()
    await cluster.admin.drain(node.id, is_draining=True)
    await cluster.ask("RemoveNode", node=node.id)

    for _ in ("it learns of it", "it remembers"):
        service = Service(cluster, node.number)
        await service.started()
        await asyncio.sleep(5)
        assert "removed from its cluster" in service.status
        assert not service.times("STOPPING=1")
        await node.stop()


@with_cluster(splits=("h", "p"))
async def test_a_node_that_replays_its_log_gets_no_leadership_and_holds_up_no_write(cluster, monkeypatch):
    """Its port is still closed, but the planner sees a node that leads too few shards."""
    cluster.nodes[3].kill()
    client, replayed = await cluster.client(), asyncio.Event()
    await client.put_many(dict.fromkeys("aiq", "x"))
    await cluster.ask("SetPlanning", resume=[PlannerRule.BALANCE])

    async def replay_slowly(*_):
        while not replayed.is_set():  # noqa: ASYNC110 - the event belongs to another loop
            await asyncio.sleep(0.1)

    monkeypatch.setattr(NodeStats, "caught_up", replay_slowly)
    cluster.nodes[3].start()
    for _ in range(150):
        await client.put_many(dict.fromkeys("aiq", "x"), timeout_s=0.3)
        await asyncio.sleep(0.2)

    replayed.set()
    await cluster.nodes[3].ready()
    await asyncio.sleep(30)
    assert 3 in [await cluster.leader(group) for group in (2, 3, 4)]


@pytest.mark.parametrize(("starting", "fit"), [(2, 3), (3, 2)])
@with_cluster()
async def test_a_leader_that_may_choose_passes_over_a_node_that_replays(cluster, monkeypatch, starting, fit):
    await cluster.lead(1)
    cluster.nodes[starting].kill()
    monkeypatch.setattr(NodeStats, "caught_up", lambda *_: asyncio.sleep(60))
    cluster.nodes[starting].start()
    await asyncio.sleep(5)

    await cluster.ask("TransferLeader", at=1, group=2)

    assert await cluster.leader(2) == fit
