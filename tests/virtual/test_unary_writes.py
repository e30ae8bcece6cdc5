"""Unary writes give the same at every node, also during faults.

HOLDFAST_TEST_SEED chooses other requests.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from collections import Counter
from functools import partial
from typing import NamedTuple

import grpc
import pytest
from holdfast.errors import ConditionFailedError, Reason
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast_node import limits

from tests.virtual.scenarios import FIRST_GROUP, SEED, paused, with_cluster
from tests.virtual.stubs import error_in, without_times
from tests.virtual.world import until
from tests.virtual.writes import writer_of

HOUR_MS = 3_600_000
CALLS = 100
"""In one comparison."""
IDENTITIES = ("none", "idempotency key", "request id")
VALUES = (b"", b"7", b"7", b"t" * 127, b"t" * 128, b"t" * 8000, b"t" * 9000)
TTLS = ({}, {}, {"ttl_ms": HOUR_MS})
OPTIONS = {
    "Put": (*TTLS, *TTLS, {"if_absent": True}, {"if_present": True}, {"if_revision": 0}, {"cached": True}),
    "Delete": ({}, {}, {"if_revision": 0}, {"removes": True}),
    "CompareAndSet": (*TTLS, {"revision": 1 << 40}),
    "Increment": ({"by": 1}, {"by": -9}, {"by": 1, "maximum": 0}, {"by": 300, "ttl_ms": HOUR_MS}),
    "Touch": ({"ttl_ms": 0}, {"ttl_ms": HOUR_MS}),
}
RARE_OPTIONS = {
    "Put": ({"ttl_ms": 1}, {"return_previous": True}, {"if_absent": True, "if_present": True}),
    "Delete": ({"return_previous": True}, {"range": {"prefix": b"none"}}, {"paged": True}),
    "CompareAndSet": ({"ttl_ms": 1}, {"ends_with_revision": True}),
    "Increment": ({"minimum": 1, "maximum": 0},),
    "Touch": ({"ttl_ms": 1}, {}),
}
FIELDS = {method: "compare_and_set" if method == "CompareAndSet" else method.lower() for method in OPTIONS}


# ---- requests ----


class Write(NamedTuple):
    """A call, apart from its identity. rest: bytes after the request."""

    node: int
    method: str
    key: bytes
    request: object
    identity: str
    rest: bytes = b""


def random_write(rng, namespace, number, nodes):
    """Of a key that no other write has. Some are invalid or damaged."""

    def is_rare():
        return rng.random() < 0.05

    method = rng.choice(["Put"] * 4 + list(OPTIONS))
    name = f"{rng.choice('anz')}{number}é".ljust(rng.choice((0, 0, 126, 127, 1023)), "x")
    if is_rare():
        name = rng.choice(("", "x" * (limits.KEY_BYTES_MAX + 1)))
    key = {"namespace": "unknown" if is_rare() else namespace}
    key |= {"key": name.encode()} if rng.random() < 0.7 else {"key_text": name}
    part = dict(rng.choice((RARE_OPTIONS if is_rare() else OPTIONS)[method]))
    fields = {"key": key, FIELDS[method]: part}
    if method in ("Put", "CompareAndSet"):
        is_text = rng.random() < 0.3
        if is_text:
            fields["value_text"] = rng.choice(VALUES).decode()
        if not is_text or is_rare():
            part["value"] = rng.choice(VALUES)
    # An unknown field, one within the operation, and the beginning of a field.
    rest = rng.choice((b"\x78\x01", b"\x12\x02\x78\x01", b"\x12")) if is_rare() else b""
    request = getattr(pb, f"{method}Request")(**fields)
    return Write(rng.choice(nodes), method, name.encode(), request, rng.choice(IDENTITIES), rest)


class Calls:
    """Makes calls. Those with the same number have the same identity."""

    def __init__(self, cluster, contexts, metadata=()):
        self.numbers = itertools.count(1)
        self.metadata = metadata
        self._cluster = cluster
        self._contexts = contexts
        self._not_after_ms = {}

    async def make(self, write, number, timeout_s=30):
        """Returns the response, or the node's error."""
        request, metadata = type(write.request)(), self.metadata
        request.CopyFrom(write.request)
        if write.identity == "idempotency key":
            metadata = (*metadata, ("idempotency-key", str(number)))
        elif write.identity == "request id":
            not_after_ms = self._not_after_ms.setdefault(number, self._contexts[0].wall_ms() + 60_000)
            request.request_id.CopyFrom(
                pb.RequestId(session=b"s" * 16, sequence=number, not_after_ms=not_after_ms)
            )
        decode = getattr(pb, f"{write.method}Response").FromString
        channel = self._cluster.stubs(write.node).channel
        send = channel.unary_unary(f"/holdfast.v1.Cache/{write.method}", bytes, decode)
        try:
            return await send(request.SerializeToString() + write.rest, metadata=metadata, timeout=timeout_s)
        except grpc.aio.AioRpcError as failure:
            return error_in(failure)

    async def settled(self):
        def holds_nothing():
            return not any(
                (each.traffic.in_flight_operations or each.traffic.in_flight_bytes)
                or any(tenant.queue._in_progress for tenant in each.tenants._all.values())
                for each in self._contexts
            )

        await until(holds_nothing, "nothing counts as unanswered")

    def counts(self):
        """What the metrics of all nodes have counted."""
        counts = Counter()
        for traffic in (each.traffic for each in self._contexts):
            counts.update(writes=traffic.writes)
            counts.update(
                {method: seconds.total for method, seconds in traffic.calls.items() if "Cache/" in method}
            )
        return counts


