"""Calls that arrive together, against scripted nodes. Time is simulated."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from pathlib import Path
from typing import Any

import pytest
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import ShardMap
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast_node.quotas.tenants.queue import CALL_COST, CHUNK_COST
from holdfast_node.requests.call import Call, Code, StatusError
from holdfast_node.requests.caller import Credentials
from holdfast_node.requests.request import for_gets
from holdfast_node.rpc.cache.service import CacheService
from holdfast_node.rpc.handlers import Handlers

from tests import counted_time
from tests.one_node import config_of
from tests.unit.holdfast_node.requests.gateways import (
    DONE,
    LOST,
    Finished,
    Peers,
    holder,
    shard,
    together,
)
from tests.waiting import waiting_until

FULL = error(Reason.OUT_OF_SPACE, "m")


def puts_through(peers: Peers, tmp_path: Path) -> list[Any]:
    """Three puts of one turn, at a node without a replica. Afterwards it waits for no write."""

    async def main() -> list[Any]:
        node = peers.serve(shard(9, 2))
        methods = CacheService(node.context, node.gateway, node.channels).methods()
        requests = [pb.PutRequest(key={"key": b"k%d" % n}, put={"value": b"v"}) for n in range(3)]
        handlers = Handlers(node.context, config_of(tmp_path), methods)
        found = await together(handlers, "Put", [request.SerializeToString() for request in requests])
        assert (node.in_flight, node.gateway.session.answered_below) == ((0, 0), 0)
        return found

    return counted_time.run(main())


def test_writes_in_doubt_are_retried_with_the_same_bytes(tmp_path: Path) -> None:
    """Otherwise the shard would apply them twice."""
    peers = Peers({2: [LOST, DONE]})

    assert [response.revision for response in puts_through(peers, tmp_path)] == [5] * 3
    assert [operations for _, operations in peers.frames] == [3, 3]
    assert peers.sent[:3] == peers.sent[3:]
    assert peers.frames[-1][0].answered_below == pb.Operation.FromString(peers.sent[0][1]).sequence


@pytest.mark.parametrize(("first", "outcome"), [(LOST, Outcome.UNKNOWN), (FULL, Outcome.REFUSED)])
def test_a_write_is_refused_only_if_its_first_attempt_was(
    tmp_path: Path, first: Any, outcome: Outcome
) -> None:
    """The doubt of the first attempt outlasts the refusal of the second."""
    statuses = puts_through(Peers({2: [first, FULL]}), tmp_path)

    errors = [types.Error.FromString(dict(status.trailers)["holdfast-error-bin"]) for status in statuses]
    assert [status.code for status in statuses] == [Code.RESOURCE_EXHAUSTED] * 3
    assert [each.outcome for each in errors] == [outcome] * 3


def failures(peers: Peers, tmp_path: Path, method: str, timeouts_s: list[float]) -> list[Any]:
    """Calls of one turn, at a node without a replica: the reason and outcome of each, or None."""

    async def main() -> list[Any]:
        node = peers.serve(shard(9, 2))
        methods = CacheService(node.context, node.gateway, node.channels).methods()
        handlers = Handlers(node.context, config_of(tmp_path), methods)
        data = pb.GetRequest(key={"key": b"k"}).SerializeToString()  # also the put of an empty value
        found = await asyncio.gather(*(together(handlers, method, [data], each) for each in timeouts_s))
        assert (node.in_flight, node.gateway.session.answered_below) == ((0, 0), 0)
        return [cause_of(outcome) for (outcome,) in found]

    return counted_time.run(main())


def test_each_node_gets_one_frame_for_all_its_shards(tmp_path: Path) -> None:
    peers = Peers({2: [DONE], 3: [DONE]})
    edges = (b"", b"b", b"c", b"d", b"")
    shards = [shard(10 + n, 2 + n % 2)._replace(range=KeyRange(*edges[n : n + 2])) for n in range(4)]
    puts = [pb.PutRequest(key={"key": key}).SerializeToString() for key in (b"a", b"b", b"c", b"d", b"dd")]

    async def main() -> list[Any]:
        node = peers.serve(shard(9, 2))
        node.context.routing.replace_map(ShardMap(2, shards))
        methods = CacheService(node.context, node.gateway, node.channels).methods()
        return await together(Handlers(node.context, config_of(tmp_path), methods), "Put", puts)

    assert [response.header.node for response in counted_time.run(main())] == [2, 3, 2, 3, 3]
    assert [(batch.address, count) for batch, count in peers.frames] == [("node:2", 2), ("node:3", 3)]


def flood(peers: Peers, tmp_path: Path, timeout_s: float, cut_off_after_s: float = math.inf) -> Counter[Any]:
    """How 2,000 puts of one turn end while another namespace is active."""

    async def main() -> Counter[Any]:
        node = peers.serve(shard(9, 2))
        context, tenant = node.context, node.context.tenants.of("default")
        tenant.configure(is_shared=True)
        if cut_off_after_s < math.inf:
            asyncio.get_running_loop().call_later(cut_off_after_s, context.unreachable.update, (2, 3))
        methods = CacheService(context, node.gateway, node.channels).methods()
        puts = [pb.PutRequest(key={"key": b"k"}).SerializeToString()] * 2000
        found = await together(Handlers(context, config_of(tmp_path), methods), "Put", puts, timeout_s)
        assert (node.in_flight, tenant.queue._in_progress) == ((0, 0), {})
        return Counter(map(cause_of, found))

    return counted_time.run(main())


@pytest.mark.slow
def test_a_flood_starts_in_pieces_while_another_namespace_is_active(tmp_path: Path) -> None:
    peers = Peers({2: [DONE]})

    assert flood(peers, tmp_path, 30.0) == {None: 2000}
    assert max(count for _, count in peers.frames) == CHUNK_COST // CALL_COST


@pytest.mark.slow
def test_writes_that_wait_in_the_queue_for_half_their_time_are_refused(tmp_path: Path) -> None:
    peers = Peers({2: [DONE]}, after_s=0.015)

    endings = flood(peers, tmp_path, 0.03)

    assert endings == {None: len(peers.sent), (Reason.BUSY, Outcome.REFUSED): 2000 - len(peers.sent)}


@pytest.mark.slow
def test_writes_are_checked_again_after_their_wait_in_the_queue(tmp_path: Path) -> None:
    peers = Peers({2: [DONE]}, after_s=0.015)

    endings = flood(peers, tmp_path, 30.0, cut_off_after_s=0.01)

    assert endings == {None: len(peers.sent), (Reason.NO_QUORUM, Outcome.REFUSED): 2000 - len(peers.sent)}


@pytest.mark.slow
def test_a_small_value_passes_large_ones_that_wait(tmp_path: Path, monkeypatch) -> None:
    """Also if it has arrived together with large ones."""
    sizes, finish = [], Finished.finish
    monkeypatch.setattr(Finished, "finish", lambda call, data: sizes.append(len(data)) or finish(call, data))

    async def main() -> None:
        node = holder()
        node.context.unsent.bytes_max = 1 << 40
        methods = CacheService(node.context, node.gateway, node.channels).methods()
        handlers = Handlers(node.context, config_of(tmp_path), methods)

        def gets(*keys: bytes) -> asyncio.Task[Any]:
            requests = [pb.GetRequest(key={"key": key}, get={"level": "LEVEL_ANY"}) for key in keys]
            data = [request.SerializeToString() for request in requests]
            return asyncio.create_task(together(handlers, "Get", data))

        earlier = gets(*[b"large"] * 500)
        async with waiting_until("the first hundred calls are answered"):
            while len(sizes) < 100:  # noqa: ASYNC110 - it counts passes of the loop, not time
                await asyncio.sleep(0)
        await asyncio.gather(earlier, gets(b"large", b"small", b"large"))

    counted_time.run(main())
    assert [size < 1000 for size in sizes].index(True) < 400


def cause_of(outcome: Any) -> tuple[Reason, Outcome] | None:
    if not isinstance(outcome, StatusError):
        return None
    found = types.Error.FromString(dict(outcome.trailers)["holdfast-error-bin"])
    return Reason(found.reason), Outcome(found.outcome)


@pytest.mark.parametrize("calls", [1, 3])
def test_rows_have_no_more_patience_than_single_gets(tmp_path: Path, calls: int) -> None:
    found = failures(Peers({2: [LOST]}), tmp_path, "Get", [3.0] * calls)

    assert found == [(Reason.NO_QUORUM, Outcome.REFUSED)] * calls


@pytest.mark.parametrize("calls", [1, 3])
@pytest.mark.parametrize(
    ("method", "outcome"), [("Get", Outcome.REFUSED), ("Put", Outcome.REFUSED), ("Put", Outcome.UNKNOWN)]
)
def test_rows_without_time_keep_the_answer_of_their_shard(
    tmp_path: Path, method: str, outcome: Outcome, calls: int
) -> None:
    """Another attempt would hide the cause, and leave a refused put in doubt."""
    peers = Peers({2: [error(Reason.NO_QUORUM, "m", outcome=outcome)]}, after_s=0.949)

    assert failures(peers, tmp_path, method, [1.0] * calls) == [(Reason.NO_QUORUM, outcome)] * calls
    assert len(peers.frames) == 1


@pytest.mark.parametrize(("method", "outcome"), [("Get", Outcome.REFUSED), ("Put", Outcome.UNKNOWN)])
def test_a_call_outlasts_the_deadline_of_its_neighbour(tmp_path: Path, method: str, outcome: Outcome) -> None:
    """It is not sent again: the answer to its frame still counts."""
    peers = Peers({2: [DONE]}, after_s=0.8)

    assert failures(peers, tmp_path, method, [0.7, 1.0, 1.0]) == [(Reason.DEADLINE, outcome), None, None]
    assert [operations for _, operations in peers.frames] == [3]


def test_reads_of_documents_without_time_fail_with_the_answer_of_their_shard() -> None:
    """Their calls may be of a port without a gRPC status."""
    peers = Peers({2: [error(Reason.NO_QUORUM, "m")]}, after_s=0.949)

    async def main() -> list[Any]:
        node = peers.serve(shard(9, 2))
        context = node.context
        calls = [Call(context.caller(Credentials()), context.now(), 1.0) for _ in range(3)]
        async with asyncio.timeout(5):
            return await asyncio.gather(
                *(node.gateway.ask(for_gets("default", pb.Get()), c, b"k") for c in calls),
                return_exceptions=True,
            )

    found = counted_time.run(main())
    assert [isinstance(each, HoldfastError) and each.reason for each in found] == [Reason.NO_QUORUM] * 3
