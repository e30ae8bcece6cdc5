"""Operations from the first attempt to the outcome, against scripted nodes."""

import asyncio

import holdfast
import pytest
from holdfast import Level, Outcome, Reason, RefusedError, UnknownOutcomeError
from holdfast._session import router
from holdfast._shared.link.liveness import LivenessAction
from holdfast._shared.system import elapsed_ms
from holdfast.token import TokenEntry

from tests.unit.holdfast.scripted_node import STAMP_MS, Group, ScriptedCluster, refusal, tolerate_silence
from tests.waiting import waiting_until


def once(said):
    """A script that applies to the first operation only."""
    left = [said]
    return lambda _: left.pop() if left else None


def test_a_write_whose_answer_was_lost_runs_once():
    """The connection breaks after the write. The retry sends the same bytes and gets the first result."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            node = cluster.nodes[0]
            node.script = once("lose")
            result = await client.increment("n", 5)
            return result, cluster.groups[0].applied, node.operations, node.hellos

    result, applied, operations, hellos = asyncio.run(run())
    assert (result.value, applied) == (5, 1)
    assert len(operations) == 2
    assert operations[0].SerializeToString() == operations[1].SerializeToString()
    assert hellos[0] == hellos[1]


def test_a_new_leader_is_found_by_its_hint():
    """NOT_LEADER sends the operation to the named leader. The next one goes there directly."""

    async def run():
        async with ScriptedCluster(2) as cluster, holdfast.connect(cluster.endpoints) as client:
            await client.put("k", "1")
            cluster.lead(2)
            await client.put("k", "2")
            await client.put("k", "3")
            return [len(node.operations) for node in cluster.nodes]

    assert asyncio.run(run()) == [2, 2]


def test_writes_move_to_the_new_leader():
    """After the connection to the old one broke."""

    async def run():
        async with ScriptedCluster(3) as cluster, holdfast.connect(cluster.endpoints) as client:
            await client.put("k", "1")
            cluster.lead(3)
            await cluster.nodes[0].stop()
            return await client.put("k", "2"), len(cluster.nodes[2].operations)

    result, asked = asyncio.run(run())
    assert result.revision == 2
    assert asked == 1


@pytest.mark.parametrize(
    "reason", [Reason.NO_QUORUM, Reason.LEADERSHIP_LOST, Reason.STOPPED, Reason.DISK_FULL]
)
def test_other_replicas_are_asked_if_the_leader_cannot_act(reason):
    """Without a quorum, its leadership or disk space, it may no longer be the leader."""

    async def run():
        async with ScriptedCluster(2) as cluster, holdfast.connect(cluster.endpoints) as client:
            await client.put("k", "1")
            cluster.lead(2)
            cluster.nodes[0].script = lambda _: refusal(reason)
            return await client.put("k", "2"), cluster.groups[0].applied

    result, applied = asyncio.run(run())
    assert (result.revision, applied) == (2, 2)


def test_a_hung_leader_is_given_up_with_its_connection():
    """Long before the deadline. A new stream on the same connection would hang too."""

    async def run():
        async with ScriptedCluster(2) as cluster:
            first = cluster.nodes[0]
            async with holdfast.connect(cluster.endpoints) as client:
                await client.put("k", "1")
                first.script = lambda _: "silent"
                first.is_mute = True
                channels = client._backend.channels._open
                before = channels[first.address]
                cluster.lead(2)
                result = await client.put("k", "2", timeout_s=30)
                return result, cluster.groups[0].applied, channels.get(first.address) is before

    result, applied, is_same_channel = asyncio.run(run())
    assert (result.revision, applied) == (2, 2)
    assert not is_same_channel


def test_an_unresponsive_node_is_used_again_after_a_welcome(monkeypatch):
    """Even if it is still suspect: that only decides which node is asked first."""
    monkeypatch.setattr("holdfast._session.router.SUSPECT_S_MAX", 300.0)

    async def run():
        async with ScriptedCluster(2) as cluster, holdfast.connect(cluster.endpoints) as client:
            first = cluster.nodes[0]
            await client.put("k", "1")
            first.script = lambda _: "silent"
            first.is_mute = True
            waiting = asyncio.ensure_future(client.put("k", "2", timeout_s=30))
            await first.until(lambda: first.pings > 0)
            first.script, first.is_mute = lambda _: None, False
            await waiting
            return len(first.hellos), cluster.groups[0].applied

    assert asyncio.run(run()) == (2, 2)


@pytest.mark.slow
def test_a_node_that_answers_pings_is_kept():
    """A shard without a leader answers nothing for as long as an election takes."""

    async def run():
        async with ScriptedCluster(1) as cluster, holdfast.connect(cluster.endpoints) as client:
            node = cluster.nodes[0]
            await client.put("k", "1")
            node.script = lambda operation: "silent" if operation.key == b"slow" else None
            waiting = asyncio.ensure_future(client.put("slow", "1", timeout_s=30))
            await node.until(lambda: node.pings >= 4)
            result = await client.put("k", "2")
            waiting.cancel()
            return result.revision, len(node.hellos)

    assert asyncio.run(run()) == (2, 1)


def test_reads_of_an_unresponsive_node_are_hedged():
    """Another replica gets them, and later reads too. The unresponsive node keeps its stream."""

    async def run():
        async with ScriptedCluster(2) as cluster, holdfast.connect(cluster.endpoints) as client:
            await client.put("k", "1")
            both = cluster.nodes
            async with waiting_until("both nodes have got a read"):
                while not all(node.frames for node in both):  # both streams are open
                    await client.get("k", level=Level.ANY)
            client._backend.streams.by_node[1].liveness.check = lambda _: LivenessAction()  # never suspected
            tolerate_silence(client._backend.streams.by_node[2])
            held = both[1].held = asyncio.Event()
            before = len(both[1].frames)
            read = [await client.get("k", level=Level.ANY, timeout_s=30) for _ in range(20)]
            asked_while_silent = len(both[1].frames) - before
            held.set()
            both[1].held = None
            async with waiting_until("the node gets reads again"):
                while len(both[1].frames) == before + asked_while_silent:  # it is asked again
                    await client.get("k", level=Level.ANY, timeout_s=30)
            return [item.value for item in read], asked_while_silent, [len(node.hellos) for node in both]

    values, asked_while_silent, streams = asyncio.run(run())
    assert values == [b"1"] * 20
    assert asked_while_silent == 1
    assert streams == [1, 1]


def test_a_read_is_not_hedged_without_another_replica():
    """It is not sent to the same node twice."""

    async def run():
        async with ScriptedCluster(1) as cluster, holdfast.connect(cluster.endpoints) as client:
            await client.put("k", "1")
            tolerate_silence(client._backend.streams.by_node[1])
            held = cluster.nodes[0].held = asyncio.Event()
            before = len(cluster.nodes[0].frames)
            reading = asyncio.ensure_future(client.get("k", level=Level.ANY, timeout_s=30))
            await asyncio.sleep(0.5)
            held.set()
            return (await reading).value, len(cluster.nodes[0].frames) - before

    assert asyncio.run(run()) == (b"1", 1)


def test_a_call_is_refused_if_all_its_attempts_were_refused():
    """The error has the reason of the last attempt."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            said = [refusal(Reason.BUSY, retry_after_ms=60_000), refusal(Reason.BUSY), refusal(Reason.BUSY)]
            cluster.nodes[0].script = lambda _: said.pop()
            await client.put("k", "v")

    with pytest.raises(RefusedError) as caught:
        asyncio.run(run())
    assert caught.value.reason is Reason.BUSY


