"""A connection to one Redis process that has loaded all its keys.

Invariant: all replies come from the same process. A cursor of SCAN means nothing to another one, which would
skip keys without an error.
"""

from __future__ import annotations

import re
import socket
import time
from collections.abc import Sequence
from typing import Any, Final

from holdfast_cli.files.errors import FileError
from holdfast_cli.files.redis.urls import PASSWORD_VARIABLES, Address

CONNECT_S: Final = 5
REPLY_S: Final = 30
PAUSES_S: Final = (0.0, 0.5, 2.0, 5.0)  # before each attempt to connect again
_PERMISSIONS: Final = (
    "the user needs `~* +@read +info +select`, in a cluster also `+cluster|slots +cluster|nodes`"
)
_IP_ADDRESS_MISMATCH: Final = 64  # OpenSSL's X509_V_ERR_IP_ADDRESS_MISMATCH

Command = tuple[str | bytes | int, ...]


class Connection:
    """A Redis connection for read-only commands, which it can safely retry. Failures are raised as FileError.

    Attributes:
        info: The fields of INFO at the last check.
    """

    def __init__(self, address: Address) -> None:
        try:
            import redis  # an optional dependency
        except ImportError:
            raise FileError("reading a running Redis needs the extra `redis`: pip install redis") from None
        self.address = address
        self.info: dict[str, str] = {}
        self._errors = redis.exceptions
        common = {**address.login, "db": address.db, "protocol": 2, "socket_timeout": REPLY_S}
        tcp = {**common, "host": address.host, "port": address.port, "socket_connect_timeout": CONNECT_S}
        library: Any = redis  # its connections have no annotations
        self._by_cluster_name: Any = None  # replaces the socket if the certificate lacks the IP address
        if address.port is None:
            self._socket = library.UnixDomainSocketConnection(address.host, **common)
        elif address.tls is None:
            self._socket = library.Connection(**tcp)
        else:
            self._socket = library.SSLConnection(**tcp, **address.tls)
            if address.cluster_host is not None:
                named = {**tcp, **address.tls, "host": address.cluster_host}
                self._by_cluster_name = _dialling(library, address.host)(**named)

    def __repr__(self) -> str:
        return f"<Connection to {self.address}>"

    def close(self) -> None:
        """Disconnects. The next command connects again."""
        self._socket.disconnect()

    def check(self) -> None:
        """Raises FileError if the server may lack keys, or has been restarted or replaced."""
        self.pipeline([])

    def execute(self, *command: str | bytes | int) -> Any:
        """Sends a command that must succeed, and returns its reply."""
        return self.unwrap(self.pipeline([command])[0])

    def unwrap(self, reply: Any) -> Any:
        """Returns the reply, or raises FileError if it is an error."""
        if isinstance(reply, Exception):
            advice = f": {_PERMISSIONS}" if isinstance(reply, self._errors.NoPermissionError) else ""
            if "SELECT is not allowed" in str(reply):
                advice = ": a Redis Cluster has only database 0"
            raise FileError(f"{self.address} answers {self._without_secrets(reply)!r}{advice}")
        return reply

    def pipeline(self, commands: Sequence[Command]) -> list[Any]:
        """Sends the commands in one round trip, and returns their replies.

        The error of an individual command is returned as an exception, not raised.
        """
        pauses = iter(PAUSES_S if self.info else ())
        must_check = not commands
        while True:
            try:
                if must_check:
                    self._check(self.unwrap(self._exchange([("INFO",)])[0]))
                return self._exchange(commands)
            except FileError:  # it is a ValueError, but not a connection failure
                raise
            except self._errors.BusyLoadingError:
                raise self._still_loading() from None
            except self._errors.AuthenticationError:
                raise FileError(
                    f"{self.address} requires a password, or has refused this one: set"
                    f" {PASSWORD_VARIABLES[0]}, and name a user as in redis://USER@HOST"
                ) from None
            except self._errors.ResponseError as error:  # AUTH or SELECT failed
                self.unwrap(error)
            except (self._errors.RedisError, OSError, ValueError) as error:
                self.close()
                if self._by_cluster_name is not None and _lacks_ip_address(error):
                    self._socket, self._by_cluster_name = self._by_cluster_name, None
                    continue
                if (pause := next(pauses, None)) is None:
                    raise self._unreachable(error) from None
                time.sleep(pause)
                must_check = True

    def _exchange(self, commands: Sequence[Command]) -> list[Any]:
        replies: list[Any] = []
        if commands:
            self._socket.send_packed_command(self._socket.pack_commands(commands))
        for _ in commands:
            try:
                replies.append(self._socket.read_response())
            except self._errors.ResponseError as error:
                replies.append(error.with_traceback(None))
        return replies

    def _check(self, reply: bytes) -> None:
        lines = reply.decode(errors="replace").splitlines()
        info = dict(line.split(":", 1) for line in lines if ":" in line)
        if self.info and info.get("run_id") != self.info.get("run_id"):
            raise FileError(f"{self.address} was restarted or replaced while it was read")
        if "1" in (info.get("loading"), info.get("async_loading"), info.get("master_sync_in_progress")):
            raise self._still_loading()
        if info.get("master_link_status", "up") != "up":
            primary = f"{info.get('master_host')}:{info.get('master_port')}"
            raise FileError(
                f"{self.address} is a replica without a link to its primary, so it may lack keys:"
                f" wait for the link, or load from {primary}"
            )
        self.info = info

    def _still_loading(self) -> FileError:
        return FileError(f"{self.address} is still loading its keys: wait until it is done")

    def _unreachable(self, error: Exception) -> FileError:
        cause = self._without_secrets(error).rstrip(".")
        if self.info:
            return FileError(f"the connection to {self.address} is lost: {cause}")
        advice = "check the address; a server with TLS needs rediss://"
        if self.address.tls is not None:
            advice = "check the address, and that it has TLS; name a private CA with ?ssl_ca_certs=FILE"
        if re.search("self.signed certificate", cause):
            advice += ". If the provider publishes none, ?ssl_cert_reqs=none trusts any server that answers"
        return FileError(f"cannot connect to {self.address} ({cause}): {advice}")

    def _without_secrets(self, error: Exception) -> str:
        """Returns a Redis error's text without the command's arguments, which may hold a password.

        A server that lacks AUTH would echo them.
        """
        return str(error).partition(", with args beginning")[0]


def _lacks_ip_address(error: Exception) -> bool:
    """Returns whether redis-py's error wraps a TLS failure for a mismatched IP address."""
    return getattr(error.__context__, "verify_code", None) == _IP_ADDRESS_MISMATCH


def _dialling(library: Any, ip_address: str) -> Any:
    """Returns a connection class that dials `ip_address` but verifies the certificate for `host`.

    Hosted clusters, such as Azure's, announce IP addresses, but their certificates have only the cluster's
    name. redis-py has no setting for that, so this replaces the step below its TLS layer.
    """

    def connect(connection: Any) -> socket.socket:
        plain = socket.create_connection((ip_address, connection.port), CONNECT_S)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        plain.settimeout(REPLY_S)
        return plain

    tcp = type("TcpConnection", (library.Connection,), {"_connect": connect})
    return type("TlsConnection", (library.SSLConnection, tcp), {})
