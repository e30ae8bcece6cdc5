"""Finding the process at the other end of a loopback connection."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from collections.abc import Iterator

import pytest
from holdfast_chaos.cluster.socket_owners import SocketOwners, inode_of

pytestmark = pytest.mark.extended

NODE, OTHERS = 3, 0
CALL = "import socket, sys; s = socket.create_connection(('127.0.0.1', int(sys.argv[1]))); sys.stdin.read()"
CALL_BY_6 = (
    "import socket, sys; s = socket.socket(socket.AF_INET6);"
    " s.connect(('::ffff:127.0.0.1', int(sys.argv[1]))); sys.stdin.read()"
)


@pytest.fixture
def server() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        listening.settimeout(10)
        yield listening


@pytest.mark.parametrize("call", [CALL, CALL_BY_6])
def test_the_owner_of_a_socket_is_found(server, call):
    """It is the party whose process has the connecting socket open."""
    port = server.getsockname()[1]
    child = subprocess.Popen([sys.executable, "-c", call, str(port)], stdin=subprocess.PIPE)
    with child:
        accepted, (_, source) = server.accept()
        with accepted:
            assert SocketOwners()(source, port, {1: os.getpid(), NODE: child.pid}, OTHERS) == NODE
            assert SocketOwners()(source, port, {1: os.getpid()}, OTHERS) == OTHERS
        assert child.stdin is not None
        child.stdin.close()


def test_one_scan_covers_all_open_sockets(server):
    """A restarted cluster opens many connections at the same moment. A later socket needs a new scan."""
    port = server.getsockname()[1]
    owners = SocketOwners()
    callers = [socket.create_connection(("127.0.0.1", port)) for _ in range(3)]
    found = [owners(c.getsockname()[1], port, {NODE: os.getpid()}, OTHERS) for c in callers]
    late = socket.create_connection(("127.0.0.1", port))
    found.append(owners(late.getsockname()[1], port, {NODE: os.getpid()}, OTHERS))
    for caller in (*callers, late):
        caller.close()

    assert found == [NODE] * 4
    assert owners.scans == 2


def test_a_closed_socket_has_no_owner(server):
    """Whether or not the kernel still knows it."""
    port = server.getsockname()[1]
    with socket.create_connection(("127.0.0.1", port)) as caller:
        source = caller.getsockname()[1]
        accepted = server.accept()[0]
        assert inode_of(source, port) == os.fstat(caller.fileno()).st_ino
    assert SocketOwners()(source, port, {1: os.getpid()}, OTHERS) is None
    accepted.close()
    assert SocketOwners()(source, port, {1: os.getpid()}, OTHERS) is None
    assert inode_of(source, 1) is None