def test_one_attempt_in_doubt_makes_the_outcome_unknown():
    """Even if a later attempt is refused. The error has the reason of that one."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            said = [
                refusal(Reason.CONDITION_FAILED),
                refusal(Reason.LEADERSHIP_LOST, Outcome.UNKNOWN),
            ]
            cluster.nodes[0].script = lambda _: said.pop()
            await client.put("k", "v")

    with pytest.raises(UnknownOutcomeError) as caught:
        asyncio.run(run())
    assert caught.value.reason is Reason.CONDITION_FAILED


def test_a_broken_connection_leaves_a_sent_write_in_doubt():
    """Its outcome is unknown, even if a later attempt is refused."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            said = [refusal(Reason.CONDITION_FAILED), "lose"]
            cluster.nodes[0].script = lambda _: said.pop()
            await client.put("k", "v")

    with pytest.raises(UnknownOutcomeError):
        asyncio.run(run())


def test_a_read_is_never_in_doubt():
    """A read has no effect, so it is refused even if the node reports an unknown outcome."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            cluster.nodes[0].script = lambda _: refusal(Reason.INTERNAL, Outcome.UNKNOWN)
            await client.get("k")

    with pytest.raises(RefusedError):
        asyncio.run(run())


@pytest.mark.parametrize("is_write", [True, False])
def test_at_the_deadline_only_a_sent_write_is_in_doubt(is_write):
    """No answer by the deadline: unknown for a write, refused for a read, which has no effect."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            cluster.nodes[0].script = lambda _: "silent"
            await (client.put("k", "v", timeout_s=0.1) if is_write else client.get("k", timeout_s=0.1))

    with pytest.raises(UnknownOutcomeError if is_write else RefusedError) as caught:
        asyncio.run(run())
    assert caught.value.reason is Reason.DEADLINE


