"""The faults, through which all clients go together while they increment counters and watch them.

Beside that they make a history for the checkers of the chaos harness (histories.py).

A fault lasts until every package has served calls and its watch has shown them, so none passes by waiting for
the end. At full length it also lasts its stated time, and the clients have their default timeouts.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import time
import uuid
from collections import Counter, defaultdict
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from functools import partial

import holdfast
from holdfast_chaos.cluster.cluster import Cluster
from holdfast_chaos.cluster.holdfast_cli import checked_cli
from holdfast_chaos.cluster.links import between
from holdfast_chaos.cluster.node_process import eventually

from tests.clients.driving import ANSWER_S, PATIENT_MS, Client, Driver, Failed
from tests.clients.histories import BareStream, DeviceHistory, History

NAMESPACE = "counters"
BARE_STREAM = "bare stream"
KEYS = 48
CALLERS = 4
PACE_S = 0.15  # of a caller: a package makes 26 calls a second
OUTAGE_S = 90
BEFORE_S = 3  # before a cut, to show whether this machine keeps the pace at all


class Load:
    """The increments of one client during one fault, and what became of them."""

    def __init__(self, client: Client, *, is_bare: bool) -> None:
        self.client, self.is_bare = client, is_bare
        self.prefix = f"{uuid.uuid4().hex[:8]}/"
        self.sums: dict[str, list[int]] = defaultdict(list)
        self.calls: list[tuple[float, float]] = []  # begin and end of each success
        self.failures: list[Failed] = []
        self.failed_at: list[float] = []  # when each of them began
        self.wrong_counters: list[str] = []
        self.gaps: list[str] = []
        self.is_over = False
        self._unknown: Counter[str] = Counter()
        self._keys = [f"{self.prefix}{number}" for number in range(KEYS)]
        self._turns = itertools.cycle(self._keys)

    async def prepare(self, judge: holdfast.Client) -> None:
        await judge.put_many(dict.fromkeys(self._keys, "0"))
        if not self.is_bare:
            self._watch = self.client.send("watch", prefix=self.prefix)
            await self.shown(dict.fromkeys(self._keys, 0))

    async def call_in_turn(self, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        while not self.is_over:
            key, began = next(self._turns), time.monotonic()
            try:
                number = int(await self._increment(key))
                self.sums[key].append(number)
                self.calls.append((began, time.monotonic()))
            except Failed as failure:
                self.failures.append(failure)
                self.failed_at.append(began)
                self._unknown[key] += failure.outcome != "REFUSED"
            await asyncio.sleep(began + PACE_S - time.monotonic())

    async def _increment(self, key: str) -> str:
        if not self.is_bare:
            return await asked(self.client, "increment", key=key, by="1")
        request = {"key": key, "namespace": NAMESPACE, "idempotency_key": str(uuid.uuid4())}
        try:
            return await asked(self.client, "bare_increment", **request)
        except Failed as failure:  # no service config can repeat a call whose deadline has passed
            if "DEADLINE_EXCEEDED" not in str(failure):
                raise
            return await asked(self.client, "bare_increment", **request)

    def _watched(self) -> dict[str, list[int]]:
        if self._watch.done():
            raise AssertionError(f"the watch has ended: {self._watch.exception()}")
        values = defaultdict(list)
        for event in self._watch.events[:]:
            if event.get("key"):
                values[event["key"]].append(int(event["value"]))
        return values

    async def shown(self, counters: dict[str, int]) -> None:
        def has_all() -> bool:
            watched = self._watched()
            return all(max(watched[key], default=-1) >= number for key, number in counters.items())

        await eventually(has_all, f"the watch of {self.client} shows all increments")

    async def progress(self, calls: int) -> None:
        goal = len(self.calls) + calls
        await eventually(lambda: len(self.calls) >= goal, f"{self.client} serves calls")
        await self.shown({key: max(sums) for key, sums in self.sums.items()})

    async def check(self, judge: holdfast.Client) -> None:
        rows = await judge.get_many(self._keys)
        stored = {key: int(row.value) for key, row in zip(self._keys, rows, strict=True)}
        for key, number in stored.items():
            sums = self.sums[key]
            is_once = len(set(sums)) == len(sums) and max(sums, default=0) <= number
            if not is_once or not 0 <= number - len(sums) <= self._unknown[key]:
                self.wrong_counters.append(f"{key} is {number} after the answers {sums}")
        if not self.is_bare:
            await self.shown(stored)
            watched = self._watched()
            self.gaps = [
                f"{key}: {watched[key]}" for key in stored if watched[key] != [*range(stored[key] + 1)]
            ]
            await asked(self.client, "close")


async def asked(client: Client, op: str, **fields):
    async with asyncio.timeout(ANSWER_S):
        return await asyncio.wrap_future(client.send(op, **fields))


class Stage:
    """A cluster with its clients. history, began, ended: of the last fault."""

    def __init__(self, cluster: Cluster, *, is_full: bool) -> None:
        self.cluster, self.is_full = cluster, is_full
        self.loads: dict[str, Load] = {}
        self.drivers: dict[str, Driver] = {}
        self.stubs: dict[str, Client] = {}
        self.history = History()
        self.began = self.ended = 0.0

    async def progress(self, calls: int = KEYS) -> None:
        await asyncio.gather(*(load.progress(calls) for load in self.loads.values() if not load.is_bare))

    async def hold(self, full_s: float) -> None:
        self.began = time.monotonic()
        await asyncio.gather(asyncio.sleep(full_s * self.is_full), self.progress())
        self.ended = time.monotonic()

    async def victim(self):
        return self.cluster.nodes[await self.cluster.most_leading()]

    async def run(self, fault, **settings) -> dict[str, Load]:
        """Runs one fault. settings: of the packages."""
        # Calls outlast an outage, so that each has a known outcome.
        timeout_ms = 1000 * OUTAGE_S + 30_000 if fault is outage else None if self.is_full else PATIENT_MS
        stubs = self.stubs if fault in FOR_STUBS else {}
        if fault not in FAULTS.values():  # only this stub has the keepalive of the guide
            stubs = {name: stub for name, stub in self.stubs.items() if name == "bare python"}
        self.loads = {name: Load(stub, is_bare=True) for name, stub in stubs.items()}
        for name, driver in self.drivers.items():
            client = await asyncio.to_thread(driver.connect, timeout_ms, namespace=NAMESPACE, **settings)
            self.loads[name] = Load(client, is_bare=False)
        loads = self.loads.values()
        history = self.history = History()
        async with (
            holdfast.connect(self.cluster.endpoints, namespace=NAMESPACE, timeout_s=60) as judge,
            aclosing(BareStream(self.cluster.endpoints, NAMESPACE)) as stream,
        ):
            await asyncio.gather(*(load.prepare(judge) for load in loads))
            async with asyncio.TaskGroup() as callers:
                callers.create_task(history.call_in_turn(BARE_STREAM, stream.ask))
                for name in self.drivers:
                    callers.create_task(history.call_in_turn(name, partial(asked, self.loads[name].client)))
                for load in loads:
                    for number in range(1 if load.is_bare else CALLERS):
                        callers.create_task(load.call_in_turn(number * PACE_S / CALLERS))
                await eventually(
                    lambda: all(len(load.calls) >= CALLERS or load.failures for load in loads),
                    "all clients are served",
                )
                await fault(self)
                await self.progress()
                await eventually(lambda: history.succeeded(BARE_STREAM), "the bare stream is served")
                history.is_over = True
                for load in loads:
                    load.is_over = True
            await asyncio.gather(*(load.check(judge) for load in loads))
        return self.loads

    async def run_with_devices(self, fault) -> DeviceHistory:
        """Runs one fault, while another client in each driver makes calls on devices."""
        history = DeviceHistory()

        async def take_part(name: str, driver: Driver) -> None:
            client = await asyncio.to_thread(driver.connect, None, namespace=NAMESPACE)
            await history.call_in_turn(name, partial(asked, client))
            await asked(client, "close")

        async with asyncio.TaskGroup() as callers:
            for name, driver in self.drivers.items():
                callers.create_task(take_part(name, driver))
            await eventually(lambda: all(map(history.writes, self.drivers)), "all clients update devices")
            await self.run(fault)
            history.is_over = True
        return history


@asynccontextmanager
async def staged(cluster: Cluster, packages: dict, bare: dict, *, is_full: bool = False, evicts: bool = True):
    """Starts the cluster and the drivers. packages, bare: their commands, by name."""
    async with cluster, AsyncExitStack() as stack:
        for node in cluster.nodes.values():
            node.environment["HOLDFAST_WEB_MODE"] = "on"  # for curl
        await cluster.start(init=True)
        await cluster.admin.pause_planner()
        words = (
            f"namespace create {NAMESPACE} --hashed --shards 16 --timeout 60s --endpoints {cluster.endpoints}"
        )
        await checked_cli(*words.split(), *([] if evicts else ["--noevict"]))
        stage = Stage(cluster, is_full=is_full)
        tls = {name: value for name, value in os.environ.items() if name.startswith("HOLDFAST_TLS_")}
        for name, command in (packages | bare).items():
            driver = stack.enter_context(Driver(command, cluster.endpoints, **tls))
            if name in packages:
                stage.drivers[name] = driver
            if name in bare:
                stage.stubs[f"bare {name}"] = await asyncio.to_thread(driver.connect_bare, cluster.endpoints)
        yield stage


async def kill(stage: Stage) -> None:
    node = await stage.victim()
    node.kill()
    await stage.hold(5)
    node.start()
    await node.ready()


async def stop(stage: Stage) -> None:
    node = await stage.victim()
    await asyncio.to_thread(node.stop, 60)
    await stage.hold(5)
    node.start()
    await node.ready()


async def rolling_restart(stage: Stage) -> None:
    for node in stage.cluster.nodes.values():
        await asyncio.to_thread(node.stop, 60)
        node.start()
        await node.ready()
        await stage.progress(CALLERS)


async def freeze(stage: Stage) -> None:
    node = await stage.victim()
    node.pause()
    try:
        await stage.hold(20)
    finally:
        node.resume()


async def cut_off(stage: Stage) -> None:
    cluster, alone = stage.cluster, {(await stage.victim()).number}
    await asyncio.sleep(BEFORE_S * stage.is_full)
    cluster.links.cut(between(alone, set(cluster.numbers) - alone))
    try:
        await stage.hold(15)
    finally:
        cluster.links.heal()
    await cluster.all_ready()


async def outage(stage: Stage) -> None:
    """It has ended when a majority is ready."""
    nodes = stage.cluster.nodes.values()
    for node in nodes:
        node.kill()
    await asyncio.sleep(OUTAGE_S * stage.is_full)
    stage.began = time.monotonic()
    for node in nodes:
        node.start()
    await eventually(lambda: sum(node.is_ready() for node in nodes) >= 2, "a majority is ready")
    stage.ended = time.monotonic()
    await stage.cluster.all_ready()


async def split(stage: Stage) -> None:
    admin = stage.cluster.admin
    before = [shard for shard in await admin.shards() if shard.namespace == NAMESPACE]
    for shard in before[: 16 if stage.is_full else 4]:
        await admin.wait_for_plan(await admin.split(shard.group, timeout_s=60))
        assert shard.group not in [each.group for each in await admin.shards()]


FAULTS = {fault.__name__: fault for fault in (kill, stop, rolling_restart, freeze, cut_off, outage, split)}
FOR_STUBS = (kill, freeze, split)
FOR_DEVICES = (kill, freeze, cut_off, split)


def problems(name: str, load: Load) -> list[str]:
    """What must not happen on any machine.

    The SDK reports NO_QUORUM after 2 s, whatever its timeout: in an outage, or if a slow machine takes so
    long for an election. So only `make clients` counts that.
    """
    failures = [each for each in load.failures if (name, each.reason) != ("python", "NO_QUORUM")]
    return [*map(str, failures), *load.wrong_counters, *load.gaps]
