"""Finds the process at the other end of a loopback connection.

A proxy must know which node opened a connection, to cut one direction between two nodes. TLS hides that in
the data, so the owner of the socket decides. This takes two steps. First the kernel finds the socket:
`sock_diag` looks up a single connection, without listing the kernel's table, which holds thousands of closing
connections after a cluster was killed. Then `/proc` shows which process has that socket open. Many
connections arrive at the same moment, so one scan of `/proc` is cached for all sockets that are open then;
the kernel does not reuse the number of a socket.

A program may use an IPv6 socket for an IPv4 address, as gRPC does; the kernel finds both by their IPv4
address. This works on Linux, for processes of the same user.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator, Mapping
from typing import Final

_SOCK_DIAG: Final = 4
_BY_FAMILY: Final = 20
_REQUEST: Final = 1
_ANY: Final = 0xFFFFFFFF
"""The wildcard value for a cookie or a set of socket states."""
_HEADER: Final = struct.Struct("=IHHII")
_QUESTION: Final = struct.Struct("=BBBBI")
_ENDS: Final = struct.Struct("!HH16s16s")
_REST: Final = struct.Struct("=III")
_INODE: Final = struct.Struct("=I")
_INODE_AT: Final = _HEADER.size + 68
"""The offset of the inode in a response.

It is the last field of `struct inet_diag_msg`, which follows the header.
"""
_LOOPBACK: Final = socket.inet_aton("127.0.0.1").ljust(16, b"\0")


def inode_of(port: int, other_port: int) -> int | None:
    """Returns the inode of the loopback socket that connects `port` to `other_port`, if any."""
    body = b"".join(
        (
            _QUESTION.pack(socket.AF_INET, socket.IPPROTO_TCP, 0, 0, _ANY),
            _ENDS.pack(port, other_port, _LOOPBACK, _LOOPBACK),
            _REST.pack(0, _ANY, _ANY),
        )
    )
    header = _HEADER.pack(_HEADER.size + len(body), _BY_FAMILY, _REQUEST, 0, 0)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _SOCK_DIAG) as kernel:
        kernel.send(header + body)
        answer = kernel.recv(4096)
    if _HEADER.unpack_from(answer)[1] != _BY_FAMILY:
        return None  # an error: no such connection
    inode: int = _INODE.unpack_from(answer, _INODE_AT)[0]
    return inode or None  # the inode is 0 if the connection is closing and no process owns it


def sockets_of(pid: int) -> Iterator[int]:
    """Yields the inodes of a process's open sockets, or nothing if the process has exited."""
    folder = f"/proc/{pid}/fd"
    try:
        names = os.listdir(folder)  # noqa: PTH208 - there are hundreds, and Path objects would dominate the cost
    except OSError:
        return
    for name in names:
        target = _target(f"{folder}/{name}")
        if target.startswith("socket:["):
            yield int(target[8:-1])


def _target(path: str) -> str:
    try:
        return os.readlink(path)  # noqa: PTH115 - see above
    except OSError:
        return ""


class SocketOwners:
    """Finds and caches the owners of sockets."""

    def __init__(self) -> None:
        self._owners: dict[int, int] = {}
        self.scans = 0

    def __call__(self, port: int, other_port: int, pids: Mapping[int, int], otherwise: int) -> int | None:
        """Returns the party that opened a connection, or None if the connection is already closed.

        Args:
            port: The source port of the connection.
            other_port: The destination port of the connection.
            pids: The process id of each party.
            otherwise: The party to return for all other processes, including this one.
        """
        inode = inode_of(port, other_port)
        if inode is None:
            return None
        if inode not in self._owners:
            self.scans += 1
            own = dict.fromkeys(sockets_of(os.getpid()), otherwise)
            self._owners = own | {
                socket_inode: party for party, pid in pids.items() for socket_inode in sockets_of(pid)
            }
        return self._owners.get(inode, otherwise)

    def __repr__(self) -> str:
        return f"<SocketOwners of {len(self._owners)} sockets, {self.scans} scans>"
