"""Looks up host names, so that a slow or silent name server does not keep connections from being made.

If the first name server is down, the system asks the second after 5 s. That is longer than any time limit for
connecting. So a lookup runs outside those limits, and while lookups are slow or fail, the last addresses are
used. Only the answer that the name does not exist ends them (as in RFC 8767).

Invariant: a name has at most one lookup at a time, in a thread of its own. A lookup cannot be cancelled, so
repeated ones would fill the executor of the event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
import socket
import threading
import time
from collections.abc import Iterable
from concurrent.futures import Future
from typing import Final
from urllib.parse import urlsplit

from holdfast._process import fork_guard, fork_locks
from holdfast._shared import host_port

log = logging.getLogger("holdfast")

SLOW_S: Final = 0.5
"""The longest that a call waits for a lookup if earlier addresses are available."""
FRESH_S: Final = 0.5
"""The minimum interval between two lookups of a name."""
NAMES_MAX: Final = 1024
"""The most names that are cached. Beyond this, the oldest is forgotten."""

# `unix` is excluded because it is the prefix of a socket's path.
_NAME: Final = re.compile(r"(?!localhost$|unix$|[0-9.]+$)[\w.-]+")


def without_localhost(hosts: tuple[str, ...]) -> tuple[str, ...]:
    """Replaces localhost with its IP addresses.

    The event loop would resolve it in its executor, which may be busy and which ends with the main thread.
    """
    return ("127.0.0.1", "::1") if hosts == ("localhost",) else hosts


def _query_name_server(server: str, host: str) -> tuple[str, ...]:
    """Asks the name server at HOST or HOST:PORT, in place of the system's. Blocks. Raises socket.gaierror.

    Some servers refuse or ignore one type of query, so the addresses of either type are enough.
    """
    import dns.exception
    import dns.resolver

    resolver = dns.resolver.Resolver(configure=False)
    try:
        where = urlsplit(f"//{server}")
        ipv4_first = sorted(_system_addresses(where.hostname or ""), key=lambda ip: ":" in ip)
        resolver.port, resolver.nameservers = where.port or 53, ipv4_first
    except (OSError, ValueError) as error:
        raise socket.gaierror(socket.EAI_FAIL, f"the name server {server} cannot be asked: {error}") from None
    addresses: list[str] = []
    failure = (socket.EAI_NONAME, f"the name server {server} does not know it")
    for record_type in ("A", "AAAA"):
        try:
            answer = resolver.resolve(host, record_type, lifetime=SLOW_S / 2 if addresses else None)
            addresses += (record.to_text() for record in answer)
        except dns.resolver.NXDOMAIN:
            break
        except dns.resolver.NoAnswer:
            continue
        except dns.exception.DNSException as error:
            failure = socket.EAI_FAIL, f"the name server {server} cannot be asked: {error}"
    if not addresses:
        raise socket.gaierror(*failure)
    return tuple(addresses)


def _system_addresses(host: str) -> tuple[str, ...]:
    """Asks the system for the addresses of a host. Blocks. Raises OSError or UnicodeError."""
    with fork_locks.new_lock():
        results = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    return tuple(dict.fromkeys(str(info[4][0]) for info in results))


class _Name:
    """The cached IP addresses of one host name. Only the lookup thread changes the results."""

    def __init__(self, host: str, server: str) -> None:
        self.addresses: tuple[str, ...] = ()
        self.failure = (socket.EAI_AGAIN, "no answer yet")
        self.trouble = ""  # "slow" or "failed" after such a lookup, and otherwise empty
        self._host, self._server = host, server
        self._start()

    def refresh(self) -> None:
        if self.lookup.done() and time.monotonic() - self._since > FRESH_S:
            self._start()

    @property
    def is_unreliable(self) -> bool:
        return bool(self.trouble) or (not self.lookup.done() and time.monotonic() - self._since > SLOW_S)

    def _start(self) -> None:
        lookup: Future[None] = Future()
        lookup.set_running_or_notify_cancel()  # so one who stops waiting does not cancel it for the others
        self._since = time.monotonic()  # the start of the running lookup, or the end of the last
        threading.Thread(target=self._look_up, args=(lookup,), name="holdfast-lookup", daemon=True).start()
        self.lookup = lookup

    def _look_up(self, lookup: Future[None]) -> None:
        trouble = ""
        try:
            self.addresses = (
                _query_name_server(self._server, self._host)
                if self._server
                else _system_addresses(self._host)
            )
        except UnicodeError:
            self.failure = socket.EAI_NONAME, "not a valid name"
        except OSError as error:
            self.failure = error.errno or socket.EAI_FAIL, error.strerror or str(error)
            if error.errno == socket.EAI_NONAME:
                self.addresses = ()
            elif self.addresses:
                trouble = "failed"
        seconds, self._since = time.monotonic() - self._since, time.monotonic()
        trouble = trouble or ("slow" if seconds > SLOW_S else "")
        if trouble and trouble != self.trouble:
            log.warning(
                "dns.lookup_%s host=%s seconds=%.1f: check the name servers; the last address is %s",
                trouble, self._host, seconds, ", ".join(self.addresses) or "unknown",
            )  # fmt: skip
        self.trouble = trouble
        lookup.set_result(None)


class Lookups:
    """A cache of host name lookups that keeps using the last addresses while DNS is slow or failing."""

    def __init__(self) -> None:
        fork_guard.check_threads_allowed()
        self._names: dict[str, _Name] = {}

    async def addresses(self, host: str, server: str = "") -> tuple[str, ...]:
        """Returns the IP addresses of a host, or raises socket.gaierror.

        It waits long only for a name without earlier addresses. `server` is the name server from
        dns://SERVER/HOST, or "" to use the system's.
        """
        name = self._refreshed(host, server)
        if name is None:
            return (host,)
        if not (name.lookup.done() or (name.addresses and name.is_unreliable)):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(SLOW_S if name.addresses else None):
                    await asyncio.wrap_future(name.lookup)
        if addresses := name.addresses:
            return addresses
        raise socket.gaierror(*name.failure)

    async def wait_for(self, address: str, timeout_s: float | None = None) -> None:
        """Resolves the host of HOST:PORT ahead of a call with a short timeout.

        Failures are left for that call to report.
        """
        with contextlib.suppress(OSError):  # includes TimeoutError
            async with asyncio.timeout(timeout_s):
                await self.addresses(host_port.host(address))

    def fallback(self, host: str) -> tuple[str, ...]:
        """Returns the host's last known IP addresses while DNS is slow or failing, or else an empty tuple.

        This is for callers that normally resolve names themselves.
        """
        name = self._refreshed(host)
        return name.addresses if name is not None and name.is_unreliable else ()

    def prepare(self, addresses: Iterable[str]) -> None:
        """Resolves the new hosts among these HOST:PORT addresses in advance, in case DNS fails later."""
        for host in {host_port.host(address) for address in addresses} - self._names.keys():
            self._refreshed(host)

    def _refreshed(self, host: str, server: str = "") -> _Name | None:
        """Returns the host's cache entry after starting any due lookup, or None if it needs no lookup."""
        if (key := f"{server}/{host}" if server else host) in self._names:
            self._names[key].refresh()
        elif _NAME.fullmatch(host):
            if len(self._names) >= NAMES_MAX:
                del self._names[next(iter(self._names))]
            self._names[key] = _Name(host, server)
        return self._names.get(key)
