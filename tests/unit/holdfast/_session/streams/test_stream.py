"""Frames, window and end of one stream, against a scripted node."""

import asyncio
import functools

import holdfast
import pytest
from holdfast import BusyError, Outcome
from holdfast._session.streams import stream
from holdfast._session.streams.stream import FRAME_BYTES_MAX
from holdfast._shared.link import liveness, pacing
from holdfast._shared.link.liveness import LivenessAction

from tests.unit.holdfast.scripted_node import ScriptedCluster, tolerate_silence
from tests.waiting import waiting_until


def frames_of(window: int, act) -> list[int]:
    async def run():
        cluster = ScriptedCluster()
        cluster.nodes[0].window = window
        async with cluster, holdfast.connect(cluster.endpoints, timeout_s=60) as client:
            await act(cluster.nodes[0], client)
            return cluster.nodes[0].frames

    return asyncio.run(run())


def test_a_full_window_makes_larger_frames():
    async def act(node, client):
        node.held = asyncio.Event()
        first = asyncio.ensure_future(client.put("k", "v"))
        await node.until(lambda: node.frames)
        more = [asyncio.ensure_future(client.put(f"k{n}", "v")) for n in range(3)]
        await asyncio.sleep(0)
        more += [asyncio.ensure_future(client.put(f"l{n}", "v")) for n in range(3)]
        await asyncio.sleep(0)
        node.held.set()
        await asyncio.gather(first, *more)

    assert [len(frame.operations) for frame in frames_of(1, act)] == [1, 6]


def frames_under_way(pause_s: float, monkeypatch) -> tuple[list[bytes], list[bytes]]:
    """The keys that wait in the client while a frame is unanswered, and the number of calls in each frame."""
    monkeypatch.setattr(stream, "FRAME_PAUSE_S", pause_s)

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            node, line = cluster.nodes[0], client._backend.streams.by_node[1]
            tolerate_silence(line)
            node.held = asyncio.Event()
            calls = [asyncio.ensure_future(client.put("first", "v"))]
            await node.until(lambda: node.frames)
            calls += [asyncio.ensure_future(client.put(key, "v")) for key in ("second", "third")]
            if pause_s:
                await asyncio.sleep(0)
            else:
                async with waiting_until("the stream has sent its queues"):
                    while line._queues:  # noqa: ASYNC110 the stream's own writer takes them
                        await asyncio.sleep(0)
            waiting = [call.key for queue in line._queues.values() for call in queue]
            node.held.set()
            await asyncio.gather(*calls)
            return waiting, [len(frame.operations) for frame in node.frames]

    return asyncio.run(run())


def test_calls_wait_briefly_to_share_a_frame(monkeypatch):
    """While a frame is unanswered, calls within the pause are sent together."""
    assert frames_under_way(600.0, monkeypatch) == ([b"second", b"third"], [1, 2])


def test_a_slow_answer_delays_other_frames_only_briefly(monkeypatch):
    """The next frame is sent after the pause, even if the first is unanswered."""
    assert frames_under_way(0.0, monkeypatch) == ([], [1, 2])


def test_calls_wait_less_if_answers_are_fast(monkeypatch):
    """The pause is half of the average answer time: a node that is not busy can handle more frames."""
    monkeypatch.setattr(stream, "FRAME_PAUSE_S", 600.0)

    async def act(node, client):
        line = client._backend.streams.by_node[1]
        line.liveness.check = lambda _: LivenessAction()  # a held answer must not end the stream
        for _ in range(3):
            await client.put("k", "v")
        node.held = asyncio.Event()
        calls = [asyncio.ensure_future(client.put("held", "v"))]
        await node.until(lambda: len(node.frames) == 4)
        calls.append(asyncio.ensure_future(client.put("next", "v")))
        await asyncio.sleep(0)
        async with asyncio.timeout(10):  # and not 600
            while line._queues:  # noqa: ASYNC110 the stream's own writer takes it
                await asyncio.sleep(0)
        node.held.set()
        await asyncio.gather(*calls)

    frames_of(64, act)


