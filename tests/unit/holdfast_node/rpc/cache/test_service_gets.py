"""Gets by each method, at exact moments: the group is scripted, and time is simulated."""

from __future__ import annotations

import asyncio
import functools
import inspect
from typing import NamedTuple

import pytest
from holdfast._shared.network.direct import EOF
from holdfast._shared.protocol import wire
from holdfast.errors import Reason
from holdfast.shardmap import ShardMap
from holdfast.types import Level
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast_node import limits
from holdfast_node.access.identity import Holder
from holdfast_node.access.table import ROLE, AccessTable
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.policy import Mirror, Policy, Role
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.namespace_limits import Limits
from holdfast_node.quotas.tenants.queue import Queue
from holdfast_node.requests import responses
from holdfast_node.requests.call import Call, StatusError
from holdfast_node.requests.caller import Credentials
from holdfast_node.rpc.cache.service import CacheService
from holdfast_node.rpc.handlers import Handlers
from holdfast_node.shard.reads import Reads
from holdfast_node.tracing.slow import SlowOperations

from tests import counted_time
from tests.property.batch_nodes import CONFIG, access_table
from tests.unit.holdfast_node.requests.gateways import Peers, shard
from tests.unit.holdfast_node.scripted import ENTRY, WALL_MS, Replica1, delete_range, put

STEP_S = 0.001
ELSEWHERE = b"the value of another node"
LARGE = bytes(200 * limits.KIB)
by_each_method = pytest.mark.parametrize("method", ["Get", "GetMany", "Stream"])


class Got(NamedTuple):
    """The outcome of a get. value: None if there is no key."""

    value: bytes | None = None
    level: int = Level.LINEARIZABLE
    error: Reason | None = None


def got_of(result, level):
    if result.HasField("error"):
        return Got(error=Reason(result.error.reason))
    return Got(result.value if result.HasField("value") else None, level)


class UnaryCall(Call):
    def finish(self, outcome):
        self.outcome.set_result(outcome)
        self.end()


class ClientEnd:
    """A stream with one frame. responses: what the node has sent."""

    def __init__(self, *frames):
        self._frames = [*frames]
        self.responses = []

    async def read(self):
        return self._frames.pop(0).SerializeToString() if self._frames else EOF

    async def write(self, data):
        self.responses.append(pb.StreamResponse.FromString(data))


class Node:
    """It leads the only shard, in which the key `k` has the value `v`."""

    def __init__(self):
        self.replica = Replica1()
        self.replica.put(b"k")
        self.group = self.replica.group
        elsewhere = [pb.Result(revision=1, value=ELSEWHERE)]
        parts = Peers({2: elsewhere, 3: elsewhere}).serve(ENTRY, self.replica)
        self.context = parts.context
        self._service = CacheService(self.context, parts.gateway, parts.channels)
        self._handlers = Handlers(self.context, CONFIG, self._service.methods())

    def _caller(self):
        return self.context.caller(Credentials(holder=Holder("all")))

    async def stream(self, *frames):
        """Sends the frames, and returns the responses."""
        frames[0].hello.session = b"s" * limits.SESSION_ID_BYTES
        call = Call(self._caller(), self.context.now())
        call.stream = ClientEnd(*frames)
        await self._service.stream(None, call)
        return call.stream.responses

    async def frame(self, *operations):
        """Returns the `Answers` of the last operation, with only its result."""
        for sequence, operation in enumerate(operations, 1):
            operation.sequence = sequence
        for response in await self.stream(pb.StreamRequest(operations=operations)):
            for answers in response.answers:
                for result in answers.results:
                    if result.sequence == len(operations):
                        return pb.Answers(results=[result], level=answers.level)
        raise AssertionError("the operation has no result")

    async def unary(self, method, request, timeout_s=5.0):
        call = UnaryCall(self._caller(), self.context.now(), timeout_s)
        call.outcome = asyncio.get_running_loop().create_future()
        found = self._handlers.find(f"/holdfast.v1.Cache/{method}".encode())
        self._handlers.start(found, request.SerializeToString(), call)
        outcome = await call.outcome
        if isinstance(outcome, StatusError):
            return Got(
                error=Reason(types.Error.FromString(dict(outcome.trailers)[wire.ERROR_METADATA]).reason)
            )
        response = getattr(pb, f"{method}Response").FromString(outcome)
        if method == "GetMany":
            return got_of(response.results[0], response.header.level)
        return Got(response.item.value if response.found else None, response.header.level)

    async def _get(self, method, key, get):
        if method == "Get":
            return await self.unary(method, pb.GetRequest(key={"key": key}, get=get))
        if method == "GetMany":
            return await self.unary(method, pb.GetManyRequest(keys=[key], get=get))
        answers = await self.frame(pb.Operation(key=key, get=get))
        return got_of(answers.results[0], answers.level)

    async def started(self, method, key=b"k", **get):
        """A get that has come as far as it can without its group."""
        task = asyncio.create_task(self._get(method, key, get))
        await asyncio.sleep(STEP_S)
        return task

    async def outcome_of(self, work):
        """Confirms rounds, and then commits writes, until the work is done."""
        task = asyncio.ensure_future(work)
        while not task.done():
            await asyncio.sleep(STEP_S)
            self.group.confirm()
            await asyncio.sleep(STEP_S)
            self.replica.turn()
            self.group.committed()
        return task.result()

    async def get(self, method, key=b"k", **get):
        return await self.outcome_of(self._get(method, key, get))


