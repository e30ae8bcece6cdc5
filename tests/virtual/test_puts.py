"""Puts over a stream: their order and their outcomes, also under faults."""

from __future__ import annotations

import asyncio
import random
from unittest.mock import patch

import pytest
from holdfast._shared import system
from holdfast.errors import Reason
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.shard.writes import Writes

from tests.virtual.scenarios import FIRST_GROUP, SEED, paused, with_cluster
from tests.virtual.world import until
from tests.virtual.writes import Stream, hold_nothing, put, writer_of


def proposed_entries():
    """Counts the entries that are proposed for writes."""
    return patch.object(Writes, "_propose", autospec=True, side_effect=Writes._propose)


async def settled_stream(cluster):
    """A stream to the leader of the first shard, whose own tasks have nothing left to do."""
    await cluster.lead(1, FIRST_GROUP)
    stream = await Stream.open(cluster, 1)
    with proposed_entries() as proposed:
        while not proposed.called:
            await stream.ask(put(b"first"))
    return stream


@pytest.mark.slow
@with_cluster(splits=["m"])
async def test_a_repeated_frame_of_puts_gets_the_same_answer(cluster):
    """The second answer is to a repeat of the first's writes, so only its index and its time are newer."""
    (before,) = await (await settled_stream(cluster)).ask(put(b"first"))
    call = cluster.stubs(1).cache.Stream()
    await call.write(pb.StreamRequest(hello=pb.Hello(session=system.random_bytes(16))))
    not_after_ms = max(each.stamp_ms for each in (await call.read()).welcome.stamps) + 60_000
    puts = [
        pb.Operation(sequence=sequence, key=b"a%d" % sequence, not_after_ms=not_after_ms, put={"value": b"v"})
        for sequence in (1, 300, 1 << 62)
    ]

    await call.write(pb.StreamRequest(operations=puts, tag=700))
    (first,) = (await call.read()).answers
    await call.write(pb.StreamRequest(operations=puts, tag=700))
    (repeated,) = (await call.read()).answers

    assert ([result.sequence for result in first.results], first.tag) == ([1, 300, 1 << 62], 700)
    assert [result.revision - before.revision for result in first.results] == [1, 2, 3]
    assert first.token.index == first.applied_index < repeated.applied_index
    assert 0 <= repeated.stamp_ms - first.stamp_ms < 1000
    first.token.index = first.applied_index = repeated.applied_index
    first.stamp_ms = repeated.stamp_ms
    assert first == repeated


@with_cluster()
async def test_writes_take_effect_in_the_order_in_which_they_arrive(cluster, contexts):
    """A get sees the writes before it in its frame."""
    stream, rng = await settled_stream(cluster), random.Random(SEED)
    kinds = [*[put(b"k")] * 6, {"key": b"k", "increment": {"by": 1}}, {"key": b"k", "get": {}}]
    frames = []

    with proposed_entries() as proposed:
        for _ in range(150):
            operations = rng.choices(kinds, k=rng.choice([1, 1, 3]))
            frames.append((operations, await stream.send(*operations)))
            await asyncio.sleep(rng.choice([0, 0, 0.0002, 0.003]))
        latest = 0
        for operations, sequences in frames:
            written = 0
            for fields, result in zip(operations, await stream.results(sequences), strict=True):
                assert not result.HasField("error")
                if "get" in fields:
                    assert result.revision >= written
                else:
                    assert result.revision > latest
                    written = latest = result.revision

    assert proposed.call_count > 10
    await hold_nothing(contexts)


@with_cluster()
async def test_at_its_deadline_a_proposed_put_is_unknown_and_a_waiting_one_is_refused(cluster, contexts):
    """The second waits for the entry of the first. It never takes effect."""
    stream = await settled_stream(cluster)

    with proposed_entries() as proposed, paused(cluster.nodes[2], cluster.nodes[3]):
        sent = await stream.send(put(b"proposed"), timeout_ms=30)
        await until(lambda: proposed.called, "the first put is proposed")
        sent += await stream.send(put(b"waiting"), timeout_ms=10)
        results = await stream.results(sent)

    assert [(each.error.reason, each.error.outcome) for each in results] == [
        (Reason.DEADLINE, Outcome.UNKNOWN),
        (Reason.DEADLINE, Outcome.REFUSED),
    ]
    await stream.ask(put(b"later"))
    found = await stream.ask({"key": b"proposed", "get": {}}, {"key": b"waiting", "get": {}})
    assert [each.value for each in found] == [b"1", b""]
    await hold_nothing(contexts)


@pytest.mark.slow
@with_cluster()
async def test_when_the_leadership_ends_a_proposed_put_is_unknown_and_a_waiting_one_is_refused(
    cluster, contexts
):
    stream = await settled_stream(cluster)

    with proposed_entries() as proposed, paused(cluster.nodes[2], cluster.nodes[3]):
        sent = await stream.send(put(b"proposed"))
        await until(lambda: proposed.called, "the first put is proposed")
        sent += await stream.send(put(b"waiting"))
        results = await stream.results(sent)

    assert [each.error.outcome for each in results] == [Outcome.UNKNOWN, Outcome.REFUSED]
    assert Reason.DEADLINE not in {each.error.reason for each in results}
    await hold_nothing(contexts)


@pytest.mark.slow
@with_cluster(1)
async def test_puts_count_as_load_whatever_their_outcome(cluster, contexts):
    """The planner splits a shard by these counts."""
    stream = await settled_stream(cluster)
    shard = contexts[0].routing.group(FIRST_GROUP)
    before = shard.operations

    with proposed_entries() as proposed:
        await stream.ask(put(b"a"))
        (refused,) = await stream.ask(put(b"b"), answered_below=1 << 40)

    assert (proposed.call_count, refused.error.reason) == (2, Reason.SEQUENCE_REUSED)
    assert shard.operations - before == 2


@pytest.mark.usefixtures("_permissions_without_tls")
@with_cluster(1)
async def test_a_put_without_the_permission_is_denied_and_its_neighbours_succeed(cluster):
    await cluster.create("hashed", hashed=True, shards=2)
    stream = await Stream.open(cluster, 1, await writer_of(cluster))
    with proposed_entries() as proposed:
        while not proposed.called:
            await stream.ask(put(b"a"), namespace="hashed")

    results = await stream.ask(put(b"a"), put(b"b"), put(b"z"), namespace="hashed")

    assert [each.error.reason for each in results] == [0, Reason.PERMISSION_DENIED, 0]