def pause_only_for_several_shards(monkeypatch) -> None:
    monkeypatch.setattr(stream, "FRAME_PAUSE_S", 1e-6)
    monkeypatch.setattr(pacing, "FURTHER_SHARD_PAUSES", 10**9)
    monkeypatch.setattr(pacing, "PAUSE_S_MAX", 600.0)
    monkeypatch.setattr(pacing, "HURRIED_S", 40.0)


def frames_behind_silent_shards(monkeypatch, silent: bytes, timeout_s: float, *, leaves: bool) -> list[int]:
    """A frame has a put for each of three shards. Returns the sizes of the frames after one more call.

    silent: the keys that get no answer. leaves: whether that call is expected to be sent meanwhile.
    """
    pause_only_for_several_shards(monkeypatch)

    async def run():
        cluster = ScriptedCluster(cuts=(b"b", b"c"))
        async with cluster, holdfast.connect(cluster.endpoints, timeout_s=60) as client:
            node, line = cluster.nodes[0], client._backend.streams.by_node[1]
            line.liveness.check = lambda _: LivenessAction()  # a missing answer must not end the stream
            node.script = lambda operation: "silent" if operation.key in silent else None
            calls = [asyncio.ensure_future(client.put(key, "v")) for key in "abc"]
            await node.until(lambda: node.frames)
            calls.append(asyncio.ensure_future(client.put("c2", "v", timeout_s=timeout_s)))
            await asyncio.sleep(0)  # it is queued
            await (calls[-1] if leaves else calls[2])
            assert leaves or (line._queues and not line._has_frame())
            sizes = [len(frame.operations) for frame in node.frames]
            for call in calls:
                call.cancel()
            return sizes

    return asyncio.run(run())


def test_calls_are_collected_while_several_shards_work(monkeypatch):
    """Another frame would cost another log entry in each of them."""
    assert frames_behind_silent_shards(monkeypatch, b"ab", 60, leaves=False) == [3]


def test_one_stuck_shard_does_not_lengthen_the_pause(monkeypatch):
    """Shards that have answered no longer count."""
    assert frames_behind_silent_shards(monkeypatch, b"a", 50, leaves=True) == [3, 1]


def test_a_call_with_a_short_timeout_does_not_wait_for_several_shards(monkeypatch):
    """The pause would use up its time."""
    assert frames_behind_silent_shards(monkeypatch, b"ab", 30, leaves=True) == [3, 1]


@pytest.mark.parametrize("cause", ["each shard has answered in part", "it is for another namespace"])
def test_a_call_that_waits_for_several_shards_leaves_when_that_saves_nothing(monkeypatch, cause):
    """Although the last frame is still unanswered. Namespaces would otherwise wait for each other in turn."""
    pause_only_for_several_shards(monkeypatch)

    async def run():
        cluster = ScriptedCluster(cuts=(b"b",))
        async with cluster, holdfast.connect(cluster.endpoints, timeout_s=60) as client:
            node, session = cluster.nodes[0], client._backend
            line = session.streams.by_node[1]
            line.liveness.check = lambda _: LivenessAction()  # a missing answer must not end the stream
            node.held = asyncio.Event()
            node.script = lambda operation: "silent" if operation.key == b"a2" else None
            calls = [asyncio.ensure_future(client.put(key, "v")) for key in ("a", "a2", "b")]
            await node.until(lambda: node.frames)
            call = session.submit("default", b"k", b"k", b"\x42\x00", 1, 60.0)
            async with waiting_until("the stream pauses"):
                while line._pause is None:  # noqa: ASYNC110 - the writer has no event for it
                    await asyncio.sleep(0)
            if cause == "it is for another namespace":
                call.namespace = "other"
                line._queues.clear()
                line.push(call, asyncio.get_running_loop().time())
                node.script = lambda _: "silent"
            node.held.set()
            await asyncio.wait_for(node.until(lambda: len(node.frames) == 2), 30)
            for each in (call, *calls):
                each.cancel()

    asyncio.run(run())