def with_node(scenario):
    """The test gets the argument `node`. Afterwards nothing may count as unanswered or unsent."""

    @functools.wraps(scenario)
    def test(**arguments):
        async def main():
            node = Node()
            async with asyncio.timeout(10):
                await scenario(node=node, **arguments)
            traffic = node.context.traffic
            assert (traffic.in_flight_operations, traffic.in_flight_bytes, node.context.unsent.bytes) == (
                0,
                0,
                0,
            )
            assert not node.context.tenants.of("default").queue._in_progress

        counted_time.run(main())

    parameters = inspect.signature(scenario).parameters.values()
    test.__signature__ = inspect.Signature([each for each in parameters if each.name != "node"])
    return test


# ---- what changes while a get waits ----


@by_each_method
@with_node
async def test_a_get_waits_for_its_read_round_and_that_rounds_index(node, method):
    waiting = await node.started(method)
    node.group.confirm(node.group.applied_index + 1)
    await asyncio.sleep(STEP_S)
    assert not waiting.done()

    node.replica.put(b"k", b"new")

    assert await node.outcome_of(waiting) == Got(b"new")


@by_each_method
@with_node
async def test_a_shard_that_is_sealed_meanwhile_gives_no_value(node, method):
    waiting = await node.started(method)
    node.group.follow(commands.encode_seal(WALL_MS, Seal(7, True, (Target(10, b"", b"", (1, 2, 3)),))))

    got = await node.outcome_of(waiting)

    assert got.value == ELSEWHERE or got.error is Reason.WRONG_SHARD


@by_each_method
@with_node
async def test_a_key_that_expires_meanwhile_is_absent_before_its_removal(node, method):
    for key in (b"a", b"b"):
        node.replica.put(key, ttl_ms=1000)
    waiting = await node.started(method, b"b")
    node.group.follow(commands.encode_expire(WALL_MS + 1000, keys_max=1))

    assert node.replica.shard.state.get(b"b") is not None
    assert await node.outcome_of(waiting) == Got(None)


@by_each_method
@with_node
async def test_a_key_that_becomes_overdue_meanwhile_waits_for_a_stamp(node, method):
    node.replica.put(b"a", ttl_ms=1000)
    waiting = await node.started(method, b"a")
    node.replica.clock.now += 1.2

    assert await node.outcome_of(waiting) == Got(None)


@by_each_method
@with_node
async def test_a_namespace_that_is_superseded_meanwhile_refuses_the_read(node, method):
    waiting = await node.started(method)
    policy = Policy(mirror=Mirror(Role.SUPERSEDED, "us"))
    node.replica.shard.want_policy(policy)
    node.group.follow(commands.encode_policy(WALL_MS, policy))

    assert await node.outcome_of(waiting) == Got(error=Reason.READ_ONLY)


@by_each_method
@with_node
async def test_a_permission_that_is_revoked_meanwhile_gives_no_value(node, method):
    table = access_table()
    node.context.authorizer.use(table)
    assert await node.get(method) == Got(b"v")
    waiting = await node.started(method)
    rows = dict(table.rows) | {ROLE + "all": table.rows[ROLE + "writer"]}
    node.context.authorizer.use(AccessTable(version=table.version + 1, rows=rows))

    assert (await node.outcome_of(waiting)).error in (Reason.PERMISSION_DENIED, Reason.STOPPED)
    assert await node.get(method) == Got(error=Reason.PERMISSION_DENIED)


# ---- what changes between gets ----


@by_each_method
@with_node
async def test_a_new_limit_holds_for_the_next_get(node, method):
    """The first answer under the limit uses up minutes of it."""
    node.replica.put(b"large", LARGE)
    assert await node.get(method) == Got(b"v")
    node.context.tenants.follow({"default": Limits(bytes_per_s=1024)}, 1)

    assert await node.get(method, b"large") == Got(LARGE)
    assert await node.get(method) == Got(error=Reason.BUSY)


@with_node
async def test_a_new_map_holds_for_the_next_get(node):
    """The local replica has not heard that its shard has moved."""
    assert await node.get("Get", level=Level.ANY) == Got(b"v", Level.ANY)
    node.context.routing.replace_map(ShardMap(2, [shard(10, 2)]))

    assert (await node.get("Get", level=Level.ANY)).value == ELSEWHERE
    assert await node.get("Stream", level=Level.ANY) == Got(error=Reason.WRONG_SHARD)


# ---- the writes of its frame ----


