"""Gets give what was written, alone and in batches. HOLDFAST_TEST_SEED chooses other requests."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

import grpc
import pytest
from holdfast._shared import system
from holdfast.errors import Reason
from holdfast.types import Level
from holdfast.v1 import access_pb2, devices_pb2
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast.v1.access_pb2_grpc import AccessStub
from holdfast_node import limits
from holdfast_node.quotas.tenants.rates import Bucket
from holdfast_node.shard.reads import CATCH_UP_S_MAX
from holdfast_node.v1.frame_pb2 import RawStreamRequest
from holdfast_raft.consensus.reads.read_index import ReadRounds

from tests.virtual.scenarios import SEED, with_cluster
from tests.virtual.stubs import HOUR_MS, error_in, without_times
from tests.virtual.world import until

pytestmark = pytest.mark.slow

SPACE = "limited"
HEARD_S = 0.3
"""By then a follower has had two heartbeats."""
# A key of 128 bytes is the first whose length takes two bytes.
NAMES = [
    (first + rest).ljust(length, "x")
    for first in "anz"
    for rest, length in (
        ("0", 0),
        ("1", 0),
        ("2", 0),
        ("é", 0),
        ("3", 120),
        ("4", 127),
        ("5", 128),
        ("6", 1024),
    )
]
VALUES = (None, b"", b"v", b"\xff", b"t" * 127, b"t" * 128, b"t" * 9000)
DEVICES = ("a-lamp", "n-lamp", "z-lamp")
LEVELS = (
    *[{}] * 3,
    {"level": Level.LINEARIZABLE},
    *[{"level": Level.SESSION}] * 2,
    {"level": Level.BOUNDED, "bound_ms": 60_000},
    {"level": Level.BOUNDED, "bound_ms": 60_000, "or_linearizable": True},
    {"level": Level.ANY},
)
INVALID_LEVELS = ({"level": 9}, {"level": Level.BOUNDED}, {"bound_ms": 60_000})
CALLS = {"Get": 40, "GetMany": 4, "Stream": 8}
"""In one comparison, for each namespace."""


# ---- requests ----


class Requests:
    """Random requests for one namespace. About one in ten is invalid or damaged."""

    def __init__(self, rng, namespace, token):
        self._rng = rng
        self._namespace = namespace
        self._tokens = (token, token, token, None, types.Token(cluster_id="another", entries=token.entries))

    def _is_rare(self):
        return self._rng.random() < 0.04

    def _name(self):
        if self._is_rare():
            return self._rng.choice(("", "x" * (limits.KEY_BYTES_MAX + 1), "a-large"))
        return self._rng.choice(NAMES)

    def _get(self):
        return self._rng.choice(INVALID_LEVELS if self._is_rare() else LEVELS)

    def _keys(self):
        """Often those of one shard."""
        first = self._name()
        return [first.encode(), *(self._rng.choice((first, self._name())).encode() for _ in range(3))]

    def _encoded(self, message):
        """The damage is near an end, where the node reads tags and lengths."""
        rng, data = self._rng, bytearray(message.SerializeToString())
        if self._is_rare():
            data[rng.randrange(-3, 4)] = rng.choice((0, 1, 0x0A, 0x12, 0x1A, 0x42, 0x80, 0xFF))
        if self._is_rare():
            data = rng.choice((data[:-1], data + data, data + b"\x78\x01"))
        return bytes(data)

    def _options(self):
        get = self._get()
        token = (
            self._rng.choice(self._tokens) if get.get("level") == Level.SESSION or self._is_rare() else None
        )
        return {"get": get or None, "token": token, "text": self._rng.random() < 0.2}

    def get(self):
        name = self._name()
        form = self._rng.choice(({"key": name.encode()}, {"key_text": name}))
        key = pb.Key(namespace="unknown" if self._is_rare() else self._namespace, **form)
        return self._encoded(pb.GetRequest(key=key, **self._options()))

    def get_many(self):
        keys = self._keys() + self._keys()
        form = self._rng.choice(({"keys": keys}, {"keys_text": keys}))
        return self._encoded(pb.GetManyRequest(namespace=self._namespace, **form, **self._options()))

    def frame(self):
        operations = []
        for at in range(12):
            sequence = at + self._rng.choice((1, 200, 1 << 40, limits.SEQUENCE_MAX - 20))
            if self._rng.random() < 0.25:
                operation = pb.Operation(
                    sequence=sequence, get_many={"keys": self._keys(), "get": self._get()}
                )
            else:
                operation = pb.Operation(sequence=sequence, key=self._name().encode(), get=self._get())
            operations.append(self._encoded(operation))
        token = self._rng.choice(self._tokens)
        return RawStreamRequest(
            namespace=self._namespace,
            operations=operations,
            token=token and token.SerializeToString(),
            tag=self._rng.choice((0, 7)),
        )


async def outcome_of(call):
    try:
        return without_times(await call)
    except grpc.aio.AioRpcError as failure:
        return without_times(error_in(failure))


async def answers_to(stubs, frame, metadata=()):
    """Sends a frame on a new stream. Returns `Answers` of its own for each result."""
    call = stubs.channel.stream_stream(
        "/holdfast.v1.Cache/Stream", lambda each: each.SerializeToString(), pb.StreamResponse.FromString
    )(metadata=metadata)
    await call.write(pb.StreamRequest(hello={"session": system.random_bytes(limits.SESSION_ID_BYTES)}))
    await call.write(frame)
    found = []
    while len(found) < len(frame.operations):
        for answers in (await call.read()).answers:
            for result in answers.results:
                alone = pb.Answers(tag=answers.tag)
                if not result.HasField("error"):
                    alone.CopyFrom(answers)
                    alone.ClearField("results")
                alone.results.append(result)
                found.append(alone)
    call.cancel()
    return found


async def outcomes_of_frame(stubs, frame, metadata):
    found = map(without_times, await answers_to(stubs, frame, metadata))
    return sorted(found, key=pb.Answers.SerializeToString)


# ---- the comparison ----


class Comparison:
    """Makes the same calls all at once, and then one by one. contexts: of all nodes."""

    def __init__(self, cluster, contexts):
        self._cluster = cluster
        self._contexts = contexts
        self._rng = random.Random(SEED)
        self._tokens = {}
        self._values = {}

    async def fill(self, namespace):
        """Afterwards every replica has all values, and knows its age."""
        rng, stub = self._rng, self._cluster.stubs(1).cache
        rows = [
            {"key_text": name, "put": {"value": value, "ttl_ms": rng.choice((0, 0, HOUR_MS, 2 * HOUR_MS))}}
            for name in NAMES
            if (value := rng.choice(VALUES)) is not None
        ]
        rows.append({"key_text": "a-large", "put": {"value": bytes(limits.SHARED_RESPONSE_BYTES)}})
        written = await stub.PutMany(pb.PutManyRequest(namespace=namespace, rows=rows))
        assert not written.failed
        self._values |= {(namespace, row["key_text"].encode()): row["put"]["value"] for row in rows}
        self._tokens[namespace] = written.header.token
        await asyncio.sleep(HEARD_S)

    def _calls(self, namespace, metadata):
        rng, requests = self._rng, Requests(self._rng, namespace, self._tokens[namespace])
        for method, make in (
            ("Get", requests.get),
            ("GetMany", requests.get_many),
            ("Stream", requests.frame),
        ):
            for _ in range(CALLS[method]):
                stubs, request = self._cluster.stubs(rng.choice(self._cluster.numbers)), make()
                if method == "Stream":
                    yield partial(outcomes_of_frame, stubs, request, metadata)
                else:
                    decode = getattr(pb, f"{method}Response").FromString
                    send = stubs.channel.unary_unary(f"/holdfast.v1.Cache/{method}", bytes, decode)
                    yield partial(_unary, send, request, metadata)
        for device in (*DEVICES, "absent") if namespace == "hashed" else ():
            request = devices_pb2.DevicesGetRequest(namespace=namespace, device=device)
            for number in self._cluster.numbers:
                yield partial(_unary, self._cluster.stubs(number).devices.Get, request, metadata)

    def _hits_and_misses(self, namespaces):
        counts = Counter()
        for traffic in (each.traffic.namespaces.of(name) for each in self._contexts for name in namespaces):
            counts.update(hits=traffic.hits, misses=traffic.misses)
            for chunk in traffic.sample.chunks:
                counts.update(sampled_hits=chunk.hits, sampled_misses=chunk.misses)
        return counts

    async def _outcomes(self, calls, namespaces):
        """Those of the calls, and what the metrics have counted."""
        before = self._hits_and_misses(namespaces)
        found = await asyncio.gather(*(call() for call in calls))
        await until(self._holds_nothing, "nothing counts as unanswered or unsent")
        return [*found, self._hits_and_misses(namespaces) - before]

    def _holds_nothing(self):
        return not any(
            (each.traffic.in_flight_operations or each.traffic.in_flight_bytes or each.unsent.bytes)
            or any(tenant.queue._in_progress for tenant in each.tenants._all.values())
            for each in self._contexts
        )

    async def check(self, *namespaces, metadata=()):
        """Returns the outcomes."""
        calls = [call for namespace in namespaces for call in self._calls(namespace, metadata)]
        *together, counts = await self._outcomes(calls, namespaces)
        before = self._hits_and_misses(namespaces)
        for call, outcome in zip(calls, together, strict=True):
            assert await call() == outcome, call
            if isinstance(outcome, pb.GetResponse):
                self._check_value(pb.GetRequest.FromString(call.args[1]).key, outcome)
        assert self._hits_and_misses(namespaces) - before == counts
        assert counts["hits"] > 20
        return together

    def _check_value(self, name, response):
        key = name.key or name.key_text.encode()
        written = self._values.get((name.namespace or "default", key))
        if response.found:
            assert (response.item.key, response.item.value) == (key, written)
        else:
            assert written is None or name.namespace == "full"


async def _unary(send, request, metadata):
    return await outcome_of(send(request, metadata=metadata))


async def reader_of(cluster, prefixes):
    """Switches permissions on. Returns the metadata of a user who may read only these prefixes."""
    access = AccessStub(cluster.stubs(1).channel)
    rights = [
        {"permission": "PERMISSION_READ", "namespace": namespace, "prefix": prefix}
        for namespace in ("default", "hashed")
        for prefix in prefixes
    ]
    await access.SetRole(access_pb2.SetRoleRequest(name="some", create=True, grant=rights))
    await access.SetUser(access_pb2.SetUserRequest(name="some", create=True, grant=["some"]))
    secret = (await access.CreateToken(access_pb2.CreateTokenRequest(user="some", never_expires=True))).secret
    await access.EnableAccess(access_pb2.EnableAccessRequest())
    return (("authorization", f"Bearer {secret}"),)


@pytest.mark.usefixtures("_permissions_without_tls")
@with_cluster(4, splits=["m"])
async def test_gets_give_the_written_values_alone_and_in_batches(cluster, contexts):
    """With four nodes, each shard has one that forwards. One cluster serves all settings, to save time."""
    comparison = Comparison(cluster, contexts)
    await comparison.fill("default")
    await comparison.check("default")

    await cluster.create("hashed", hashed=True, shards=2, eviction="EVICTION_NOEVICT")
    client = await cluster.client("hashed")
    for device in DEVICES:
        await client.devices.update(device, {"name": device})
    await comparison.fill("hashed")
    await comparison.check("default", "hashed")
    assert all(each.tenants.is_shared for each in contexts)

    await cluster.create("limited", limits={"operations_per_s": 4000, "bytes_per_s": 100 << 20})
    await comparison.fill("limited")
    await comparison.check("limited")
    assert all(each.tenants.of("limited").rates.buckets for each in contexts)

    await cluster.create("full", budget_bytes=1 << 20)
    client = await cluster.client("full")
    await client.put_many({f"filler/{n}": bytes(20_000) for n in range(60)}, ttl_ms=3_600_000)
    await comparison.fill("full")
    await comparison.check("full")
    assert any(each.traffic.namespaces.of("full").evictions for each in contexts)

    outcomes = await comparison.check("default", "hashed", metadata=await reader_of(cluster, [b"a", b"z"]))
    assert any(getattr(each, "reason", None) == Reason.PERMISSION_DENIED for each in outcomes)


# ---- followers ----


@contextmanager
def behind(follower, *, is_silent):
    """Its leader does not answer its rounds, or tells it an index that it has not received."""
    replied = ReadRounds.replied

    def replying(rounds, number, reply):
        if rounds._me == follower:
            if is_silent:
                return
            indexes = [each + 1000 * (at % 3 == 2) for at, each in enumerate(reply.indexes)]
            reply = reply._replace(indexes=indexes)
        replied(rounds, number, reply)

    with patch.object(ReadRounds, "replied", replying):
        yield


@contextmanager
def within_patience():
    """That of a follower, once. A wait for an index ends only with the next tick."""
    now = asyncio.get_running_loop().time
    began = now()
    yield
    assert now() - began < 1.75 * CATCH_UP_S_MAX


def frame_at(level):
    return pb.StreamRequest(operations=[{"sequence": 1, "key": b"k", "get": {"level": level}}])


@with_cluster()
async def test_a_follower_that_is_behind_passes_a_call_to_the_leader_and_names_it_on_a_stream(cluster):
    leader, follower = await cluster.leader(), await cluster.follower()
    stubs = cluster.stubs(follower)
    await stubs.put("k", "v")
    await asyncio.sleep(HEARD_S)
    assert (await stubs.get("k")).header.node == follower

    for is_silent in (False, True):
        with behind(follower, is_silent=is_silent):
            with within_patience():
                response = await stubs.get("k")
            with within_patience():
                (answers,) = await answers_to(stubs, frame_at(Level.LINEARIZABLE))

        refusal = answers.results[0].error
        assert (response.item.value, response.header.node) == (b"v", leader)
        assert (refusal.reason, refusal.leader) == (Reason.NOT_LEADER, cluster.nodes[leader].address)


@with_cluster()
async def test_a_session_read_without_a_token_is_linearizable_on_a_stream(cluster):
    """So a follower that is behind does not serve it."""
    follower = await cluster.follower()
    stubs = cluster.stubs(follower)
    await stubs.put("k", "v")
    await asyncio.sleep(HEARD_S)

    (served,) = await answers_to(stubs, frame_at(Level.SESSION))
    with behind(follower, is_silent=False):
        (refused,) = await answers_to(stubs, frame_at(Level.SESSION))

    assert (served.results[0].value, served.level) == (b"v", Level.LINEARIZABLE)
    assert refused.results[0].error.reason == Reason.NOT_LEADER


# ---- rate limits ----


@contextmanager
def charged_operations():
    """Collects what the nodes take from a limit on operations."""
    amounts, take = [], Bucket.take

    def taking(bucket, amount, now):
        if bucket.name == "operations_per_s":
            amounts.append(amount)
        take(bucket, amount, now)

    with patch.object(Bucket, "take", taking):
        yield amounts


async def beside_limited_shard(cluster, **settings):
    """Creates a namespace with a rate limit. Returns the number of a node that does not lead its shard."""
    await cluster.create(SPACE, limits={"operations_per_s": 3000}, **settings)
    (shard,) = await cluster.shards(SPACE)
    return cluster.others(await cluster.leader(shard.group))[0].number


@with_cluster()
async def test_a_get_that_a_follower_passes_to_the_leader_counts_once_against_a_rate_limit(cluster):
    follower = await beside_limited_shard(cluster)
    stubs = cluster.stubs(follower)
    await stubs.put("k", "v", namespace=SPACE)
    await asyncio.sleep(HEARD_S)

    with behind(follower, is_silent=False), charged_operations() as amounts:
        response = await stubs.get("k", namespace=SPACE)

    assert response.header.node != follower
    assert sum(amounts) == 1


@with_cluster()
async def test_rows_that_another_node_answers_in_several_responses_count_once_against_a_rate_limit(cluster):
    stubs = cluster.stubs(await beside_limited_shard(cluster, replicas=1))
    keys = [b"k%d" % n for n in range(12)]
    for key in keys:
        await stubs.put(key.decode(), "v" * 150_000, namespace=SPACE)

    with charged_operations() as amounts:
        response = await stubs.cache.GetMany(pb.GetManyRequest(namespace=SPACE, keys=keys))

    assert not response.failed
    assert sum(amounts) == len(keys)