@pytest.mark.parametrize(("keys", "sizes"), [("ab", [256, 256, 88]), ("abcde", [512, 88])])
def test_a_frame_holds_128_operations_for_each_shard_and_512_in_all(keys, sizes):
    """With 128 in all, many shards would get only a few each."""

    async def run():
        cluster = ScriptedCluster(cuts=(b"b", b"c", b"d", b"e"))
        async with cluster, holdfast.connect(cluster.endpoints, timeout_s=60) as client:
            client._backend.streams.by_node[1].liveness.check = lambda _: LivenessAction()  # no retries
            await asyncio.gather(*(client.get(keys[n % len(keys)]) for n in range(600)))
            return [len(frame.operations) for frame in cluster.nodes[0].frames]

    assert asyncio.run(run()) == sizes


@pytest.mark.slow
def test_a_frame_holds_at_most_128_operations():
    async def act(_, client):
        await asyncio.gather(*(client.get("k") for _ in range(5000)))

    frames = frames_of(64, act)
    assert [len(frame.operations) for frame in frames] == [128] * 39 + [8]
    sequences = [op.sequence for frame in frames for op in frame.operations]
    assert sequences == sorted(sequences)


def test_a_frame_stays_below_the_servers_limit():
    """Large values are spread over frames of at most 3.5 MiB."""

    async def act(node, client):
        await asyncio.gather(*(client.put(f"k{n}", b"x" * 1024 * 1024) for n in range(8)))
        assert len(node.hellos) == 1  # a frame above the limit would have broken the stream

    frames = frames_of(64, act)
    assert sum(len(frame.operations) for frame in frames) == 8
    assert max(frame.ByteSize() for frame in frames) <= FRAME_BYTES_MAX + 1024


def test_the_keys_of_a_frame_count_towards_its_size():
    """512 of the longest would fill the room that the values leave."""

    async def run():
        cluster = ScriptedCluster(cuts=(b"b", b"c", b"d"))
        async with cluster, holdfast.connect(cluster.endpoints, timeout_s=60) as client:
            client._backend.streams.by_node[1].liveness.check = lambda _: LivenessAction()  # no retries
            await asyncio.gather(*(client.put("abcd"[n % 4] * 1024, bytes(7168)) for n in range(512)))
            return [len(frame.operations) for frame in cluster.nodes[0].frames]

    assert asyncio.run(run()) == [448, 64]


