"""Virtual TCP behaves as the model in network.py says."""

import asyncio
import socket

import pytest

from tests.virtual import network, world

pytestmark = pytest.mark.slow

ADDRESS = "127.0.0.1", 7000


class Receiver(asyncio.Protocol):
    def __init__(self):
        self.data = b""

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.data += data


async def connected(place):
    """Process 1, its end of a connection, and the reader and writer of the test's end."""
    loop, receiver = place.start_process(1), Receiver()
    listening = loop.create_task(loop.create_server(lambda: receiver, *ADDRESS))
    await world.until(listening.done, "it listens")
    return loop, receiver, *await asyncio.open_connection(*ADDRESS)


def test_a_cut_link_delivers_everything_in_order_when_it_is_restored():
    async def scenario(place):
        _, receiver, _, writer = await connected(place)
        place.network.links(0, 1).change(delay_s=0.01, jitter_s=0.1, is_cut=True)
        for number in range(100):
            writer.write(bytes([number]))
        await asyncio.sleep(10)
        assert receiver.data == b""
        place.network.links.heal()
        await asyncio.sleep(2)
        assert receiver.data == bytes(range(100))
        writer.close()

    world.run(scenario)


def test_a_sender_gives_up_after_its_user_timeout():
    async def scenario(place):
        _, _, reader, writer = await connected(place)
        writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 4000)
        place.network.links.cut([(0, 1)])
        began = place.now
        writer.write(b"x")
        with pytest.raises(TimeoutError):
            await reader.read()
        assert 4 < place.now - began < 4 + network.RETRANSMIT_S[1]

    world.run(scenario)


def test_the_end_of_a_process_closes_its_connections_and_its_port():
    async def scenario(place):
        loop, _, reader, writer = await connected(place)
        place.end_process(loop)
        assert await reader.read() == b""
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection(*ADDRESS)
        writer.close()

    world.run(scenario)


def test_a_machine_without_power_is_silent_until_it_returns():
    async def scenario(place):
        loop, _, reader, writer = await connected(place)
        place.end_process(loop, silently=True)
        place.network.unpowered.add(1)
        writer.write(b"x")
        reading = asyncio.create_task(reader.read())
        await asyncio.sleep(60)
        assert not reading.done()
        place.network.unpowered.clear()
        with pytest.raises(ConnectionResetError):
            await reading

    world.run(scenario)


def test_a_paused_receiver_slows_its_sender_down():
    async def scenario(place):
        _, receiver, _, writer = await connected(place)
        place.pause(1)
        writer.write(bytes(2 * network.KERNEL_BYTES))
        draining = asyncio.create_task(writer.drain())
        await asyncio.sleep(10)
        assert not draining.done()
        place.resume(1)
        await draining
        await world.until(lambda: len(receiver.data) == 2 * network.KERNEL_BYTES, "all has arrived")
        writer.close()

    world.run(scenario)
