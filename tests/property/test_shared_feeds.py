"""Calls of WatchPrefix on their way from a feed of their own to a shared one, compared with the writes.

Calls, feeds and histories are real. The replicas answer after random delays, and time is simulated.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import pytest
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.policy import Policy
from holdfast_node.feature_levels import REJOINED_LEVEL
from holdfast_node.requests.call import Stream
from holdfast_node.requests.messages import error_message
from holdfast_node.requests.outbox import Outboxes
from holdfast_node.rpc.prefix import feeds, watch
from holdfast_node.shard import watch_hub

from tests import counted_time
from tests.integration.prefix_client import PrefixClient
from tests.property import watched_shards
from tests.property.watched_shards import KEYS, Namespace

pytestmark = pytest.mark.slow

ACTS = ("put",) * 14 + ("call",) * 5 + ("split", "merge", "move")


class Node(Namespace):
    """It stands in for the `NodeContext` and for the replicas."""

    node, cluster_id, incarnation, feature_level, closing = 1, "test", 1, REJOINED_LEVEL, False

    def __init__(self, rng: random.Random, policy: Policy) -> None:
        super().__init__(rng, policy)
        self.routing: Any = self
        self.now = asyncio.get_running_loop().time
        self.authorizer = SimpleNamespace(is_active=False, listeners=set(), is_in_doubt=bool)
        self.unreachable = set()
        self.outboxes = Outboxes()
        self.feeds = feeds.Feeds(self.routing, self.serve)
        self.streams = 0

    @property
    def map(self) -> ShardMap:
        return ShardMap(1, [Shard("default", s.keys, s.group, 1, (Replica(1, ""),), 1) for s in self.shards])

    def cut_off_refusal(self, _: Shard) -> None:
        return None

    async def pause(self) -> None:
        await asyncio.sleep(self.rng.choice((0, 0.01, 0.05, 0.2)))

    async def serve(self, _: int, stream: Stream) -> None:
        watches: dict[int, asyncio.Task[None]] = {}
        probes = [0]
        self.streams += 1
        try:
            async with asyncio.TaskGroup() as tasks:
                while request := pb.WatchRequest.FromString(await stream.read()):
                    if request.HasField("start"):
                        watches[request.watch] = tasks.create_task(self._send(stream, request, probes))
                    elif request.HasField("probe"):
                        probes.append(request.probe.id)
                    else:
                        watches[request.watch].cancel()
        finally:
            self.streams -= 1

    async def _send(self, stream: Stream, request: pb.WatchRequest, probes: list[int]) -> None:
        try:
            for fields in self._responses(request.start, probes):
                await (self.pause() if fields else asyncio.sleep(0.1))
                if fields:
                    await stream.write(pb.WatchResponse(watch=request.watch, **fields).SerializeToString())
        except HoldfastError as why:
            last = pb.WatchResponse(watch=request.watch, cancelled=error_message(why))
            await stream.write(last.SerializeToString())

    def _responses(self, start: pb.WatchStart, probes: list[int]) -> Iterator[dict[str, Any]]:
        keys, resumed, answered = KeyRange(start.range.start, start.range.end), getattr(start, "from"), 0
        shard = next(shard for shard in self.shards if keys.start in shard.keys)
        at = (resumed.group, resumed.revision) if resumed.group else (shard.group, shard.state.revision)
        snapshot = [v[-1] for key, v in self.written.items() if v and key in keys and start.or_snapshot]
        sent = None
        while shard in self.shards and shard.keys.covers(keys):
            if snapshot:
                yield {"events": [event_of(snapshot.pop(), pb.Event.KIND_SNAPSHOT)]}
            elif sent != (shard.group, shard.state.revision):
                batch = watched_shards.watch(shard, keys, at, 1)[0]
                if batch.cancelled is not None:
                    raise batch.cancelled
                sent = at = batch.group, batch.revision if batch.events else shard.state.revision
                events = [event_of(each, pb.Event.KIND_PUT) for each in batch.events]
                yield {"events": events, "point": {"group": at[0], "revision": at[1]}}
            else:
                yield {} if answered == probes[-1] else {"probe": (answered := probes[-1])}
        raise error(Reason.WRONG_SHARD, "it was reshaped")


def event_of(write: bytes, kind: Any) -> pb.Event:
    return pb.Event(kind=kind, key=write[:1], value=write)


class Client(PrefixClient):
    """It is the stream of its calls, and checks each response."""

    def __init__(self, node: Node) -> None:
        prefix, is_partial = node.rng.choice([b"", b"", b"", *KEYS[:3]]), node.rng.random() < 0.5
        exact = bool(prefix) and node.rng.random() < 0.5
        super().__init__(prefix=prefix, exact=exact, or_snapshot=True, partial_snapshots=is_partial)
        self.node = node
        self.written = {key: values for key, values in node.written.items() if key.startswith(prefix)}
        self.task: asyncio.Task[None] | None = None

    async def hang_up(self) -> None:
        if self.task is not None:
            self.task.cancel()
            with suppress(asyncio.CancelledError):
                await self.task

    async def call_again(self) -> None:
        await self.hang_up()
        self.is_caught_up = False
        self.acknowledged = {key: len(values) for key, values in self.written.items()}
        call: Any = SimpleNamespace(began=0.0, caller=None, stream=self)
        request = pb.WatchPrefixRequest(point=self.point, **self.request)
        self.task = asyncio.create_task(
            watch.PrefixWatch(self.node.routing, self.node.feeds, request, call).run()
        )

    def count(self, key: bytes) -> int:
        return self.written[key].index(self.table[key]) + 1 if key in self.table else 0

    def apply_event(self, event: pb.Event) -> None:
        if event.kind == pb.Event.KIND_SNAPSHOT:
            assert event.key not in self.table
        else:
            assert self.written[event.key].index(event.value) == self.count(event.key)
        super().apply_event(event)

    async def write(self, data: bytes) -> None:
        await self.node.pause()
        if self.apply(pb.WatchPrefixResponse.FromString(data)).caught_up:
            assert all(self.count(key) >= count for key, count in self.acknowledged.items())


async def scenario(seed: int) -> None:
    random.seed(seed)  # for the pauses of retries
    node = Node(random.Random(seed), Policy(history_events=3) if seed % 2 else Policy())
    clients = [Client(node) for _ in range(5)]
    for act in node.rng.choices(ACTS, k=70):
        await node.rng.choice(clients).call_again() if act == "call" else getattr(node, act)()
        await node.pause()
    await asyncio.sleep(8)
    own_feeds = node.streams - len(node.feeds._shared["default"])
    for client in [client for client in clients if client.task]:
        await client.hang_up()
        assert client.is_caught_up
        assert client.table == {key: values[-1] for key, values in client.written.items() if values}
    assert (own_feeds, node.streams, node.outboxes.bytes) == (0, 0, 0)


@pytest.mark.parametrize("seed", range(12))
def test_each_change_arrives_once_and_in_order(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Through reshapes, compactions and new calls. In the end no call has a feed of its own."""
    monkeypatch.setattr(watch_hub, "BATCH_BYTES", 1)
    monkeypatch.setattr(watch, "RESPONSE_BYTES", 100)
    monkeypatch.setattr(feeds, "FEEDS_APART", 1 + seed % 3)
    counted_time.run(scenario(seed))
