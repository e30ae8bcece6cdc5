"""Callers of each kind that keep calling while a fault lasts, and note when each call began and ended."""

from __future__ import annotations

import asyncio
import itertools
import random
from collections import defaultdict
from typing import NamedTuple

import grpc
import holdfast
from holdfast._admin.connection import Connection
from holdfast._shared.protocol import wire
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import devices_pb2, placement_pb2

from tests.integration.direct import text_key
from tests.virtual.stubs import Stubs

SPLITS = ("2", "3")
KEYS = ("1/k", "2/k", "3/k")
"""One in each shard."""
DEADLINE_S = 2.0
PACE_S = 0.1
RETRIED = {grpc.StatusCode[name] for name in ("UNAVAILABLE", "ABORTED", "UNKNOWN", "RESOURCE_EXHAUSTED")}


class Ended(NamedTuple):
    """A call. failure: empty if it has succeeded."""

    began: float
    took_s: float
    failure: str


class Callers:
    """The callers of one cluster. calls: by the name of a caller and its operation."""

    def __init__(self, cluster, tasks: asyncio.TaskGroup) -> None:
        self.calls: dict[str, list[Ended]] = defaultdict(list)
        self._cluster = cluster
        self._tasks = tasks
        self._loops: list[asyncio.Task] = []
        self._turns = itertools.count()
        self._now = asyncio.get_running_loop().time

    def stop(self) -> None:
        """The calls that have begun still end."""
        for loop in self._loops:
            loop.cancel()

    def _keep(self, work) -> None:
        self._loops.append(self._tasks.create_task(work))

    def _repeat(self, name: str, call, pace_s: float = PACE_S) -> None:
        """call: takes a key. The next one does not wait for it."""

        async def once(key: str) -> None:
            began, failure = self._now(), ""
            try:
                async with asyncio.timeout(2 * DEADLINE_S):
                    await call(key)
            except grpc.RpcError as status:
                failure = f"{status.code().name}: {status.details()}"
            except (holdfast.HoldfastError, TimeoutError) as error:
                failure = repr(error)
            self.calls[name].append(Ended(began, self._now() - began, failure))

        async def repeat() -> None:
            for key in itertools.cycle(KEYS):
                self._tasks.create_task(once(key))
                await asyncio.sleep(pace_s * random.uniform(0.5, 1.5))

        self._keep(repeat())

    def _stubs(self, number: int) -> Stubs:
        stubs = Stubs(self._cluster.nodes[number].address)
        self._cluster.at_end.push_async_callback(stubs.channel.close)
        return stubs

    # ---- generated stubs ----

    def start_stub(self, name: str, numbers) -> None:
        """Unary calls. With several nodes they take turns and retry, as the service config says."""
        nodes = list(map(self._stubs, numbers))

        def retried(call):
            async def with_policy(key: str) -> None:
                identity, deadline = f"{name}-{next(self._turns)}", self._now() + DEADLINE_S
                first = random.randrange(len(nodes))
                for attempt in range(5):
                    try:
                        await call(
                            nodes[(first + attempt) % len(nodes)], key, identity, deadline - self._now()
                        )
                    except grpc.RpcError as status:
                        if status.code() not in RETRIED or attempt == 4 or len(nodes) == 1:
                            raise
                        await asyncio.sleep(0.05 * 3**attempt * random.uniform(0.8, 1.2))
                    else:
                        return

            return with_policy

        def put(at: Stubs, key: str, identity: str, left_s: float):
            request = pb.PutRequest(key=text_key(key), put=pb.Put(value=b"v"))
            return at.cache.Put(request, timeout=left_s, metadata=[("idempotency-key", identity)])

        def get(at: Stubs, key: str, _: str, left_s: float):
            return at.cache.Get(pb.GetRequest(key=text_key(key)), timeout=left_s)

        def update(at: Stubs, key: str, identity: str, left_s: float):
            request = devices_pb2.DevicesUpdateRequest(
                namespace="fleet",
                device=f"{name}-{key[0]}".replace(" ", "-"),
                desired="{}",
                request_id=identity,
            )
            return at.devices.Update(request, timeout=left_s)

        def plans(at: Stubs, _key: str, _: str, left_s: float):
            return at.placement.ListPlans(placement_pb2.ListPlansRequest(), timeout=left_s)

        self._repeat(f"{name}: put", retried(put))
        self._repeat(f"{name}: get", retried(get))
        self._repeat(f"{name}: device", retried(update), 3 * PACE_S)
        self._repeat(f"{name}: plans", retried(plans), 3 * PACE_S)

    def start_stream(self, name: str, number: int) -> None:
        """Cache.Stream at one node, without a session."""
        stream, waiting = self._stubs(number).cache.Stream(), {}
        requests = asyncio.Queue()

        async def write() -> None:
            while True:
                await stream.write(await requests.get())

        async def read() -> None:
            async for response in stream:
                for result in (result for answers in response.answers for result in answers.results):
                    if not (answered := waiting.pop(result.sequence)).done():
                        answered.set_result(result)

        async def ask(key: str, **kind) -> None:
            sequence = 1 + next(self._turns)
            waiting[sequence] = asyncio.get_running_loop().create_future()
            operation = pb.Operation(sequence=sequence, key=f"{key}/{sequence}".encode(), **kind)
            requests.put_nowait(pb.StreamRequest(operations=[operation], timeout_ms=int(1000 * DEADLINE_S)))
            if (result := await waiting[sequence]).HasField("error"):
                raise wire.failure(result.error)

        for work in (write(), read()):
            task = asyncio.create_task(work)
            self._cluster.at_end.callback(task.cancel)
        self._repeat(f"{name}: put", lambda key: ask(key, put=pb.Put(value=b"v")))
        self._repeat(f"{name}: get", lambda key: ask(key, get=pb.Get()))

    # ---- the SDK and the commands ----

    async def start_sdk(self) -> None:
        client = await self._cluster.client(timeout_s=DEADLINE_S)
        fleet = await self._cluster.client("fleet", timeout_s=DEADLINE_S)

        async def read_own_write(key: str) -> None:
            await client.put(f"{key}/own", "v")
            await client.get(f"{key}/own", level=holdfast.Level.SESSION)

        self._repeat("SDK: put", lambda key: client.put(key, "v"))
        self._repeat("SDK: get", client.get)
        self._repeat("SDK: own write", read_own_write)
        self._repeat("SDK: device", lambda key: fleet.devices.update(f"sdk-{key[0]}", desired={}), 3 * PACE_S)

    def start_commands(self) -> None:
        """Each has a new connection, as a process of the command line has."""

        def command(work):
            async def run(key: str) -> None:
                async with Connection.to(self._cluster.endpoints, DEADLINE_S) as admin:
                    await work(admin, key)

            return run

        async def label(admin: Connection, key: str) -> None:
            labels = {"turn": str(next(self._turns))}
            await admin.set_node(placement_pb2.SetNodeRequest(node=int(key[0]), set_labels=labels))

        async def nodes(admin: Connection, _: str) -> None:
            listed = await admin.list_nodes(placement_pb2.ListNodesRequest())
            if not any(node.weight for node in listed.nodes):
                raise TimeoutError("the list is not the placement leader's")

        self._repeat("command: change", command(label), 4 * PACE_S)
        self._repeat("command: query", command(nodes), 4 * PACE_S)

    # ---- watches ----

    async def start_watches(self, numbers, writer: holdfast.Client, fleet: holdfast.Client) -> None:
        """Their calls last from a write until its event. The bare ones go to the next node when they end."""
        watches = {"SDK": self._sdk_watch(await self._cluster.client())}
        if numbers:
            watches |= {
                "Watch": _resumed(self._shard_watch, list(map(self._stubs, numbers))),
                "WatchPrefix": _resumed(self._prefix_watch, list(map(self._stubs, numbers))),
                "Devices.Watch": _resumed(self._device_watch, list(map(self._stubs, numbers))),
            }
        for name, revisions in watches.items():
            if name == "Devices.Watch":
                self._follow(name, revisions, lambda: self._update_device(fleet))
            else:
                self._follow(name, revisions, lambda: self._put(writer))

    async def _put(self, writer: holdfast.Client) -> int:
        return (await writer.put("1/watched", "v")).revision

    async def _update_device(self, fleet: holdfast.Client) -> int:
        return (await fleet.devices.update("watched", desired={"turn": next(self._turns)})).version

    def _follow(self, name: str, revisions, write) -> None:
        seen, changed = [0], asyncio.Condition()

        async def watch() -> None:
            async for revision in revisions:
                async with changed:
                    seen[0] = max(seen[0], revision)
                    changed.notify_all()

        async def write_and_see(_: str) -> None:
            written = await write()
            async with changed:
                await changed.wait_for(lambda: seen[0] >= written)

        self._cluster.at_end.callback(asyncio.create_task(watch()).cancel)
        self._repeat(f"{name}: event", write_and_see, 3 * PACE_S)

    async def _sdk_watch(self, client: holdfast.Client):
        async with client.watch(prefix="1/watched") as changes:
            async for change in changes:
                yield getattr(change, "revision", 0)  # a mark has none

    async def _shard_watch(self, at: Stubs, point):
        start = pb.WatchStart(range=pb.KeyRange(start=b"1/watched", end=b"1/x"), **{"from": point})
        call = at.watch.Watch()
        await call.write(pb.WatchRequest(watch=1, start=start))
        try:
            async for response in call:
                point = response.point if response.HasField("point") else point
                yield point, max((event.revision for event in response.events), default=0)
                if response.HasField("cancelled"):
                    return
        finally:
            call.cancel()

    async def _prefix_watch(self, at: Stubs, point):
        async for response in at.watch.WatchPrefix(pb.WatchPrefixRequest(prefix=b"1/watched", point=point)):
            point = response.point or point
            yield point, max((event.revision for event in response.events), default=0)

    async def _device_watch(self, at: Stubs, point):
        request = devices_pb2.DevicesWatchRequest(namespace="fleet", device="watched", since=point)
        async for response in at.devices.Watch(request):
            yield response.point, response.version


async def _resumed(watch, nodes):
    """The revisions of a watch that continues at the next node, as the gRPC guide says."""
    point = None
    for at in itertools.cycle(nodes):
        try:
            async for reached, revision in watch(at, point):
                point = reached
                yield revision
        except grpc.RpcError as status:
            if status.code() not in RETRIED:
                raise
        await asyncio.sleep(0.05)
