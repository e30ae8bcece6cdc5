"""Scenarios in which clients reach only the node 1, which leads no shard."""

from __future__ import annotations

import asyncio
import json
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import holdfast
from holdfast_chaos.cluster.admin import at_same_index
from holdfast_chaos.cluster.cluster import Cluster
from holdfast_chaos.cluster.holdfast_cli import checked_cli
from holdfast_chaos.cluster.links import CLIENTS, between
from holdfast_chaos.cluster.node_process import POLL_S, eventually

from tests.clients.driving import Client, Driver, Failed
from tests.clients.faults import asked

NAMESPACE = "fleet"
OLD, NEW = '{"mode": "old"}', '{"mode": "new"}'
TIMEOUT_MS = 4000
"""Of clients whose last read must fail. Their earlier calls are repeated until they succeed."""


@asynccontextmanager
async def three_nodes(home: Path):
    async with Cluster(home) as cluster:
        await cluster.start(init=True)
        await cluster.admin.pause_planner()
        words = f"namespace create {NAMESPACE} --hashed --shards 2 --noevict --timeout 60s"
        await checked_cli(*words.split(), "--endpoints", cluster.endpoints)
        await cluster.lead_all(2)
        yield cluster


async def use(name: str, driver: Driver, address: str) -> None:
    """Makes every kind of call through one address."""
    client = await asyncio.to_thread(driver.connect, endpoints=address, namespace=NAMESPACE)
    watch = client.send("watch", key=f"{name}/count")
    sums = await asyncio.gather(*(asked(client, "increment", key=f"{name}/count", by="1") for _ in range(20)))
    assert sorted(map(int, sums)) == [*range(1, 21)], name
    await eventually(
        lambda: any(event.get("value") == "20" for event in watch.events), f"{name} sees the sum"
    )

    items = {f"{name}/many/{number}": "v" for number in range(50)}
    await asked(client, "put_many", items=items)
    for level in ("LINEARIZABLE", "SESSION"):
        assert await asked(client, "get_many", keys=list(items), level=level) == ["v"] * 50, name
    assert dict(await asked(client, "scan", prefix=f"{name}/many/")) == items, name
    assert (await asked(client, "delete_prefix", prefix=f"{name}/many/"))["count"] == 50, name

    assert (await asked(client, "device_update", device=f"{name}-lamp", desired=NEW))["version"] == 1, name
    found = await asked(client, "device_get", device=f"{name}-lamp", level="SESSION")
    assert json.loads(found["desired"]) == json.loads(NEW), name
    if name != "python":
        missed = await asked(client, "device_sync", device=f"{name}-lamp", value=NEW)
        assert json.loads(missed["patch"]) == json.loads(NEW), name
        assert (await asked(client, "device_count", prefix=f"{name}-"))["total"] == 1, name
    await asked(client, "close")


# ---- ways in which a client learns of the new value ----


async def by_put(client: Client, key: str) -> None:
    await asked(client, "put", key=key, value=NEW)


async def by_get(client: Client, key: str) -> None:
    await asked(client, "get", key=key)


async def by_failed_condition(client: Client, key: str) -> None:
    try:
        await asked(client, "put", key=key, value="", if_absent=True)
    except Failed as failure:
        if failure.reason != "CONDITION_FAILED":
            raise


async def by_watch(client: Client, key: str) -> None:
    await _shows_new(client.send("watch", key=key))


async def by_device_update(client: Client, key: str) -> None:
    await asked(client, "device_update", device=key, desired=NEW)


async def by_device_get(client: Client, key: str) -> None:
    await asked(client, "device_get", device=key)


async def by_device_watch(client: Client, key: str) -> None:
    await _shows_new(client.send("device_watch", device=key))


async def _shows_new(watch) -> None:
    def is_shown() -> bool:
        return watch.done() or any("new" in (event.get("value") or "") for event in watch.events)

    await eventually(is_shown, "the watch shows the new value")
    if watch.done():
        watch.result()


OF_KEYS = (by_put, by_get, by_failed_condition, by_watch)
OF_DEVICES = (by_device_update, by_device_get, by_device_watch)


async def older_reads(cluster: Cluster, drivers: dict[str, Driver]) -> list[str]:
    """The cases in which a lagging replica answers a SESSION read with the old value."""
    cases = {
        f"{name} {way.__name__}": (driver, way)
        for name, driver in drivers.items()
        for way in OF_KEYS + OF_DEVICES
    }
    await _write_all(cluster.endpoints, cases, OLD)
    await _wait_until_level(cluster)

    # While the clients learn, they cannot reach the lagging node. So no watch waits there.
    cluster.links.cut(between({1}, {2, 3, CLIENTS}))
    await _write_all(cluster.specs[1].public_address, cases, NEW)
    clients = {}
    for key, (driver, _) in cases.items():
        settings = {"endpoints": cluster.endpoints, "namespace": NAMESPACE}
        clients[key] = await asyncio.to_thread(driver.connect, TIMEOUT_MS, **settings)
    await asyncio.gather(*(_until_served(way, clients[key], key) for key, (_, way) in cases.items()))

    cluster.links.restore(between({1}, {CLIENTS}))
    cluster.links.cut(between({CLIENTS}, {2, 3}))
    found = await asyncio.gather(*(_reads_old(clients[key], key, way) for key, (_, way) in cases.items()))
    await asyncio.gather(*(asked(client, "close") for client in clients.values()))
    return [key for key, is_old in zip(cases, found, strict=True) if is_old]


async def _wait_until_level(cluster: Cluster) -> None:
    async with asyncio.timeout(60):
        while True:
            replicas = await cluster.admin.all_replicas()
            if at_same_index(each for each in replicas if not each.is_placement):
                return
            await asyncio.sleep(POLL_S)


async def _write_all(endpoints: str, cases: dict, value: str) -> None:
    async with holdfast.connect(endpoints, namespace=NAMESPACE, timeout_s=60) as judge:
        for key, (_, way) in cases.items():
            await (judge.put(key, value) if way in OF_KEYS else judge.devices.update(key, json.loads(value)))


async def _until_served(act, *arguments):
    async with asyncio.timeout(120):
        while True:
            with suppress(Failed):
                return await act(*arguments)


async def _reads_old(client: Client, key: str, way) -> bool:
    """First shows that the client reaches the lagging replica, and that this has the old value."""

    async def read(level: str) -> str:
        if way in OF_KEYS:
            return (await asked(client, "get", key=key, level=level))["value"]
        return (await asked(client, "device_get", device=key, level=level))["desired"]

    assert "old" in await _until_served(read, "ANY"), key
    try:
        return "old" in await read("SESSION")
    except Failed:
        return False
