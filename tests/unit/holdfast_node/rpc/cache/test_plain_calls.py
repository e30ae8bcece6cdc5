"""holdfast_node.rpc.cache.plain_calls: columns give what the general way gives."""

from __future__ import annotations

import asyncio
import random
from pathlib import Path
from typing import Any

import pytest
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import ShardMap
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast_node.cache.op import PUT_MANY
from holdfast_node.devices.reads import DeviceReads
from holdfast_node.requests import columns
from holdfast_node.requests.call import Call, Code, StatusError
from holdfast_node.requests.caller import Credentials
from holdfast_node.requests.executor import Executor
from holdfast_node.requests.gateway import Gateway
from holdfast_node.rpc.cache.service import CacheService
from holdfast_node.rpc.handlers import Handlers

from tests import counted_time
from tests.one_node import config_of, led, one_node
from tests.unit.holdfast_node.requests.test_gateway import DONE, LOST, Peers, holder, shard
from tests.waiting import waiting_until

RESPONSES = {"Get": pb.GetResponse, "Put": pb.PutResponse}
FULL = error(Reason.OUT_OF_SPACE, "m")


class Finished(Call):
    def finish(self, outcome: Any) -> None:
        self.future.set_result(outcome)
        self.end()


async def together(
    handlers: Handlers, method: str, requests: list[bytes], timeout_s: float = 30
) -> list[Any]:
    """Starts the calls in one turn. Returns their responses or statuses."""
    context, futures = handlers._context, []
    for data in requests:
        call = Finished(context.caller(Credentials()), context.now(), timeout_s)
        call.future = asyncio.get_running_loop().create_future()
        futures.append(call.future)
        handlers.start(handlers.find(f"/holdfast.v1.Cache/{method}".encode()), data, call)
    found = await asyncio.gather(*futures)
    return [each if isinstance(each, StatusError) else RESPONSES[method].FromString(each) for each in found]


def comparable(outcome: Any) -> Any:
    """Without what depends on the time, or on the order of concurrent writes."""
    if isinstance(outcome, StatusError):
        return outcome.code, outcome.reason
    header = outcome.header
    shared = header.node, header.level, len(header.token.entries), header.HasField("age_ms")
    if isinstance(outcome, pb.PutResponse):
        return shared, bool(outcome.revision), outcome.previous
    item = outcome.item
    return (
        shared,
        outcome.found,
        item.key,
        item.value,
        item.value_text,
        bool(item.revision),
        bool(item.ttl_ms),
    )


def damaged(rng: random.Random, message: Any) -> bytes:
    data = bytearray(message.SerializeToString())
    if rng.random() < 0.1:
        data[rng.randrange(min(len(data), 6))] = rng.choice((0, 1, 0x0A, 0x12, 0x1A, 0x80, 0xFF))
    return bytes(data[: rng.randrange(len(data))] if rng.random() < 0.05 else data)


def random_calls(seed: int, stamp_ms: int) -> tuple[list[bytes], list[bytes]]:
    rng, puts, gets = random.Random(seed), [], []
    for n in range(300):
        name = f"{seed}/{n}/" + rng.choice(("", "", "é", "x" * 110, "x" * 130))
        form = {"key": name.encode()} if rng.random() < 0.7 else {"key_text": name}
        key = pb.Key(namespace=rng.choice(("", "", "", "default", "unknown")), **form)
        put = pb.PutRequest(key=key, put={"value": bytes(rng.choice((0, 1, 127, 128, 4096, 4097, 20_000)))})
        odd = rng.choice(({}, {}, {}, {"ttl_ms": 600_000}, {"if_present": True}, {"if_revision": 0}))
        put.put.MergeFrom(pb.Put(**odd))
        if rng.random() < 0.2:
            put.value_text = "text"
        if rng.random() < 0.3:
            put.request_id.CopyFrom(
                pb.RequestId(session=bytes([seed]) * 16, sequence=n + 1, not_after_ms=stamp_ms + 60_000)
            )
        puts.append(damaged(rng, put))
        level = rng.choice((None, None, {"level": "LEVEL_ANY"}, {"level": "LEVEL_SESSION"}, {"bound_ms": 1}))
        gets.append(damaged(rng, pb.GetRequest(key=key, get=level, text=rng.random() < 0.1)))
    return puts, gets


