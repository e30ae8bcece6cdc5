"""A client leaves no connection open, at whichever pass of the event loop it is closed or interrupted."""

import asyncio
import itertools

import holdfast
import pytest
from holdfast._admin.connection import Connection
from holdfast._shared.network.transport_error import TransportError
from holdfast._shared.protocol import wire

from tests.unit.holdfast import scripted_node


async def after(passes):
    for _ in range(passes):
        await asyncio.sleep(0)


async def dropping_a_connection(endpoints):
    client = await holdfast.connect(endpoints)
    (stream,) = client._backend.streams.ready()
    stream.is_unreachable = True
    stream.abandon("the node does not answer")
    return client


async def session_that_drops_a_connection(endpoints, passes):
    client = await dropping_a_connection(endpoints)
    await after(passes)
    await client.aclose()
    return passes < 20


async def session_whose_tasks_are_cancelled(endpoints, passes):
    """As at the end of `asyncio.run`."""
    client = await dropping_a_connection(endpoints)
    await after(passes)
    for task in (*client._backend._tasks, *client._backend.channels._draining):
        task.cancel()
    await after(2)
    await client.aclose()
    return passes < 20


async def interrupted(closing, passes):
    task = asyncio.create_task(closing)
    await after(1 + passes)
    was_running = task.cancel()
    await asyncio.wait([task])
    return was_running


async def interrupted_session(endpoints, passes):
    client = await holdfast.connect(endpoints)
    return await interrupted(client.aclose(), passes)


async def interrupted_admin(endpoints, passes):
    connection = Connection.to(endpoints, 30)
    for address in endpoints:
        await connection.identify(address, 30)
    return await interrupted(connection.close(), passes)


@pytest.mark.slow
@pytest.mark.parametrize(
    "attempt",
    [
        session_that_drops_a_connection,
        session_whose_tasks_are_cancelled,
        interrupted_session,
        interrupted_admin,
    ],
)
def test_closing_at_any_moment_leaves_no_socket_open(attempt):
    """An attempt returns whether there is a later moment to try."""

    async def scenario():
        loop, sockets, left_open = asyncio.get_running_loop(), [], []
        connect = loop.sock_connect
        loop.sock_connect = lambda sock, address: sockets.append(sock) or connect(sock, address)
        async with scripted_node.ScriptedCluster(2 if attempt is interrupted_admin else 1) as cluster:
            for passes in itertools.count():
                has_later_moment = await attempt(cluster.endpoints, passes)
                await after(1)  # asyncio closes the socket of an aborted transport in its next pass
                assert sockets
                left_open += [passes for each in sockets if each.fileno() >= 0]
                sockets.clear()
                if not has_later_moment:
                    break
        return left_open

    assert asyncio.run(scenario()) == []


def test_a_task_that_has_handled_a_cancellation_can_close_a_client_with_an_open_call():
    """In such a task, a timeout must not raise CancelledError."""

    async def scenario():
        async with scripted_node.ScriptedCluster() as cluster, Connection.to(cluster.endpoints, 30) as admin:
            link = await admin._links.open(cluster.endpoints[0])
            call = link.channel.stream(wire.WATCH, ())
            await call.write(b"")
            asyncio.current_task().cancel()
            with pytest.raises(asyncio.CancelledError):
                await after(1)
            await admin.close()
            with pytest.raises(TransportError, match="the channel is closed"):
                await call.read()

    asyncio.run(scenario())
