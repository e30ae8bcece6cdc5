"""The connection, with a scripted broker that takes 20 messages at once and acknowledges none."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import asynccontextmanager, suppress
from unittest.mock import Mock

import pytest
from holdfast_worker.destinations import Broker
from holdfast_worker.mqtt import connection, packets
from holdfast_worker.run import RetryError

ACCEPTED = bytes.fromhex("20 06 00 00 03 21 0014")
REFUSED_BY_MQTT_3 = bytes.fromhex("20 02 00 01")
SUBSCRIBE, PUBLISH = 8, 3


@asynccontextmanager
async def opened(greeting=ACCEPTED):
    """Yields the connection, and a queue of the packets that it has published."""

    async def serve(reader, writer):
        writer.write(greeting)
        with suppress(ConnectionError):
            while head := await reader.read(1):
                packet = await reader.readexactly((await reader.readexactly(1))[0])
                if head[0] >> 4 == SUBSCRIBE:  # it refuses the hints
                    writer.write(b"\x90\x05" + packet[:2] + b"\x00\x01\x87")
                elif head[0] >> 4 == PUBLISH:
                    published.put_nowait(packet)
        writer.close()
        has_ended.set()

    published, has_ended = asyncio.Queue(), asyncio.Event()
    async with asyncio.timeout(60), await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        link = connection.Connection(Broker(*server.sockets[0].getsockname()), "bridge")
        try:
            await link.open(["requests"], "hints", print)
            yield link, published
        finally:
            link.close()
            await has_ended.wait()


def test_answers_to_a_flood_hold_up_no_delta():
    """The broker's acknowledgements of them wait behind the flood."""

    async def scenario():
        async with opened() as (link, published):
            for _ in range(100):
                link.publish_if_idle("rejected", b"")
            link.publish("delta", b"")
            while b"delta" not in await published.get():
                pass

    asyncio.run(scenario())


def test_large_messages_count_as_a_backlog_too():
    """Thousands of large documents would fill the worker's memory."""

    async def scenario():
        link = connection.Connection(Broker("127.0.0.1", 1), "bridge")  # it is never opened
        for _ in range(100):
            link.publish("documents", bytes(100_000))
        assert link.is_backlogged

    asyncio.run(scenario())


def test_a_message_that_is_never_acknowledged_ends_the_connection(monkeypatch):
    """Its device would wait for ever, and with it the acknowledgements of all later requests."""
    monkeypatch.setattr(connection, "ACK_TIMEOUT_S", 0)

    async def scenario():
        async with opened() as (link, _):
            link.publish("delta", b"")
            with pytest.raises(RetryError, match="has not acknowledged"):
                await link.keep()

    asyncio.run(scenario())


def test_an_old_broker_is_told_from_a_wrong_password():
    """It answers in the form of MQTT 3.1.1."""

    async def scenario():
        with pytest.raises(RetryError, match="needs MQTT 5"):
            async with opened(REFUSED_BY_MQTT_3):
                pass

    asyncio.run(scenario())


@pytest.mark.parametrize("step", [1, 1000, 100_000])
def test_packets_may_arrive_in_any_pieces(step):
    """One has a length of three bytes, and one is a duplicate with properties."""

    async def scenario():
        link, arrived = connection.Connection(Broker("127.0.0.1", 1), "bridge"), []
        link._receive = arrived.append
        data = packets.publish(1, "ä", bytes(20_000)) + bytes.fromhex("3a 09 0001 74 0102 02 0101 78")
        for at in range(0, len(data), step):
            link.data_received(data[at : at + step])
        assert arrived == [
            connection.Message("ä", bytes(20_000), 1),
            connection.Message("t", b"x", 258, True),
        ]

    asyncio.run(scenario())


def test_a_broker_that_is_silent_ends_the_connection():
    """It does not answer pings."""

    async def scenario():
        async with opened() as (link, _):
            link._keepalive_s = 0
            with pytest.raises(RetryError, match="Keep alive timeout"):
                await link.keep()

    asyncio.run(scenario())


def test_a_ca_without_key_usage_is_not_refused(monkeypatch):
    """Mosquitto's manual makes such a one, and Python is strict by default."""
    strict = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    strict.verify_flags |= ssl.VERIFY_X509_STRICT
    monkeypatch.setattr(ssl, "create_default_context", lambda **_: strict)
    context = connection._context_of(Mock(tls=Mock(cert=None)))
    assert (context.verify_flags & ssl.VERIFY_X509_STRICT, context.verify_mode) == (0, ssl.CERT_REQUIRED)
