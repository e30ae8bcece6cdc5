"""The handshake: which connections are accepted, and which are refused."""

from __future__ import annotations

import asyncio
import logging
import socket

import pytest
import uvloop
from holdfast_raft.transport.codec import encode
from holdfast_raft.transport.handshake_codec import Hello, encode_hello
from holdfast_raft.transport.stream import ENVELOPE_BYTES_MAX, PREAMBLES

from tests.unit.holdfast_raft.peers import Caller, Node, acceptor, running, say, until


def test_attempts_that_the_peer_has_given_up_open_no_link():
    """After a pause of this process, dozens of closed attempts wait for it."""

    async def run():
        two = Node(2)
        await two.listen()
        two.transport.set_peers({1: "127.0.0.1:1"})
        # From here on the loop does not run until all attempts are closed, as if the process were paused.
        for epoch in range(5, 15):
            for preamble in PREAMBLES.values():
                hello = encode_hello(Hello("blue", 1, 1000, "", "", 1, "", epoch))
                with socket.create_connection(("127.0.0.1", two.port)) as attempt:
                    attempt.sendall(preamble + len(hello).to_bytes(4, "big") + hello)
        try:
            async with Caller(two.port, epoch=20) as caller:
                await caller.greet()
                await two.seen.until_told("connected")
            assert two.seen.count("connected") == 1
        finally:
            await two.stop()

    uvloop.run(run())


def test_a_bug_while_dialling_does_not_end_the_dialler(caplog, monkeypatch):
    """The exception is logged, and the dialler tries again."""
    monkeypatch.setattr("holdfast_raft.transport.handshake_rules.BACKOFF_SECONDS_MAX", 0.05)

    async def run():
        asked = []

        def admit(node, incarnation):
            asked.append(node)
            return 1 // (len(asked) > 2)

        one, two = Node(1), Node(2)
        one.members.admit = admit
        async with running(one, two):
            await one.seen.until_told("connected")

    uvloop.run(run())
    assert "ZeroDivisionError" in caplog.text
    caplog.clear()


def test_a_host_name_with_an_unusable_address_works_with_the_others(monkeypatch):
    """For example localhost, which often includes ::1 even if IPv6 is off."""

    async def run():
        loop = asyncio.get_running_loop()

        async def found(host, port, **_):
            return [(0, 0, 0, "", (address, port)) for address in ("192.0.2.1", "127.0.0.1")]

        two = Node(2)
        with monkeypatch.context() as patch:
            patch.setattr(type(two.transport._acceptor), "_resolve", staticmethod(found))
            await two.listen()
        two.start(addresses={1: "127.0.0.1:1"})
        async with Caller(two.port, epoch=1) as caller:
            await caller.greet()
        await two.stop()
        assert loop.is_running()

    uvloop.run(run())


@pytest.mark.parametrize(
    ("hello", "why"),
    [
        ({"cluster_id": "green"}, "of cluster 'green', not of 'blue'"),
        ({"node": 9, "incarnation": 9000}, "node 9 is not a peer"),
        ({"incarnation": 1001}, "is not admitted"),
        ({"node": 3, "incarnation": 3000}, "waits to be dialled"),
        ({"epoch": 1 << 63}, "out of range"),
    ],
    ids=["other cluster", "unknown node", "other incarnation", "wrong direction", "absurd epoch"],
)
def test_an_unknown_peer_is_refused_and_logged(hello, why, caplog):
    """The answer to a wrong hello contains the reason and says that a retry is useless. The receiver is not
    called.
    """

    async def run():
        async with acceptor() as two:
            async with Caller(two.port, **{"epoch": 5, **hello}) as caller:
                caller.control.write(encode_hello(caller.hello))
                caller.bulk.write(encode_hello(caller.hello))
                refusal = await caller.refusal()
                assert refusal.lasting
                assert why in refusal.why
            async with Caller(two.port, epoch=5) as good:
                await good.greet()
            assert two.seen.events[0] == ("connected", 1)

    uvloop.run(run())
    assert why in caplog.text


def test_a_new_node_with_the_certificate_of_a_removed_one_learns_that_its_id_was_taken():
    """Otherwise it would found a second cluster. It has proved nothing, so it is not reported here."""

    async def run():
        async with acceptor() as two:
            rules = two.transport._rules
            rules.hello, rules.certificate_objection = rules.hello._replace(address="b:2"), lambda *_: "ended"
            async with Caller(two.port, epoch=5, incarnation=1001) as caller:
                caller.bulk.write(encode_hello(caller.hello))
                assert (await caller.refusal()).other_cluster == "b:2"
            assert two.other_clusters == []

    uvloop.run(run())


def test_the_dialler_refuses_an_acceptor_that_is_not_admitted(caplog):
    """Both sides check the identity: the node that answers at a peer's address must be that peer."""

    async def run():
        one, two = Node(1), Node(2, incarnation=2001)
        two.transport._rules.proof_of_other_cluster = lambda _: ""  # so it accepts
        async with running(one, two):
            await two.seen.until_told("disconnected")
            assert one.seen.events == []

    with caplog.at_level(logging.WARNING):
        uvloop.run(run())
    assert "incarnation 00000000000007d1 of node 2 is not admitted" in caplog.text