# ---- the comparison ----


def comparable(outcome):
    """Without times, and without revisions, which depend on the order of the calls."""
    copy = type(outcome)()
    copy.CopyFrom(outcome)
    copy.revision = min(copy.revision, 1)
    if isinstance(copy, types.Error):
        copy.message = copy.message.partition("revision")[0]
    return without_times(copy)


async def outcomes_of(cluster, calls, namespace, writes, numbers):
    """From the same keys each time: the outcomes of the writes, the keys afterwards, and the metrics."""
    client = await cluster.client(namespace) if not calls.metadata else None
    keys = [write.key for write in writes if 0 < len(write.key) <= limits.KEY_BYTES_MAX]
    if client:
        await asyncio.gather(*(client.delete(key) for key in keys))
        await client.put_many(dict.fromkeys(keys[::2], b"7"))
    before = calls.counts()
    outcomes = await asyncio.gather(*map(calls.make, writes, numbers, strict=False))
    await calls.settled()
    counts = calls.counts() - before
    if not client:
        return outcomes, [], counts
    request = pb.GetManyRequest(namespace=namespace, keys=keys)
    stored = dict(zip(keys, (await cluster.stubs(1).cache.GetMany(request)).results, strict=True))
    for write, outcome in zip(writes, outcomes, strict=True):
        if isinstance(outcome, pb.PutResponse | pb.IncrementResponse):
            assert outcome.revision == stored[write.key].revision
            assert outcome.header.applied_index == outcome.header.token.entries[0].index > 0
    return outcomes, list(map(comparable, stored.values())), counts


async def compare(cluster, calls, namespace, *, is_kept=lambda _: True):
    """Makes each write at two nodes. Returns the outcomes, and how many were successes."""
    rng = random.Random(f"{SEED} {namespace} {bool(calls.metadata)}")
    writes = [random_write(rng, namespace, number, cluster.numbers) for number in range(CALLS)]
    writes = list(filter(is_kept, writes))
    numbers = [next(calls.numbers) for _ in writes]
    outcomes, stored, counts = await outcomes_of(cluster, calls, namespace, writes, numbers)

    moved = [write._replace(node=write.node % len(cluster.numbers) + 1) for write in writes]
    for write, number, first in zip(moved, numbers, outcomes, strict=True):
        if write.identity != "none" and not isinstance(first, types.Error):
            repeated = await calls.make(write, number)
            assert (type(repeated), repeated.revision) == (type(first), first.revision), write
    numbers = [next(calls.numbers) for _ in writes]
    others, other_stored, other_counts = await outcomes_of(cluster, calls, namespace, moved, numbers)

    for write, outcome, other in zip(writes, outcomes, others, strict=True):
        assert comparable(outcome) == comparable(other), write
    assert (stored, counts) == (other_stored, other_counts)
    return outcomes, sum(not isinstance(each, types.Error) for each in outcomes)


@pytest.mark.slow
@with_cluster(4, splits=["m"])
async def test_all_nodes_give_the_same_results_and_deduplicate_each_others_retries(cluster, contexts):
    """With four nodes, each shard has one without a replica. A second namespace makes writes queue."""
    calls = Calls(cluster, contexts)
    outcomes, successes = await compare(cluster, calls, "default")
    reasons = {each.reason for each in outcomes if isinstance(each, types.Error)}
    assert {Reason.INVALID, Reason.CONDITION_FAILED} <= reasons
    assert successes > CALLS / 3

    await cluster.create("hashed", hashed=True, shards=2)
    _, successes = await compare(cluster, calls, "hashed")
    assert all(each.tenants.is_shared for each in contexts)
    assert successes > CALLS / 4


@pytest.mark.slow
@pytest.mark.usefixtures("_permissions_without_tls")
@with_cluster()
async def test_all_nodes_deny_the_same_writes(cluster, contexts):
    """The writes are those whose outcome does not depend on the key's value."""

    def is_blind(write):
        if write.method == "Increment":
            return not write.key.startswith(b"z")
        put = getattr(write.request, "put", None)
        return put is not None and not (put.HasField("if_revision") or put.if_absent or put.return_previous)

    await cluster.create("hashed", hashed=True, shards=2)
    calls = Calls(cluster, contexts, await writer_of(cluster))

    outcomes, successes = await compare(cluster, calls, "hashed", is_kept=is_blind)

    assert sum(getattr(each, "reason", 0) == Reason.PERMISSION_DENIED for each in outcomes) > 5
    assert successes > 5


