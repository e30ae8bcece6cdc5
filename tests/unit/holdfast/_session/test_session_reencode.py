"""Writes that are encoded again: their not_after was computed from a wrong clock, or they only read."""

import asyncio

import holdfast
import pytest
from holdfast import PreviousNotKeptError, Reason, RefusedError, Step, UnknownOutcomeError
from holdfast._shared.system import elapsed_ms

from tests.unit.holdfast.scripted_node import ScriptedCluster, refusal

HOUR_MS = 3_600_000


@pytest.mark.parametrize("step_ms", [HOUR_MS, -HOUR_MS])
def test_a_write_is_encoded_again_after_the_group_clock_stepped(step_ms):
    """The known clock is wrong by an hour. The refusal corrects it, and the write succeeds in the
    remaining time.
    """

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            group = cluster.groups[0]
            await client.put("k", "1")
            group.stamp_ms += step_ms
            made = await client.put("k", "2", timeout_s=60)
            await client.put("k", "3")
            return made.revision, group.applied, len(cluster.nodes[0].operations)

    assert asyncio.run(run()) == (2, 3, 4)


def test_a_write_in_doubt_is_not_encoded_again():
    """It may have taken effect. With a new not_after it could take effect twice."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            group, node = cluster.groups[0], cluster.nodes[0]
            await client.put("n", "1")

            def step_and_lose(_):
                node.script = lambda _: None
                group.steps_after_apply = HOUR_MS
                return "lose"

            node.script = step_and_lose
            with pytest.raises(UnknownOutcomeError) as caught:
                await client.increment("n", 5)
            one, other = node.operations[-2:]
            return caught.value.reason, group.applied, one == other

    assert asyncio.run(run()) == (Reason.TOO_LATE, 2, True)


def test_the_first_write_after_a_suspend_is_in_time(monkeypatch):
    """The group's clock continued while the machine was suspended, and so did the client's estimate."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            await client.put("k", "1")
            cluster.groups[0].stamp_ms += HOUR_MS
            monkeypatch.setattr("holdfast._session.session.elapsed_ms", lambda: elapsed_ms() + HOUR_MS)
            monkeypatch.setattr("holdfast._session.session.elapsed_ms", lambda: elapsed_ms() + HOUR_MS)
            await client.put("k", "2")
            return len(cluster.nodes[0].operations)

    assert asyncio.run(run()) == 2


def test_a_reading_transaction_is_repeated_if_its_answer_was_lost():
    """The node no longer has the result. The transaction had no effect, so it gets a new sequence."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            node = cluster.nodes[0]
            await client.put("k", "1")
            said = ["lose", refusal(Reason.PREVIOUS_NOT_KEPT)]
            node.script = lambda _: said.pop(0) if said else None
            found = await client.txn([], [Step.get("k")])
            return found.results[0].value, [operation.sequence for operation in node.operations]

    value, (_, first, repeat, anew) = asyncio.run(run())
    assert value == b"1"
    assert first == repeat < anew


def test_a_writing_transaction_is_never_repeated():
    """The error reports that it took effect once."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            said = ["lose", refusal(Reason.PREVIOUS_NOT_KEPT)]
            cluster.nodes[0].script = lambda _: said.pop(0) if said else None
            with pytest.raises(PreviousNotKeptError):
                await client.txn([], [Step.get("k"), Step.put("k", "1")])
            return cluster.groups[0].applied

    assert asyncio.run(run()) == 1


def test_a_reading_transaction_is_never_in_doubt():
    """Without an answer it is refused, like a get."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            cluster.nodes[0].script = lambda _: "silent"
            with pytest.raises(RefusedError) as caught:
                await client.txn([], [Step.get("k")], timeout_s=0.1)
            return caught.value.reason

    assert asyncio.run(run()) is Reason.DEADLINE