def test_columns_and_the_general_way_give_the_same(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """For plain puts, for those that only look plain, and for damaged ones. The gets show their effect."""
    made, rows, create, run = [], [], Handlers.__init__, Executor.run

    def counting(self: Executor, batch: Any, data: Any, ops: Any) -> None:
        rows.extend(op.kind for op in ops if op.many for _ in op.many.keys)
        run(self, batch, data, ops)

    monkeypatch.setattr(Handlers, "__init__", lambda self, *more: made.append(self) or create(self, *more))
    monkeypatch.setattr(Executor, "run", counting)

    async def outcomes(folder: str) -> list[Any]:
        made.clear()
        async with one_node(config_of(tmp_path / folder)) as channel:
            await led(channel)
            found = []
            for seed in range(4):
                puts, gets = random_calls(seed, made[0]._context.wall_ms())
                found += await together(made[0], "Put", puts) + await together(made[0], "Get", gets)
            return [*map(comparable, found)]

    by_columns = asyncio.run(outcomes("columns"))
    in_rows = rows.count(PUT_MANY)
    rows.clear()
    monkeypatch.setattr(columns, "ROWS_MIN", 10**6)

    assert asyncio.run(outcomes("general")) == by_columns
    assert in_rows > 100
    assert not rows


def test_the_rows_of_many_shards_are_decoded_together_and_answered_apart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each call gets its own value, from its own shard. 200 puts fill two operations, and gets need none."""
    made, decoded, create, decode = [], [], Handlers.__init__, Gateway._decode
    monkeypatch.setattr(Handlers, "__init__", lambda self, *more: made.append(self) or create(self, *more))
    monkeypatch.setattr(Gateway, "_decode", lambda self, request: decoded.append(0) or decode(self, request))
    keys = [b"%d/%d" % (n % 5, n) for n in range(200)]
    puts = [pb.PutRequest(key={"key": key}, put={"value": key}).SerializeToString() for key in keys]
    gets = [pb.GetRequest(key={"key": key}).SerializeToString() for key in keys]

    async def main() -> list[Any]:
        async with one_node(
            config_of(tmp_path, namespaces=[{"name": "default", "splits": [*"1234"]}])
        ) as node:
            for first in "01234":
                await led(node, first)
            decoded.clear()
            return [await together(made[0], "Put", puts), await together(made[0], "Get", gets)]

    written, read = asyncio.run(main())

    assert [(got.item.value, got.item.revision) for got in read] == [
        (key, put.revision) for key, put in zip(keys, written, strict=True)
    ]
    groups = [response.header.token.entries[0].group for response in written + read]
    assert (len(set(groups)), groups) == (5, groups[:5] * 80)
    assert len(decoded) == 2


def puts_through(peers: Peers, tmp_path: Path) -> list[Any]:
    """Three puts of one turn, at a node without a replica. Afterwards it waits for no write."""

    async def main() -> list[Any]:
        node = peers.serve(shard(9, 2))
        node.context.feature_level = 3
        methods = CacheService(node.context, node.gateway, node.channels).methods()
        requests = [pb.PutRequest(key={"key": b"k%d" % n}, put={"value": b"v"}) for n in range(3)]
        handlers = Handlers(node.context, config_of(tmp_path), methods)
        found = await together(handlers, "Put", [request.SerializeToString() for request in requests])
        assert (node.in_flight, node.gateway._under_way) == ((0, 0), {})
        return found

    return counted_time.run(main())


def test_rows_in_doubt_go_on_with_their_identity(tmp_path: Path) -> None:
    """Otherwise the shard would apply them twice."""
    peers = Peers({2: [LOST, DONE]})

    assert [response.revision for response in puts_through(peers, tmp_path)] == [5] * 3
    (first, *alone), sessions = [pb.Operation.FromString(data) for _, data in peers.sent], dict(peers.sent)
    rows = first.put_many
    assert [(op.key, op.sequence, op.not_after_ms) for op in alone] == [
        *zip(rows.keys, rows.sequences, rows.not_after_ms, strict=True)
    ]
    assert len(sessions) == 1
    assert peers.frames[-1][0].answered_below <= rows.sequences[0]


@pytest.mark.parametrize(("first", "outcome"), [(LOST, Outcome.UNKNOWN), (FULL, Outcome.REFUSED)])
def test_a_row_is_refused_only_if_its_columns_were(tmp_path: Path, first: Any, outcome: Outcome) -> None:
    """The doubt of the first attempt outlasts the refusal of the second."""
    statuses = puts_through(Peers({2: [first, FULL]}), tmp_path)

    errors = [types.Error.FromString(dict(status.trailers)["holdfast-error-bin"]) for status in statuses]
    assert [status.code for status in statuses] == [Code.RESOURCE_EXHAUSTED] * 3
    assert [each.outcome for each in errors] == [outcome] * 3


def failures(peers: Peers, tmp_path: Path, method: str, timeouts_s: list[float]) -> list[Any]:
    """Calls of one turn, at a node without a replica: the reason and outcome of each, or None."""

    async def main() -> list[Any]:
        node = peers.serve(shard(9, 2))
        node.context.feature_level = 3
        methods = CacheService(node.context, node.gateway, node.channels).methods()
        handlers = Handlers(node.context, config_of(tmp_path), methods)
        data = pb.GetRequest(key={"key": b"k"}).SerializeToString()  # also the put of an empty value
        found = await asyncio.gather(*(together(handlers, method, [data], each) for each in timeouts_s))
        assert (node.in_flight, node.gateway._under_way) == ((0, 0), {})
        return [cause_of(outcome) for (outcome,) in found]

    return counted_time.run(main())


@pytest.mark.parametrize(
    ("silent", "timeout_s", "pause_ms"), [(0, 2.0, 0), (1, 2.0, 5), (3, 2.0, 25), (3, 0.4, 5)]
)
def test_puts_are_collected_as_long_as_the_silent_shards_justify(
    tmp_path: Path, silent: int, timeout_s: float, pause_ms: int
) -> None:
    """In simulated time. Shards that have answered do not count, and a hurried call waits as for one."""
    peers = Peers({2 + n: [None if n < silent else FULL] for n in range(4)})
    edges = (b"", b"b", b"c", b"d", b"")
    shards = [shard(10 + n, 2 + n)._replace(range=KeyRange(*edges[n : n + 2])) for n in range(4)]
    puts = [pb.PutRequest(key={"key": key}).SerializeToString() for key in (b"a", b"b", b"c", b"d")]

    async def main() -> int:
        node = peers.serve(shard(9, 2))
        node.context.feature_level = 3
        node.context.routing.replace_map(ShardMap(2, shards))
        methods = CacheService(node.context, node.gateway, node.channels).methods()
        handlers = Handlers(node.context, config_of(tmp_path), methods)
        first = asyncio.ensure_future(together(handlers, "Put", puts, 2.0))
        await asyncio.sleep(0.1)
        assert all(pb.Operation.FromString(data).HasField("put_many") for _, data in peers.sent[:4])
        began = node.context.now()
        await together(handlers, "Put", puts[3:], timeout_s)
        took_s = node.context.now() - began - peers.after_s
        await first
        return round(1000 * took_s)

    assert counted_time.run(main()) == pause_ms


def test_a_small_value_passes_large_ones_that_wait(tmp_path: Path, monkeypatch) -> None:
    """Also if it has arrived together with large ones."""
    sizes, finish = [], Finished.finish
    monkeypatch.setattr(Finished, "finish", lambda call, data: sizes.append(len(data)) or finish(call, data))

    async def main() -> None:
        node = holder()
        node.context.feature_level, node.context.unsent.bytes_max = 3, 1 << 40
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
    """If the columns used it up first, each row would begin again and reach its deadline."""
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
    assert len(peers.sent) == 1


@pytest.mark.parametrize(("method", "outcome"), [("Get", Outcome.REFUSED), ("Put", Outcome.UNKNOWN)])
def test_a_row_outlasts_the_deadline_of_its_neighbour(tmp_path: Path, method: str, outcome: Outcome) -> None:
    """The columns end with the earliest one."""
    peers = Peers({2: [None, DONE]})

    assert failures(peers, tmp_path, method, [0.7, 1.0, 1.0]) == [(Reason.DEADLINE, outcome), None, None]
    assert [operations for _, operations in peers.frames] == [1, 2]


def test_reads_of_documents_without_time_fail_with_the_answer_of_their_shard() -> None:
    """Their calls may be of a port without a gRPC status."""
    peers = Peers({2: [error(Reason.NO_QUORUM, "m")]}, after_s=0.949)

    async def main() -> list[Any]:
        node = peers.serve(shard(9, 2))
        context, reads = node.context, DeviceReads(node.context, node.gateway)
        context.feature_level = 3
        calls = [Call(context.caller(Credentials()), context.now(), 1.0) for _ in range(3)]
        async with asyncio.timeout(5):
            return await asyncio.gather(
                *(reads.read("default", b"k", c) for c in calls), return_exceptions=True
            )

    found = counted_time.run(main())
    assert [isinstance(each, HoldfastError) and each.reason for each in found] == [Reason.NO_QUORUM] * 3
