"""Lists the keys of a running Redis, Valkey or Redis Cluster with SCAN.

Invariant: a key that exists from the beginning to the end is listed at least once, or FileError is raised.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

from holdfast_cli.files.errors import FileError
from holdfast_cli.files.redis import values
from holdfast_cli.files.redis.connections import Connection
from holdfast_cli.files.redis.keys import RedisKey
from holdfast_cli.files.redis.urls import Address
from holdfast_cli.files.rows import WarningCallback

PAGE_KEYS: Final = 1000
GONE: Final = "the key was deleted or expired while Redis was read, and is left out"
_SLOTS: Final = 16384
_MOVING: Final = "the Redis Cluster is moving slots or has changed a primary: load when it has settled"


class Server:
    """Reads one database from a Redis server, or from all primaries of a Redis Cluster.

    Attributes:
        total: The number of keys in the database at the start.
        bytes_read: Roughly how many keys SCAN has passed. The name matches a file's progress counter.
        listed: The number of keys that SCAN has returned.
        elsewhere: The number of keys in each other database.
    """

    def __init__(self, address: Address, pattern: bytes | None) -> None:
        """Connects to every node and checks it, or raises FileError."""
        self._pattern = pattern
        self._before_read: Callable[[], None] = lambda: None
        self._first = Connection(address)
        self._nodes = [self._first]
        try:
            self._first.check()
            self._refuse_sentinel()
            self._slots = self._slots_now()
            if self._slots:
                primaries = sorted({(host, port) for _, _, host, port in self._slots})
                self._nodes = [Connection(address.of_primary(host, port)) for host, port in primaries]
            self._check()
        except FileError:
            self._close()
            raise
        self.elsewhere: dict[int, int] = {}
        for name, text in (field for node in self._nodes for field in node.info.items()):
            if match := re.match(r"db(\d+) keys=(\d+)", f"{name} {text}"):
                self.elsewhere[int(match[1])] = self.elsewhere.get(int(match[1]), 0) + int(match[2])
        self.total = self.elsewhere.pop(address.db, 0)
        self.bytes_read = self.listed = 0

    def __repr__(self) -> str:
        return f"<Server {self}>"

    def __str__(self) -> str:
        kind = f"the Redis Cluster ({len(self._nodes)} primaries)" if self._slots else "Redis"
        return f"database {self._first.address.db} of {kind} at {self._first.address}"

    def call_before_read(self, function: Callable[[], None]) -> None:
        """Registers a function to call before each page of keys."""
        self._before_read = function

    def has_more(self, _timeout_s: float, /) -> bool:
        """Returns True, because a server can be queried at any time."""
        return True

    def keys(self, warn: WarningCallback) -> Iterator[RedisKey]:
        """Yields all keys and then closes the connections.

        Iterate only once. Raises FileError if reading fails.
        """
        db = self._first.address.db
        try:
            for node in self._nodes:
                for names in self._pages(node):
                    for name, kind, content, expires_ms in values.read(node, names):
                        self.listed += 1
                        if kind == "none":
                            warn(self.listed, GONE, f"{name[:80]!r}: {GONE}")
                        else:
                            yield RedisKey(self.listed, db, name, kind, content, expires_ms)
            self._check()
        finally:
            self._close()

    def _pages(self, node: Connection) -> Iterator[list[bytes]]:
        match = () if self._pattern is None else ("MATCH", self._pattern)
        cursor = None
        while cursor != b"0":
            self._before_read()
            cursor, names = node.execute("SCAN", cursor or 0, "COUNT", PAGE_KEYS, *match)
            self.bytes_read = min(self.total, self.bytes_read + (PAGE_KEYS if match else len(names)))
            yield names

    def _mode(self) -> str | None:
        return self._first.info.get("redis_mode") or self._first.info.get("server_mode")

    def _refuse_sentinel(self) -> None:
        if self._mode() == "sentinel":
            primaries = re.findall(r"name=([^,]*),.*?address=([^,]*)", "\n".join(self._first.info.values()))
            known = ", ".join(f"redis://{address} ({name})" for name, address in primaries)
            raise FileError(
                f"{self._first.address} is a Sentinel, which has no keys: load from {known or 'the primary'}"
            )

    def _slots_now(self) -> list[tuple[int, int, str, int]]:
        """Fetches the slot ranges of a Redis Cluster, or returns [] for a standalone server.

        Each range is (first slot, last slot, host, port).
        """
        if self._mode() != "cluster" and self._first.info.get("cluster_enabled") != "1":
            return []
        own = "localhost" if self._first.address.port is None else self._first.address.host
        slots = sorted(
            (first, last, (primary[0] or b"").decode() or own, primary[1])
            for first, last, primary, *_ in self._first.execute("CLUSTER", "SLOTS")
        )
        if (served := sum(last - first + 1 for first, last, _, _ in slots)) != _SLOTS:
            raise FileError(
                f"the Redis Cluster serves only {served} of {_SLOTS} slots: see `redis-cli --cluster check`"
            )
        return slots

    def _check(self) -> None:
        """Checks all Redis nodes, and raises FileError if hash slots are moving or have moved.

        A key that moves to a node that was already read would be missed.
        """
        for node in self._nodes:
            node.check()
            if self._slots and re.search(rb"\[\d+-[<>]-", node.execute("CLUSTER", "NODES")):
                raise FileError(_MOVING)
        if self._slots_now() != self._slots:
            raise FileError(_MOVING)

    def _close(self) -> None:
        for node in (self._first, *self._nodes):
            node.close()
