"""The direct path between the SDK and real nodes."""

from __future__ import annotations

import asyncio
import itertools
import signal
import socket
import ssl
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import holdfast
import pytest
from holdfast._blocking.own_thread import OwnThread
from holdfast._shared.network.direct import OPENING, READ_AHEAD_BYTES, framed
from holdfast._shared.protocol import wire
from holdfast.errors import ConditionFailedError, PermissionDeniedError, SomeFailedError, UnauthenticatedError
from holdfast_chaos.cluster.layout import free_ports
from holdfast_node.network import server
from holdfast_node.network.direct_connection import AcceptedDirect
from holdfast_node.network.listener import Listener

from bench import exposition
from tests.integration.process_cluster import eventually, running
from tests.integration.secured_cluster import secured
from tests.one_node import config_of, one_node, opened_stream
from tests.sockets import PREFACE, answer_to, dialled

pytestmark = pytest.mark.slow

GREETING = framed(OPENING) + framed(wire.hello(bytes(16), ""))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("direct"), splits=("m",)) as started:
        yield started


@pytest.fixture
def client(cluster):
    with holdfast.connect_blocking(cluster.endpoints, timeout_s=30) as connected:
        yield moved(connected)


def moved(client, key="a"):
    eventually(lambda: client.get(key).served.path == "direct", "the stream moves")
    return client


def metric(cluster, name):
    return sum(sum(exposition.parsed(n.ask("/metrics")[1])[name].values()) for n in cluster.nodes.values())


def test_the_path_can_be_switched_and_shows_in_metrics(cluster, client, monkeypatch):
    """By the argument and by the variable."""
    before = metric(cluster, "holdfast_direct_frames_total")
    for variable, argument in (("", False), ("off", None)):
        monkeypatch.setenv("HOLDFAST_DIRECT", variable)
        with holdfast.connect_blocking(cluster.endpoints, direct=argument) as other:
            assert {other.get("a").served.path for _ in range(200)} == {"grpc"}
    assert metric(cluster, "holdfast_direct_frames_total") == before
    moved(client)
    assert metric(cluster, "holdfast_direct_frames_total") > before


@pytest.mark.parametrize("has_own_port", [False, True])
def test_the_node_names_the_port_of_the_direct_path(tmp_path, has_own_port):
    """It is the main one, unless `direct_port` names a further one. Each serves both protocols."""
    own = free_ports(1)[0] if has_own_port else 0
    config = config_of(tmp_path, direct_port=own)
    named = f"127.0.0.1:{own}" if own else config.address

    async def run():
        async with one_node(config) as channel, opened_stream(channel) as (_, welcome):
            assert welcome.direct_address == named
            for address, first in itertools.product({named, config.address}, (GREETING, PREFACE)):
                assert await asyncio.to_thread(answer_to, dialled(address), first)

    asyncio.run(run())


def test_a_node_without_the_direct_path_neither_names_nor_serves_it(tmp_path):
    """Its `direct_port` stays closed."""
    config = config_of(tmp_path, direct=False, direct_port=free_ports(1)[0])

    async def run():
        async with one_node(config) as channel, opened_stream(channel) as (_, welcome):
            assert not welcome.direct_address
            assert not await asyncio.to_thread(answer_to, dialled(config.address), GREETING)
            with pytest.raises(ConnectionRefusedError):
                dialled(f"127.0.0.1:{config.direct_port}")

    asyncio.run(run())


@pytest.fixture
def accepted(monkeypatch):
    """The transports of the direct connections that nodes in this process accept."""
    found, made = [], AcceptedDirect.connection_made
    monkeypatch.setattr(AcceptedDirect, "connection_made", lambda at, new: found.append(new) or made(at, new))
    return found


def test_the_kernel_reads_little_ahead_on_the_direct_path(tmp_path, accepted):
    """The node cannot refuse what waits there, so it would serve expired requests when it is overloaded."""
    config = config_of(tmp_path)

    async def run():
        async with one_node(config):
            with dialled(config.address) as connection:
                connection.sendall(GREETING)
                await asyncio.to_thread(connection.recv, 1)
                return accepted[0].get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)

    with socket.socket() as bounded:
        bounded.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, READ_AHEAD_BYTES)
        assert asyncio.run(run()) == bounded.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)


def test_no_call_fails_when_the_direct_port_closes(tmp_path, monkeypatch, accepted):
    """Increments under way count once, and the stream goes on over gRPC."""
    config, listeners = config_of(tmp_path, direct_port=free_ports(1)[0]), {}

    def listener(sockets, *more, **named):
        port = sockets[0].getsockname()[1]
        return listeners.setdefault(port, Listener(sockets, *more, **named))

    async def close():
        listeners[config.direct_port].close()
        for transport in accepted:
            transport.abort()

    monkeypatch.setattr(server, "Listener", listener)

    async def count_until(client, path):
        for count in itertools.count(1):
            await client.increment("n")
            if (await client.get("n")).served.path == path:
                return count
        return None

    async def run():
        async with one_node(config), holdfast.connect(config.address, timeout_s=30) as client:
            counts = await asyncio.gather(*(count_until(client, "direct") for _ in range(20)))
            *more, _ = await asyncio.gather(*(count_until(client, "grpc") for _ in range(20)), close())
            assert int((await client.get("n")).value) == sum(counts + more)

    asyncio.run(run())


def test_a_single_blocking_caller_needs_no_other_thread(client, monkeypatch):
    """Its token grows, and its errors are the usual ones."""
    hops, run = [], client._thread.run
    monkeypatch.setattr(client._thread, "run", lambda work: hops.append(1) or run(work))

    def needs_no_hop():
        token = client.token
        hops.clear()
        assert client.put("a", "1").revision == client.get("a").revision
        return not hops and client.token != token

    eventually(needs_no_hop, "calls without a hop")
    with pytest.raises(ConditionFailedError):
        client.put("a", "2", if_absent=True)