@pytest.mark.parametrize("is_queued", [False, True])
@pytest.mark.parametrize(
    "read", [{"key": b"k", "get": {}}, {"get_many": {"keys": [b"k"]}}], ids=["get", "many"]
)
@pytest.mark.parametrize(("write", "value"), [(put(b"k", b"new"), b"new"), (delete_range(b"k"), b"")])
@with_node
async def test_a_get_sees_the_earlier_writes_of_its_frame(node, write, value, read, is_queued):
    """Its round ends before they are committed. A queue starts the write in an earlier piece."""
    between = []
    if is_queued:
        node.context.tenants.of("default").configure(is_shared=True)
        between = [pb.Operation(key=b"other", get={}) for _ in range(130)]

    answers = await node.outcome_of(node.frame(write, *between, pb.Operation(**read)))

    (result,) = answers.results
    assert not result.HasField("error")
    assert (result.many.values[0] if result.HasField("many") else result.value) == value


# ---- memory ----


@by_each_method
@with_node
async def test_only_large_values_wait_for_memory(node, method):
    node.replica.put(b"large", LARGE)
    unsent = node.context.unsent
    unsent.hold("another reader", unsent.bytes_max, node.context.now())
    waiting = await node.started(method, b"large", level=Level.ANY)

    assert await node.get(method) == Got(b"v")
    assert not waiting.done()

    unsent.release("another reader")
    assert await waiting == Got(LARGE, Level.ANY)


@with_node
async def test_a_response_is_bounded_also_if_no_key_is_found(node):
    unsent = node.context.unsent
    unsent.hold("another reader", unsent.bytes_max, node.context.now())
    gets = [pb.Operation(sequence=n + 1, key=b"x" * 128, get={"level": Level.ANY}) for n in range(2000)]

    sent = await node.stream(pb.StreamRequest(operations=gets))

    assert sum(len(answers.results) for each in sent for answers in each.answers) == len(gets)
    assert max(each.ByteSize() for each in sent) < limits.RESPONSE_FREE_BYTES + limits.KIB
    unsent.release("another reader")


@with_node
async def test_a_large_request_counts_as_memory_while_it_waits(node):
    entries = [{"start": b"%04d" % n + bytes(500), "end": b"%04d~" % n, "group": 9} for n in range(100)]
    entries.append({"start": b"default\0", "end": b"default\1", "group": 7})
    token = types.Token(cluster_id="test", entries=entries)
    request = pb.GetRequest(key={"key": b"k"}, get={"level": Level.SESSION}, token=token)
    node.context.tenants.follow({"default": Limits(operations_per_s=5)}, 1)
    calls = [asyncio.create_task(node.unary("Get", request)) for _ in range(10)]
    await asyncio.sleep(STEP_S)

    waiting = sum(not call.done() for call in calls)
    assert node.context.traffic.in_flight_bytes >= waiting * token.ByteSize() > 0
    await asyncio.gather(*calls)


# ---- neighbours ----


@with_node
async def test_a_queued_get_outlasts_the_timeout_of_its_neighbour(node, monkeypatch):
    """The node is shared, and the queue leaves room for others for 0.1 s."""
    node.context.tenants.of("default").configure(is_shared=True)
    until = node.context.now() + 0.1

    def must_wait(queue, now):
        if now < until:
            queue._run_after(0.01)
        return now < until

    monkeypatch.setattr(Queue, "_must_wait", must_wait)
    request = pb.GetRequest(key={"key": b"k"}, get={"level": Level.ANY})

    hurried, patient = await asyncio.gather(node.unary("Get", request, 0.05), node.unary("Get", request))

    assert (hurried.error, patient) == (Reason.BUSY, Got(b"v", Level.ANY))


@pytest.mark.parametrize(
    ("method", "owner", "name"),
    [
        *[(method, Reads, "read_values") for method in ("Get", "GetMany", "Stream")],
        ("Get", responses, "header_field"),
        ("GetMany", responses, "result"),
    ],
)
@with_node
async def test_a_defect_ends_its_calls_and_costs_no_other_its_answer(node, monkeypatch, method, owner, name):
    sound = getattr(owner, name)

    def failing_once(*_):
        monkeypatch.setattr(owner, name, sound)
        raise ZeroDivisionError

    monkeypatch.setattr(owner, name, failing_once)
    first, second = await node.started(method), await node.started(method)

    assert await node.outcome_of(first) == Got(error=Reason.INTERNAL)
    assert await second == Got(b"v")


@with_node
async def test_a_forged_node_does_not_stop_the_queue_when_permissions_are_switched_on(node):
    caller = node.context.caller(Credentials(node_secret="forged"))
    node.context.authorizer.use(access_table())

    assert caller.usable("default").read == ()


@by_each_method
@with_node
async def test_a_slow_get_is_listed_with_the_wait_for_its_round(node, method):
    node.context.slow = SlowOperations(100)
    waiting = await node.started(method)
    await asyncio.sleep(0.15)
    node.replica.clock.now += 0.15

    assert await node.outcome_of(waiting) == Got(b"v")
    (timed,) = node.context.slow.latest()
    parts = timed.seconds_by_part()
    assert (timed.kind, timed.error, max(parts, key=parts.get)) == ("get", "", "barrier")