def test_a_refused_dialler_connects_once_it_is_admitted(monkeypatch):
    """An operator's correction is enough. No restart is needed."""
    monkeypatch.setattr("holdfast_raft.transport.handshake_rules.BACKOFF_SECONDS_MAX", 0.05)

    async def run():
        asked = []

        def admit(node, incarnation):
            asked.append(node)
            return len(asked) > 4

        one, two = Node(1), Node(2)
        two.members.admit = admit
        async with running(one, two):
            await two.seen.until_told("connected")
            assert len(asked) > 4

    uvloop.run(run())


@pytest.mark.parametrize(
    "first",
    [b"\xff\xff\xff", b"", encode(say(1)), encode_hello(Hello("blue" * 2000, 1, 1000, "", "", 1, "", 1))],
    ids=["garbage", "empty", "message before hello", "huge hello"],
)
def test_a_stream_that_does_not_start_with_a_hello_is_refused(first):
    """Nothing is read before the hello, and a hello is small."""

    async def run():
        async with acceptor() as two:
            async with Caller(two.port, epoch=1) as caller:
                caller.bulk.write(first)
                assert (await caller.refusal()).lasting
            assert two.seen.events == []

    uvloop.run(run())


@pytest.mark.parametrize(
    "first", [b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"], ids=["http", "grpc"]
)
def test_another_protocol_is_refused_and_logged(first, caplog):
    """If a browser or a client connects to the wrong port, the log shows what it sent."""

    async def run():
        async with acceptor() as two:
            reader, writer = await asyncio.open_connection("127.0.0.1", two.port)
            writer.write(first)
            assert b"not a holdfast peer" in await reader.read()
            writer.close()
            assert two.seen.events == []

    uvloop.run(run())
    assert "not a holdfast peer" in caplog.text


def test_a_frame_above_the_limit_ends_the_connection_before_it_is_read():
    """The length is enough for the decision, so nothing of the frame is kept."""

    async def run():
        async with acceptor() as two, Caller(two.port, epoch=1) as caller:
            await caller.greet()
            caller.bulk.write_raw((ENVELOPE_BYTES_MAX + 1).to_bytes(4, "big"))
            assert f"an envelope of {ENVELOPE_BYTES_MAX + 1} bytes" in (await caller.refusal()).why
            assert two.seen.events[-1] == ("disconnected", 1, False)

    uvloop.run(run())


def test_a_connection_without_a_hello_is_closed(monkeypatch):
    """The same holds if it stops within the first bytes or the hello. So no client can use up the pending
    connections.
    """
    monkeypatch.setattr("holdfast_raft.transport.handshake_rules.HANDSHAKE_SECONDS", 0.1)

    async def run():
        async with acceptor() as two:
            for beginning in (b"", PREAMBLES["bulk"][:7], PREAMBLES["bulk"] + b"\0\0\0\x20half"):
                reader, writer = await asyncio.open_connection("127.0.0.1", two.port)
                writer.write(beginning)
                assert b"the handshake took too long" in await reader.read()
                writer.close()
            await until(lambda: not two.transport._acceptor._pending)

    uvloop.run(run())


def test_many_unfinished_handshakes_keep_no_peer_out(monkeypatch):
    """Above the limit, the oldest one is closed."""
    monkeypatch.setattr("holdfast_raft.transport.acceptor.PENDING_MAX", 3)

    async def run():
        async with acceptor() as two:
            strangers = [await asyncio.open_connection("127.0.0.1", two.port) for _ in range(3)]
            await until(lambda: len(two.transport._acceptor._pending) == 3)
            async with Caller(two.port, epoch=1) as caller:
                await caller.greet()
                assert b"too many connections wait" in await strangers[0][0].read()
            for _, stranger in strangers:
                stranger.close()
            await until(lambda: not two.transport._acceptor._pending)

    uvloop.run(run())


def test_malformed_bytes_end_only_the_connection():
    """Messages before them are delivered, later ones are not. The node accepts a new connection."""

    async def run():
        async with acceptor() as two:
            async with Caller(two.port, epoch=1) as caller:
                await caller.greet()
                for data in (encode(say(1)), b"\xff\xff\xff", encode(say(2))):
                    caller.control.write(data)
                assert "malformed" in (await caller.refusal()).why
            assert [event[0] for event in two.seen.events] == ["connected", "received", "disconnected"]
            assert two.seen.events[-1] == ("disconnected", 1, False)
            async with Caller(two.port, epoch=2) as caller:
                await caller.greet()
                caller.bulk.write(encode(say(3)))
                await two.seen.until_told("received", 2)
            assert two.seen.numbers() == [1, 3]

    uvloop.run(run())


def test_one_lane_alone_opens_no_link(monkeypatch):
    """Without the other lane the handshake ends, and the receiver is not called."""
    monkeypatch.setattr("holdfast_raft.transport.handshake_rules.HANDSHAKE_SECONDS", 0.2)

    async def run():
        async with acceptor() as two:
            async with Caller(two.port, epoch=1) as caller:
                caller.bulk.write(encode_hello(caller.hello))
                assert "took too long" in (await caller.refusal()).why
            assert two.seen.events == []
            async with Caller(two.port, epoch=2) as caller:
                await caller.greet()

    uvloop.run(run())