@pytest.mark.filterwarnings("ignore:coroutine .* never awaited")  # a signal can come before its first step
@pytest.mark.parametrize("raised", [KeyboardInterrupt, TimeoutError])
def test_signal_handlers_may_raise_and_may_use_the_client(client, raised):
    """The exception reaches the caller, and no later call gets the answer of an earlier one."""
    client.put_many({f"a{n}": str(n) for n in range(7)})

    def handler(*_):
        assert client.get("a0").value == b"0"
        raise raised

    def read_until_signal(delay):
        signal.setitimer(signal.ITIMER_PROF, delay)
        for n in itertools.cycle(range(7)):
            assert client.get(f"a{n}").value == b"%d" % n

    before = signal.signal(signal.SIGPROF, handler)
    try:
        for turn in range(30):
            with pytest.raises(raised):
                read_until_signal(0.005 + turn / 7000)
    finally:
        signal.signal(signal.SIGPROF, before)


@pytest.mark.parametrize(
    ("threads", "fault"), [(1, signal.SIGKILL), (1, signal.SIGSTOP), (8, signal.SIGKILL)]
)
def test_blocking_increments_count_once_when_the_leader_fails(cluster, client, threads, fault):
    """A call that its caller has sent is continued by the session."""
    key, leader, under_way = f"count/{threads}{fault}", cluster.leader(), threading.Event()

    def add(number):
        if number == 50:
            under_way.set()
        return client.increment(key).value

    with ThreadPoolExecutor(threads) as pool:
        values = pool.map(add, range(400))
        under_way.wait()
        leader.signal(fault)
        assert sorted(values) == list(range(1, 401))
    leader.kill()
    cluster.start()


@pytest.mark.parametrize(
    ("data", "first_line"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", b"HTTP/1.1 400 Bad Request"),
        (framed(b"hello"), b""),
        (framed(OPENING) + b"\xff" * 4, b""),
        (b"\x16\x03\x01", b"this port does not use TLS"),
    ],
)
def test_other_bytes_close_the_connection(cluster, data, first_line):
    """Without a stack in the log. Clients of HTTP/1 and TLS are told why."""
    with dialled(cluster.nodes[1].address) as connection, connection.makefile("rb") as file:
        connection.sendall(data)
        assert file.read().partition(b"\n")[0].strip() == first_line
    assert "Traceback" not in cluster.nodes[1].log()


def test_tls_and_rights_are_those_of_grpc(tmp_path):
    """Tokens and certificates name the user, a denied row spares the others, and old connections end."""
    with secured(tmp_path, 1, TLS_CONNECTION_AGE_MS="3000") as cluster:
        node, token = cluster.nodes[1], cluster.user("ann", "read write -n default --prefix a")
        context = ssl.create_default_context(cafile=cluster.tls.ca)
        with_token = framed(OPENING + f"Bearer {token}".encode()) + framed(wire.hello(bytes(16), ""))
        assert not answer_to(dialled(node.address), with_token)
        assert not answer_to(
            context.wrap_socket(dialled(node.address), server_hostname="127.0.0.1"), with_token
        )
        context.load_cert_chain(cluster.tls.cert, cluster.tls.key)
        with (
            context.wrap_socket(dialled(node.address), server_hostname="127.0.0.1") as old,
            old.makefile("rb") as file,
        ):
            old.sendall(GREETING)
            assert file.read().endswith(framed(wire.GOODBYE))
        by_certificate = holdfast.connect_blocking(node.address, tls=cluster.certificates.client("ann"))
        with by_certificate, cluster.connect(token) as by_token:
            for client in (by_certificate, by_token):
                with pytest.raises(SomeFailedError) as failed:
                    moved(client).put_many(dict.fromkeys(["a1", "a2", "b", "a3", "a4"], "v"))
                assert [isinstance(o, PermissionDeniedError) for o in failed.value.outcomes] == [
                    0,
                    0,
                    1,
                    0,
                    0,
                ]
                with pytest.raises(SomeFailedError, match="1 of 5"):
                    client.get_many(["a1", "a2", "b", "a3", "a4"])
            cluster.run(f"token revoke {token}")
            cluster.settle()
            with pytest.raises(UnauthenticatedError):
                by_token.get("a")


SIGNALLED = """
import holdfast, signal, sys
for direct in True, False:
    with holdfast.connect_blocking(sys.argv[1], direct=direct, timeout_s=30) as client:
        signal.signal(signal.SIGALRM, lambda *_: client.increment("signalled"))
        for us in range(500):
            signal.setitimer(signal.ITIMER_REAL, (1 + us % 100) / 1e6)
            client.increment("signalled")
        signal.signal(signal.SIGALRM, signal.SIG_IGN)
"""


def test_a_signal_handler_may_write_during_a_write(cluster):
    """Neither fails, and nothing hangs."""
    subprocess.run([sys.executable, "-c", SIGNALLED, cluster.endpoints], check=True, timeout=100)


def test_a_write_that_close_has_refused_is_not_sent(cluster, client, monkeypatch):
    """Another thread closes the session while this one opens its connection."""
    line_to = OwnThread._connection_to

    def closing(self, stream, call):
        line = line_to(self, stream, call)
        self._thread.run(self._session.close())
        return line

    with holdfast.connect_blocking(cluster.endpoints, timeout_s=30) as closed:
        eventually(lambda: closed.get("refused").served.path == "direct", "the direct path")
        monkeypatch.setattr(OwnThread, "_connection_to", closing)
        with pytest.raises(holdfast.RefusedError):
            closed.put("refused", "landed")
        monkeypatch.undo()
    assert not client.get("refused")