def test_a_write_that_was_never_sent_is_refused():
    """With the only node gone nothing is sent: the deadline ends it as refused."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            stream = client._backend.streams.by_node[1]
            await cluster.nodes[0].stop()
            await stream.ended.wait()
            await client.put("k", "v", timeout_s=0.2)

    with pytest.raises(RefusedError):
        asyncio.run(run())


def test_closing_leaves_sent_writes_in_doubt():
    """When the client closes, a sent write is unknown, never refused."""

    async def run():
        async with ScriptedCluster() as cluster:
            client = await holdfast.connect(cluster.endpoints)
            node = cluster.nodes[0]
            node.script = lambda _: "silent"
            writing = asyncio.ensure_future(client.put("k", "v"))
            await node.until(lambda: node.frames)
            await client.aclose()
            await writing

    with pytest.raises(UnknownOutcomeError):
        asyncio.run(run())


def test_every_write_has_a_not_after():
    """It is the group's time plus the call's timeout. Reads have none."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            session, stamps = client._backend, []

            def tell_stamp() -> None:
                stamps.append(session._group_clocks.stamp_at(2, elapsed_ms()))

            tell_stamp()
            writing = asyncio.ensure_future(client.put("k", "v", timeout_s=60))
            await asyncio.sleep(0)  # it is asked for in its first step
            tell_stamp()
            await writing
            await client.get("k")
            return stamps, cluster.nodes[0].operations

    (before, after), (write, read) = asyncio.run(run())
    assert before >= STAMP_MS + 2
    assert int(before) + 60_000 <= write.not_after_ms <= after + 60_000
    assert read.not_after_ms == 0


def test_answered_below_does_not_pass_an_open_write():
    """It is the lowest sequence of a write without outcome, otherwise the next sequence."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            node = cluster.nodes[0]
            await client.put("a", "1")
            node.script = lambda op: "silent" if op.key == b"open" else None
            waiting = asyncio.ensure_future(client.put("open", "2", timeout_s=0.5))
            await node.until(lambda: len(node.frames) == 2)
            await client.put("b", "3")
            with pytest.raises(UnknownOutcomeError):
                await waiting
            await client.get("c")
            return [(f.operations[0].sequence, f.answered_below) for f in node.frames]

    (_, one), (open_write, two), (_, three), (_, four) = asyncio.run(run())
    assert (one, two, three) == (1, open_write, open_write)
    assert four > open_write


def test_sequences_are_unique_and_grow():
    """Reads and writes share one counter; no sequence is used twice."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            await asyncio.gather(
                *(client.put("k", "v") for _ in range(5)), *(client.get("k") for _ in range(5))
            )
            return [op.sequence for op in cluster.nodes[0].operations]

    found = asyncio.run(run())
    assert found == sorted(set(found))


def test_a_cancelled_call_does_not_disturb_others():
    """It does not hold back answered_below either."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            node = cluster.nodes[0]
            node.held = asyncio.Event()
            writing = asyncio.ensure_future(client.put("k", "v"))
            await node.until(lambda: node.frames)
            writing.cancel()
            await asyncio.wait([writing])
            node.held.set()
            await client.put("k", "w")
            return (await client.get("k")).value, client._backend._writes

    assert asyncio.run(run()) == (b"w", {})


def test_an_operation_follows_a_split():
    """WRONG_SHARD with entries sends it to the new group's node without fetching the map."""

    async def run():
        async with ScriptedCluster(2) as cluster, holdfast.connect(cluster.endpoints) as client:
            await client.put("a", "1")
            old = cluster.groups[0]
            left, right = Group(10, b"", b"m"), Group(11, b"m", b"")
            left.store = right.store = old.store
            left.leader = right.leader = 2
            cluster.groups, cluster.epoch = [left, right], 2
            cluster._events_sent = {10: 1, 11: 1}
            said = refusal(Reason.WRONG_SHARD, shards=[cluster.shard_message(g) for g in (left, right)])
            cluster.nodes[0].script = lambda _: said
            return await client.put("a", "2"), [len(node.operations) for node in cluster.nodes]

    result, asked = asyncio.run(run())
    assert result.revision == 2
    assert asked == [2, 1]