def test_namespaces_do_not_share_a_frame():
    """A frame has one namespace; absent means default."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            session = client._backend
            await client.put("k", "v")
            line = session.streams.by_node[1]
            for namespace in ("default", "other"):
                call = session.submit("default", b"k", b"k", b"\x42\x00", 1, 5.0)
                line._queues["default", False].remove(call)
                call.namespace = namespace
                line.push(call, asyncio.get_running_loop().time())
            await cluster.nodes[0].until(lambda: len(cluster.nodes[0].frames) == 3)
            return [frame.namespace for frame in cluster.nodes[0].frames]

    assert asyncio.run(run())[1:] == ["", "other"]


def test_a_cancelled_call_is_not_sent():
    async def act(node, client):
        node.held = asyncio.Event()
        first = asyncio.ensure_future(client.put("k", "v"))
        await node.until(lambda: node.frames)
        gone = asyncio.ensure_future(client.put("gone", "v"))
        stays = asyncio.ensure_future(client.put("stays", "v"))
        await asyncio.sleep(0)
        gone.cancel()
        await asyncio.wait([gone])
        node.held.set()
        await asyncio.gather(first, stays)

    keys = [op.key for frame in frames_of(1, act) for op in frame.operations]
    assert keys == [b"k", b"stays"]


def test_a_call_that_would_wait_too_long_is_refused(monkeypatch):
    """BUSY if it would wait half of its time. Calls with more time, and those before it, continue."""
    monkeypatch.setattr(liveness, "LATE_CHECK_S", 60)  # a slow machine would pass for a program that slept

    async def run():
        cluster = ScriptedCluster()
        cluster.nodes[0].window = 1
        async with cluster, holdfast.connect(cluster.endpoints) as client:
            node, line = cluster.nodes[0], client._backend.streams.by_node[1]
            tolerate_silence(line)
            node.held = asyncio.Event()
            sent = asyncio.ensure_future(client.put("k", "v", timeout_s=590))
            await node.until(lambda: node.frames)
            waiting = asyncio.ensure_future(client.put("waiting", "v", timeout_s=590))
            await asyncio.sleep(0)
            (first,) = line._queues["default", False]
            first.queued_at -= 100  # as if it had waited that long
            with pytest.raises(BusyError) as caught:
                await client.put("in vain", "v", timeout_s=199)
            patient = asyncio.ensure_future(client.put("patient", "v", timeout_s=300))
            await asyncio.sleep(0)
            node.held.set()
            await asyncio.gather(sent, waiting, patient)
            return caught.value, [op.key for frame in node.frames for op in frame.operations]

    refused, keys = asyncio.run(run())
    assert keys[-2:] == [b"waiting", b"patient"]
    assert b"in vain" not in keys
    assert (refused.outcome, refused.retry_after_ms // 10_000) == (Outcome.REFUSED, 10)
    assert "1 operations of this client wait to be sent to node 1" in refused.message


@pytest.mark.parametrize("why", ["all have ended", "the program slept", "one of a list"])
def test_a_delay_that_the_node_did_not_cause_refuses_no_call(why):
    """Such as ended calls, a blocked event loop, and the calls of one list."""

    async def run():
        cluster = ScriptedCluster()
        cluster.nodes[0].window = 1
        async with cluster, holdfast.connect(cluster.endpoints) as client:
            node, line = cluster.nodes[0], client._backend.streams.by_node[1]
            tolerate_silence(line)
            node.held = asyncio.Event()
            sent = asyncio.ensure_future(client.put("k", "v", timeout_s=590))
            await node.until(lambda: node.frames)
            waiting = asyncio.ensure_future(client.put("waiting", "v", timeout_s=590))
            await asyncio.sleep(0)
            (first,) = line._queues["default", False]
            first.queued_at -= 100  # as if it had waited that long
            if why == "all have ended":
                waiting.cancel()
            elif why == "the program slept":
                line.liveness.start_checks(first.queued_at)  # no check since
            put_many = functools.partial(client.put_many, {"next": "v"}, timeout_s=100)
            put = functools.partial(client.put, "next", "v", timeout_s=100)
            following = asyncio.ensure_future((put_many if why == "one of a list" else put)())
            await asyncio.sleep(0)
            node.held.set()
            await asyncio.gather(sent, following)
            await asyncio.wait([waiting])
            return (await client.get("next")).value

    assert asyncio.run(run()) == b"v"


def test_a_frame_has_the_longest_timeout_of_its_calls():
    """timeout_ms is the longest remaining time."""

    async def act(_, client):
        await asyncio.gather(client.put("a", "v", timeout_s=60), client.put("b", "v", timeout_s=590))

    (frame,) = frames_of(64, act)
    assert 60_000 < frame.timeout_ms <= 600_000


def test_the_repr_shows_the_state_of_a_stream():
    """Node, state, frames and waiting calls."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints) as client:
            await client.put("k", "v")
            return repr(client._backend.streams.by_node[1]), cluster.endpoints[0]

    text, address = asyncio.run(run())
    assert text == f"<NodeStream {address} node 1 ready, 0/64 frames, 0 sent, 0 waiting>"
