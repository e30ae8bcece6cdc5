"""Judges the near caches of all clients under faults, by the clock of this process.

Every key and device has one writer, which counts upwards. A read must return at least the number that was
acknowledged one bound before it began, and at least the number that its own client has written by then.

Devices also report. One device is deleted and restored too, and a read must return what it had at some moment
within the bound.
"""

from __future__ import annotations

import asyncio
import bisect
import itertools
import json
import signal
import time
from collections import defaultdict
from contextlib import suppress
from functools import partial
from pathlib import Path

import grpc
from holdfast._shared.documents.document import Document
from holdfast.v1 import cache_pb2, cache_pb2_grpc, devices_pb2, devices_pb2_grpc
from holdfast_chaos.cluster.cluster import Cluster
from holdfast_chaos.cluster.links import CLIENTS, between
from holdfast_chaos.cluster.node_process import eventually

from tests.clients import faults
from tests.clients.driving import Client, Driver, Failed
from tests.clients.faults import NAMESPACE, asked

BOUND_MS = 1000
BOUND_S = BOUND_MS / 1000
READ_PACE_S = 0.02
WRITE_PACE_S = 0.5
READS_AT_ONCE = 200
SHARED = [f"{kind}/{number}" for kind in ("key", "device") for number in range(3)]
CHANGING = "device/changing"
STUB_TIMEOUT_S = 2


class States:
    """The numbers that one device has had. Each is listed with the earliest and latest time of its write."""

    def __init__(self) -> None:
        self.written = [(0, 0.0, 0.0, True)]

    async def write(self, number: int, call) -> None:
        began = time.monotonic()
        self.written.append((number, began, began + 2 * STUB_TIMEOUT_S, False))
        with suppress(grpc.aio.AioRpcError):
            await call
            self.written[-1] = number, began, time.monotonic(), True

    def possible_since(self, moment: float) -> set[int]:
        certain_from = max(began for _, began, ended, is_done in self.written if is_done and ended <= moment)
        return {number for number, _, ended, _ in self.written if ended >= certain_from}


class Writes:
    """When each number of one key was acknowledged."""

    def __init__(self) -> None:
        self.times, self.numbers = [0.0], [0]

    def add(self, number: int) -> None:
        self.times.append(time.monotonic())
        self.numbers.append(number)

    def at(self, moment: float) -> int:
        return self.numbers[bisect.bisect(self.times, moment) - 1]


class Reader:
    """One client. stale_reads: those within the bound that a linearizable read would not have given."""

    def __init__(self, name: str, driver: Driver, client: Client, writes: dict[str, Writes]) -> None:
        self.driver, self.reads, self.stale_reads, self.problems = driver, 0, 0, []
        self._client, self._writes = client, writes
        self.own = [f"key/{name}", f"device/{name}"]

    async def read(self, key: str) -> None:
        began, level = time.monotonic(), {"level": "BOUNDED", "bound_ms": BOUND_MS}
        with suppress(Failed):
            if key.startswith("key/"):
                number = int((await asked(self._client, "get", key=key, **level) or {"value": 0})["value"])
            else:
                settings = await asked(self._client, "device_get_desired", device=key, **level)
                number = json.loads(settings).get("n", 0) if settings else 0
            self.reads += 1
            if key == CHANGING:
                if number not in (possible := self._writes[key].possible_since(began - BOUND_S)):
                    self.problems.append(f"{key} was {number}, but had to be one of {possible}")
                return
            self.stale_reads += number < self._writes[key].at(began)
            if number < (least := self._writes[key].at(began - BOUND_S * (key not in self.own))):
                self.problems.append(f"{key} was {number}, but had to be at least {least}")

    async def read_in_turn(self) -> None:
        """A read does not wait for the one before, so that a miss in a partition hides no later hit."""
        slots = asyncio.Semaphore(READS_AT_ONCE)
        async with asyncio.TaskGroup() as reads:
            for key in itertools.cycle([*SHARED, CHANGING, *self.own]):
                await slots.acquire()
                reads.create_task(self.read(key)).add_done_callback(lambda _: slots.release())
                await asyncio.sleep(READ_PACE_S)

    async def write_in_turn(self, key: str) -> None:
        ask = partial(asked, self._client)
        for number in itertools.count(1):
            try:
                if key.startswith("key/"):
                    await ask("put", key=key, value=str(number))
                else:
                    await ask("device_update", device=key, desired=json.dumps({"n": number}))
            except Failed as failure:
                if failure.outcome != "REFUSED":  # It could still undo a later number.
                    return
            else:
                self._writes[key].add(number)
                with suppress(Failed):
                    if key.startswith("device/"):
                        await ask("device_report", device=key, value=json.dumps({"n": number}))
                await self.read(key)
            await asyncio.sleep(WRITE_PACE_S)


async def write_shared(channel: grpc.aio.Channel, key: str, writes: Writes) -> None:
    """Writes past the proxies. Neither an increment nor a row's version can go back, however late it is."""
    cache, devices = cache_pb2_grpc.CacheStub(channel), devices_pb2_grpc.DevicesStub(channel)
    increment = cache_pb2.IncrementRequest(key={"namespace": NAMESPACE, "key_text": key}, increment={"by": 1})
    for number in itertools.count(1):
        with suppress(grpc.aio.AioRpcError):
            if key.startswith("key/"):
                writes.add((await cache.Increment(increment, timeout=2)).number)
            else:
                row = {"version": number, "desired": json.dumps({"n": number})}
                await devices.Update(
                    devices_pb2.DevicesUpdateRequest(namespace=NAMESPACE, device=key, row=row), timeout=2
                )
                writes.add(number)
                await report(devices, key, number)
        await asyncio.sleep(WRITE_PACE_S)