def test_wrong_shard_without_entries_fetches_the_map():
    """Then the operation is retried."""

    async def run():
        async with ScriptedCluster(2) as cluster, holdfast.connect(cluster.endpoints) as client:
            await client.put("a", "1")
            group = Group(10, b"", b"")
            group.store, group.leader = cluster.groups[0].store, 2
            cluster.groups, cluster.epoch, cluster._events_sent = [group], 2, {10: 1}
            cluster.nodes[0].script = lambda _: refusal(Reason.WRONG_SHARD)
            return await client.put("a", "2")

    assert asyncio.run(run()).revision == 2


def test_a_session_read_leaves_a_lagging_replica():
    """It is sent to another replica without a pause."""

    async def run():
        async with ScriptedCluster(2) as cluster, holdfast.connect(cluster.endpoints) as client:
            async with waiting_until("the client has a stream to each node"):
                while len(client._backend.router.ready) < 2:
                    await client.get("k", level=Level.SESSION)
            lagging = cluster.nodes[1]
            lagging.script = lambda _: refusal(Reason.LAGGING, applied_index=1)
            lagging.frames.clear()
            served_by = set()
            async with waiting_until("the lagging node has got a read"):
                while not lagging.operations:  # its turn comes
                    reads = (client.get("k", level=Level.SESSION) for _ in range(10))
                    served_by |= {reading.served.node for reading in await asyncio.gather(*reads)}
            return served_by, [op.sequence for op in lagging.operations]

    served_by, asked = asyncio.run(run())
    assert served_by == {1}
    assert len(asked) == len(set(asked))


def test_a_refusing_replica_gets_no_more_reads(monkeypatch):
    """However many reads are sent together, only the first ones are refused."""
    monkeypatch.setattr("holdfast._session.router.READER_TURN_S", 3600.0)

    async def run():
        async with ScriptedCluster(3) as cluster, holdfast.connect(cluster.endpoints) as client:
            async with waiting_until("the client has a stream to each node"):
                while len(client._backend.router.ready) < 3:
                    await client.get("k", level=Level.SESSION)
            lagging = cluster.nodes[(await client.get("k", level=Level.SESSION)).served.node - 1]
            lagging.script = lambda _: refusal(Reason.LAGGING, applied_index=1)
            lagging.frames.clear()
            for _ in range(4):
                await asyncio.gather(*(client.get("k", level=Level.SESSION) for _ in range(3)))
            return len(lagging.operations)

    assert asyncio.run(run()) == 3


def test_operations_leave_a_node_after_its_goodbye():
    async def run():
        async with ScriptedCluster(2) as cluster, holdfast.connect(cluster.endpoints) as client:
            node = cluster.nodes[0]
            node.held = asyncio.Event()
            writing = asyncio.ensure_future(client.put("k", "1"))
            await node.until(lambda: node.frames)
            node.say_goodbye()
            node.held.set()
            await writing  # what was sent before is still answered, after the goodbye
            cluster.lead(2)
            await client.put("k", "2")
            return [len(node.operations) for node in cluster.nodes]

    assert asyncio.run(run()) == [1, 1]


def test_with_a_full_token_session_reads_are_linearizable():
    """The token cannot be exported then."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            for n in range(1100):
                entry = TokenEntry(b"%08d" % (2 * n), b"%08d" % (2 * n + 1), 2, 1)
                client._backend.token.raise_to(entry)
            await client.put("k", "v")
            await client.get("k", level=Level.SESSION)
            with pytest.raises(RefusedError):
                _ = client.token
            return cluster.nodes[0].operations[-1]

    assert asyncio.run(run()).get.level in {0, 1}


def test_a_leader_that_is_still_suspect_is_reached_through_a_follower(monkeypatch):
    """After an outage all nodes are suspect, and the first one to answer is often a follower."""
    monkeypatch.setattr(router, "SUSPECT_S_MIN", 600.0)
    monkeypatch.setattr(router, "SUSPECT_S_MAX", 600.0)

    async def run():
        async with ScriptedCluster(2) as cluster, holdfast.connect(cluster.endpoints[1]) as client:
            leader, follower = cluster.nodes
            await leader.stop()
            await client.put("k", "v", timeout_s=10)
            assert follower.frames[-1].forward

    asyncio.run(run())