# ---- faults ----


def increment(node, key, identity):
    return Write(node, "Increment", key, pb.IncrementRequest(key={"key": key}, increment={"by": 1}), identity)


async def change_leader(cluster, _node):
    await cluster.lead(await cluster.follower())


async def split(cluster, _node):
    await cluster.carry_out("SplitShard", group=FIRST_GROUP, key=b"m")


async def lose_links(cluster, node):
    """To the leader, again and again."""
    leader = await cluster.leader()
    assert leader != node
    for _ in range(5):
        await asyncio.sleep(0.02)
        cluster.world.network.reset(leader)


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "pause_s"), [(change_leader, 0.001), (split, 0.01), (lose_links, 0.002)])
@with_cluster()
async def test_every_write_succeeds_once_during_a_fault(cluster, contexts, fault, pause_s):
    calls, node, made = Calls(cluster, contexts), await cluster.follower(), []

    striking = asyncio.create_task(fault(cluster, node))
    while not striking.done():
        writes = [increment(node, b"n", identity) for identity in IDENTITIES]
        made += [asyncio.create_task(calls.make(write, next(calls.numbers))) for write in writes]
        await asyncio.sleep(pause_s)
    await striking
    responses = await asyncio.gather(*made)

    assert sorted(response.number for response in responses) == list(range(1, len(made) + 1))
    await calls.settled()


@pytest.mark.slow
@with_cluster()
async def test_a_write_to_a_silent_leader_is_unknown_at_its_deadline_or_cancelled(cluster, contexts):
    """Either way the node forgets it, and a repeat counts once."""
    calls, node = Calls(cluster, contexts), await cluster.follower()
    await calls.make(increment(node, b"first", "none"), 0)
    leader = cluster.nodes[await cluster.leader()]

    for identity in IDENTITIES:
        number, other = next(calls.numbers), next(calls.numbers)
        late, cancelled = increment(node, b"%d" % number, identity), increment(node, b"%d" % other, identity)
        with paused(leader):
            task = asyncio.create_task(calls.make(cancelled, other))
            problem = await calls.make(late, number, timeout_s=0.1)
            task.cancel()
        await calls.settled()

        assert (problem.reason, problem.outcome) == (Reason.DEADLINE, Outcome.UNKNOWN)
        if identity != "none":
            assert (await calls.make(late, number)).number == (await calls.make(cancelled, other)).number == 1


@with_cluster(1)
async def test_repeats_in_one_turn_all_get_the_answer(cluster, contexts):
    calls = Calls(cluster, contexts)
    await calls.make(increment(1, b"first", "none"), 0)

    for number, identity in enumerate(("idempotency key", "request id"), 1):
        write = increment(1, identity.encode(), identity)
        with paused(cluster.nodes[1]):
            made = [asyncio.create_task(calls.make(write, number, timeout_s=2)) for _ in range(3)]
            await asyncio.sleep(0.01)
        await until(lambda made=made: all(task.done() for task in made), "all have ended")

        assert [getattr(task.result(), "number", None) for task in made] == [1] * 3


@with_cluster(1)
async def test_an_idempotency_key_is_refused_after_a_long_pause(cluster, contexts):
    """The request may be older than the record of its first attempt."""
    calls, write = Calls(cluster, contexts), increment(1, b"n", "idempotency key")
    await calls.make(write, 1)

    with paused(cluster.nodes[1]):
        await asyncio.sleep(limits.IDEMPOTENCY_PAUSE_S + 1)
    problem = await calls.make(write, 2)

    assert isinstance(problem, types.Error)
    assert (problem.reason, problem.outcome) == (Reason.STOPPED, Outcome.REFUSED)


@pytest.mark.slow
@with_cluster()
async def test_a_failed_condition_names_the_revision_once_or_says_that_the_key_is_absent(cluster):
    client = await cluster.client()
    revision = (await client.put("k", "5")).revision
    refused = {
        f"the key's revision is {revision}, not 70": partial(client.put, "k", "v", if_revision=70),
        f"the key exists (present revision {revision})": partial(client.put, "k", "v", if_absent=True),
        "the key does not exist": partial(client.put, "none", "v", if_present=True),
        "the key does not exist, so its revision is not 70": partial(client.delete, "none", if_revision=70),
        "the sum 1 is outside 2..3 (the key does not exist)": partial(
            client.increment, "none", minimum=2, maximum=3
        ),
    }

    for message, write in refused.items():
        with pytest.raises(ConditionFailedError) as caught:
            await write()
        assert caught.value.message == message