async def report(devices, device: str, number: int) -> None:
    request = devices_pb2.DevicesSyncRequest(namespace=NAMESPACE, device=device, reported=f'{{"r":{number}}}')
    await devices.Sync(request, timeout=STUB_TIMEOUT_S)


async def change_in_every_way(channel: grpc.aio.Channel, states: States) -> None:
    """Updates a device, restores its earlier bytes, and deletes it. Each state outlasts the bound."""
    cache, devices = cache_pb2_grpc.CacheStub(channel), devices_pb2_grpc.DevicesStub(channel)
    key, named = {"namespace": NAMESPACE, "key_text": CHANGING}, {"namespace": NAMESPACE, "device": CHANGING}
    backup = None

    async def hold(number: int, method, request) -> None:
        await states.write(number, method(request, timeout=STUB_TIMEOUT_S))
        for count in range(3):
            await asyncio.sleep(WRITE_PACE_S)
            with suppress(grpc.aio.AioRpcError):
                await report(devices, CHANGING, count)

    for number in itertools.count(1):
        await hold(
            number, devices.Update, devices_pb2.DevicesUpdateRequest(**named, desired=f'{{"n":{number}}}')
        )
        if backup is not None:
            await hold(backup[0], cache.Put, cache_pb2.PutRequest(key=key, put={"value": backup[1]}))
        with suppress(grpc.aio.AioRpcError):
            value = (await cache.Get(cache_pb2.GetRequest(key=key), timeout=STUB_TIMEOUT_S)).item.value
            backup = (
                (Document(CHANGING, value, 2**40, 0).values("desired").get("n", 0), value) if value else None
            )
        await hold(0, devices.Delete, devices_pb2.DevicesDeleteRequest(**named))


class Run:
    """The faults. Node 1 always stays in the majority, because the shared keys are written there."""

    def __init__(self, stage: faults.Stage, readers: list[Reader], writes: dict[str, Writes]) -> None:
        self.stage, self.links, self.readers, self.writes = stage, stage.cluster.links, readers, writes

    async def outlast_bound(self) -> None:
        """Waits until whatever a cache holds now is too old, and has been read since."""
        before = {key: self.writes[key].numbers[-1] for key in SHARED}
        is_old = lambda key: self.writes[key].at(time.monotonic() - 1.5 * BOUND_S) > before[key]
        await eventually(lambda: all(map(is_old, SHARED)), "all shared keys have changed")

    async def recover(self) -> None:
        goals = {reader: reader.reads + READS_AT_ONCE // 2 for reader in self.readers}
        await eventually(lambda: all(each.reads >= goal for each, goal in goals.items()), "all clients read")
        await self.outlast_bound()

    async def cut(self, *sides: set[int]) -> None:
        self.links.cut(between(*sides))
        await self.outlast_bound()
        self.links.heal()

    async def cut_off_clients(self) -> None:
        await self.cut({CLIENTS}, {1, 2, 3})

    async def leave_clients_with_a_minority(self) -> None:
        self.links.cut(between({CLIENTS}, {1, 2}))
        await self.outlast_bound()
        await self.outlast_bound()  # The watches move to node 3 meanwhile.
        await self.cut({3}, {1, 2})

    async def freeze_clients(self) -> None:
        for reader in self.readers:
            reader.driver.signal(signal.SIGSTOP)
        await self.outlast_bound()
        for reader in self.readers:
            reader.driver.signal(signal.SIGCONT)

    async def split(self) -> None:
        await faults.split(self.stage)


async def check(home: Path, drivers: dict, planted: dict, *, rounds: int = 1) -> dict[str, Reader]:
    """drivers, planted: commands by name. Returns each client's reader, with its verdict."""
    cluster, writes, readers = Cluster(home), defaultdict(Writes, {CHANGING: States()}), {}
    commands = drivers | {f"planted {name}": command for name, command in planted.items()}
    async with faults.staged(cluster, commands, {}, evicts=False) as stage:
        for name, driver in stage.drivers.items():
            for title in (
                [name, f"{name} with values"]
                if rounds > 1 and name in drivers and name != "python"
                else [name]
            ):
                near = {"prefixes": [""], "receive_values": title != name}
                client = await asyncio.to_thread(driver.connect, namespace=NAMESPACE, near=near)
                readers[title] = Reader(title, driver, client, writes)
        run = Run(stage, list(readers.values()), writes)
        async with (
            grpc.aio.insecure_channel(cluster.specs[0].address) as channel,
            asyncio.TaskGroup() as group,
        ):
            work = [write_shared(channel, key, writes[key]) for key in SHARED]
            work.append(change_in_every_way(channel, writes[CHANGING]))
            for reader in readers.values():
                work += [reader.read_in_turn(), *map(reader.write_in_turn, reader.own)]
            tasks = list(map(group.create_task, work))
            for fault in (
                run.cut_off_clients,
                run.freeze_clients,
                run.split,
                run.leave_clients_with_a_minority,
            ) * rounds:
                await run.recover()
                await fault()
            await run.recover()
            for task in tasks:
                task.cancel()
    return readers
