"""An accepted client connection: TLS, protocol detection and closing.

The first bytes decide between HTTP/2, HTTP/1.1 and the direct path. Input is handled only while the pacer has
time; otherwise the connection stops reading until its turn comes. It also stops reading while a gRPC client
reads no output, because nearly every HTTP/2 frame can cause a response.
"""

from __future__ import annotations

import asyncio
import logging
import math
import random
import socket
import ssl
from collections.abc import Callable, Collection
from functools import partial
from typing import Any, Final, cast

from holdfast._shared import system
from holdfast_raft.platform import operating_system
from holdfast_raft.transport.tls import Chain, TlsSession

from holdfast_node import limits
from holdfast_node.access.authorizer import NODE
from holdfast_node.monitoring.expiry import warning_time
from holdfast_node.network.backlog import HUNG_UP, Backlog
from holdfast_node.network.direct_connection import AcceptedDirect
from holdfast_node.network.grpc_connection import GrpcConnection
from holdfast_node.network.http1_connection import Http1Connection, refusal_of
from holdfast_node.network.http2 import PREFACE_START
from holdfast_node.network.pacer import Pacer
from holdfast_node.network.port import Port
from holdfast_node.requests.caller import Credentials, proof_of
from holdfast_node.web.exchange import OFF

log = logging.getLogger(__name__)

AGE_GRACE_S: Final = 60.0
DISCARDED_BYTES_MAX: Final = limits.MIB
"""The most input that is discarded after `close`.

A client that sends more is not waiting for its last responses.
"""
DISCARDED_UPLOAD_BYTES_MAX: Final = 4 * limits.MESSAGE_BYTES_MAX
"""The most input that an HTTP/1.1 connection discards after `close`.

These clients often send the whole body of a refused request before they read the refusal.
"""
ENCRYPTED_BYTES: Final = 64 * limits.KIB
"""The chunk size for encrypting output, which matters because the TLS buffer never shrinks."""

# All connections read into one buffer. A gRPC read contains at most a few hundred calls, so it is handled in
# a few milliseconds.
_BUFFER: Final = memoryview(bytearray(256 * limits.KIB))
_FOR_GRPC: Final = _BUFFER[: 32 * limits.KIB]
_FOR_WAITING: Final = _BUFFER[: 2 * limits.KIB]


class Connection(asyncio.BufferedProtocol):
    """Connects a client's socket to the handler of its protocol, through TLS if necessary.

    Attributes:
        credentials: What the socket and TLS reveal about the client.
        node_secret: The latest node secret that the client has sent.
        is_full: Whether the socket currently accepts no more output.
        backlog: The input that has waited through a pause of the node.
    """

    def __init__(
        self,
        port: Port,
        accepted: socket.socket,
        tls: ssl.SSLContext | None,
        age_s: float,
        lost: Callable[[Connection], None],
    ) -> None:
        """Sets up the connection.

        After about `age_s` seconds the client is asked to reconnect, so that its certificate is checked
        again.
        """
        self.credentials = Credentials(is_local=port.is_local)
        self.node_secret: str | None = None
        self.is_full = False
        self.grpc: GrpcConnection | None = None
        self.direct: AcceptedDirect | None = None
        self.http1: Http1Connection | None = None
        self.backlog = Backlog(accepted, port.pacer)
        self._port = port
        self._lost = lost
        self._transport: asyncio.Transport
        self._tls = None if tls is None else TlsSession(tls, self._send)
        self._pacer: Pacer = port.pacer if tls is None else port.handshake_pacer
        self._first = b""  # input received before the protocol is known
        self._waiting = b""  # input that waits for the pacer
        self._silent_checks = self._unopened_checks = 0
        self._unsent_bytes = self._discarded_bytes = 0
        self._discarded_bytes_max = DISCARDED_BYTES_MAX
        self._is_closed = self._is_leaving = self._has_eof = self._has_close_notify = False
        self._valid_until = math.inf
        self._warn_from = math.inf
        self._age_s, self._accepted_at = age_s, port.now()
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self.credentials = self.credentials._replace(peer=_peer(transport.get_extra_info("peername")))
        if self._age_s < math.inf:
            self._timer = asyncio.get_running_loop().call_later(
                self._age_s * random.uniform(0.9, 1), self._age
            )

    # ---- input ----

    def get_buffer(self, _: int) -> memoryview:
        self._port.pauses.check()
        if not self._waiting:
            self.backlog.mark_next_input(self._port.pauses.total_s)
        return _BUFFER if self.direct else _FOR_GRPC if self._pacer.has_time else _FOR_WAITING

    def buffer_updated(self, size: int) -> None:
        self._silent_checks = 0
        pacer = self._pacer
        if self.direct is not None:  # its handler is a task, which takes a few frames in each pass
            self._receive(_BUFFER[:size])
        elif self._is_closed:
            self._discarded_bytes += size
            if self._discarded_bytes > self._discarded_bytes_max:
                self.abort()
        elif pacer.has_time and not self._waiting:
            began = system.monotonic()
            self._receive(_BUFFER[:size])
            pacer.spend(system.monotonic() - began)
        else:
            if not self._waiting:
                self._transport.pause_reading()
                pacer.defer(partial(self._resume, system.monotonic()))
            self._waiting += _BUFFER[:size]

    def _resume(self, since: float) -> None:
        data, self._waiting = self._waiting, b""
        if self._pacer is not self._port.pacer and system.monotonic() - since > limits.HANDSHAKE_WAIT_S:
            self.abort()
        elif not self._is_closed:
            if not (self.is_full and self.grpc):
                self._transport.resume_reading()
            try:
                self._receive(data)
            except Exception:  # as the loop does for `buffer_updated`
                log.exception("rpc.connection_failed peer=%s", self.credentials.peer)
                self.abort()

    def mark_waiting_input(self, mark: float) -> None:
        """Treats all waiting input as a backlog. The server calls this after a pause of the node."""
        if not (self._is_closed or self._has_eof):
            self.backlog.begin(mark, len(self._waiting))

    def _receive(self, data: Any) -> None:
        self.backlog.consume(len(data))
        self._dispatch(data)
        self.backlog.end_if_read()

    def _dispatch(self, data: Any) -> None:
        if self._tls is not None:
            encrypted, data = data, bytearray()
            try:
                self._tls.receive(encrypted, data)
            except ssl.SSLZeroReturnError:
                asyncio.get_running_loop().call_soon(self._on_close_notify)  # after the data before it
            except ssl.SSLError as error:
                if isinstance(error, ssl.SSLCertVerificationError) and self._port.certificates:
                    self._port.certificates.log_refusal(self.credentials.peer, error)
                self.close()  # after the alert that names the cause
                return
            if self._tls.chain is not None:
                self._record_certificate(self._tls.chain)
                self._tls.chain = None  # it occupies several KB
        if self.grpc is not None:
            self.grpc.receive(data)
        elif self.direct is not None:
            self.direct.receive(data)
        elif self.http1 is not None:
            self.http1.receive(data)
        else:
            self._open(self._first + data)

    def _open(self, first: bytes) -> None:
        """Chooses the protocol once the first bytes have arrived."""
        port, self._first = self._port, first
        if len(first) < len(PREFACE_START):
            return
        self._first = b""
        if system.wall() > self._valid_until:  # a session of TLS 1.2 can be resumed without a check
            self.abort()
        elif first.startswith(PREFACE_START):
            self.grpc = GrpcConnection(self, port)
            self.grpc.receive(first)
        elif first[0] == 0 and port.direct and not self.credentials.holder.is_blocked:  # a length prefix
            self.direct = AcceptedDirect(self, self._transport, port)
            self.direct.receive(first)
        elif first[:3].isalpha() and port.serves_web:
            self.http1 = Http1Connection(self, self._transport, port)
            # It may answer immediately, so it must know now whether that response is its last.
            self.http1.framing.is_leaving = self._is_leaving or self.credentials.holder.is_blocked
            self._discarded_bytes_max = DISCARDED_UPLOAD_BYTES_MAX
            self.http1.receive(first)
        else:
            self.write(refusal_of(OFF) if first[:3].isalpha() else b"")
            self.close()
        if self._is_leaving:
            self.say_goodbye()

    def eof_received(self) -> bool:
        """Handles the end of the client's input, and returns whether to stay open for responses."""
        self._has_eof = True
        if self.http1 is not None:
            if self.backlog.is_unread:
                self.backlog.mark = HUNG_UP
                self.backlog.end()
            self.http1.on_eof()
        return self.http1 is not None

    def _on_close_notify(self) -> None:
        """Handles the end of the TLS input.

        TLS reports the end again for any further bytes. Nothing would consume those, so the connection is
        then aborted.
        """
        if self._has_close_notify:
            self.abort()
        elif not self.eof_received():
            self.close()
        self._has_close_notify = True

    def _record_certificate(self, chain: Chain) -> None:
        certificates = self._port.certificates
        if certificates is not None and chain.encoded:
            certificate = certificates.read(chain)
            self.credentials = self.credentials._replace(
                certificate=certificate, holder=certificates.holder(certificate)
            )
            self._valid_until = certificate.valid_until
            self._warn_from = warning_time(chain.decoded, certificate.valid_until)
            self._report_certificate()

    def _report_certificate(self) -> None:
        """Records whether a client's certificate is about to expire. Nodes warn about their own."""
        certificate, holder = self.credentials.certificate, self.credentials.holder
        if certificate is None or holder.name == NODE or holder.is_blocked:
            return
        name = holder.device or certificate.common_name
        now = system.wall()
        if now >= self._warn_from:
            self._port.expiring_clients.record_expiring(name, self._valid_until, now)
        else:
            self._port.expiring_clients.record_renewed(name)

    def review(self, ended_proofs: Collection[bytes]) -> None:
        """Aborts the connection if the client's identity has changed or its node secret is no longer valid.

        The client learns the cause on its next connection. A client that has just become a node stays
        connected.
        """
        certificates, known = self._port.certificates, self.credentials
        if certificates is not None and known.certificate is not None:
            holder = certificates.holder(known.certificate)
            if holder != known.holder:
                self.credentials = known._replace(holder=holder)
                if holder.name != NODE:  # a node that has just joined still waits for its answer
                    self.abort()
        if self.node_secret is not None and proof_of(self.node_secret) in ended_proofs:
            self.abort()

    # ---- output ----

    def write(self, data: bytes, /) -> None:
        """Sends data, encrypting it if the connection uses TLS."""
        if data and not (self._is_closed or self._transport.is_closing()):
            if self._tls is None:
                self._transport.write(data)
            else:
                for start in range(0, len(data), ENCRYPTED_BYTES):
                    self._tls.write(data[start : start + ENCRYPTED_BYTES])

    def _send(self, data: bytes) -> None:
        # Once a handshake has been answered, it must not queue behind new ones, or its client would give up.
        self._pacer = self._port.pacer
        if not self._transport.is_closing():
            self._transport.write(data)

    def unwritten_bytes(self) -> int:
        return self._transport.get_write_buffer_size()

    def pause_writing(self) -> None:
        self.is_full = True
        if self.direct is not None:
            self.direct.pause_writing()
        elif self.grpc is not None:
            self._transport.pause_reading()

    def resume_writing(self) -> None:
        self.is_full, self._silent_checks = False, 0
        if self.direct is not None:
            self.direct.resume_writing()
        elif self.http1 is not None:
            self.http1.continue_soon()
        elif self.grpc is not None:
            self.grpc.flush_soon()
            if not self._waiting:
                self._transport.resume_reading()

    # ---- the end ----

    def check(self) -> None:
        """Ends the connection if its client is gone or stuck.

        This runs every `limits.CHECK_S`. It counts checks rather than seconds, so that no client is blamed
        for a pause of this process.
        """
        if not self.credentials.peer or self._transport.is_closing():  # the transport is missing or closing
            return
        now = system.wall()
        if now >= self._warn_from:
            self._report_certificate()
        if now > self._valid_until:
            self.abort()
        else:
            self._check_activity()

    def _check_activity(self) -> None:
        if self.credentials.holder.is_blocked and self.grpc is not None and not self.is_busy:
            self.close()
        elif self.direct is not None:
            self.direct.check()  # the kernel's keepalives find a lost host
        elif self.http1 is not None:
            self._check_http1(self.http1)
        elif self.grpc is not None and self.grpc.h2.is_open:
            self._silent_checks = 0 if self._has_read_output() or self._waiting else self._silent_checks + 1
            self.grpc.check(self._silent_checks)
            checks_max = self._port.close_after_checks if self._unsent_bytes else limits.SILENT_CHECKS_MAX
            if self._silent_checks >= checks_max:
                self.abort()
        elif not (self._has_read_output() or self._waiting):  # before the preface, or after `close`
            self._unopened_checks += 1
            if self._unopened_checks * limits.CHECK_S > limits.PREFACE_S + limits.CHECK_S:
                self.abort()

    def _check_http1(self, http1: Http1Connection) -> None:
        is_stuck = self.is_full and not self._has_read_output()
        self._silent_checks = self._silent_checks + 1 if is_stuck else 0
        if self._silent_checks >= self._port.close_after_checks:
            http1.evict()
        elif not self._waiting:
            http1.check()

    def _has_read_output(self) -> bool:
        """Returns whether the unsent output has shrunk since the last check.

        A ping cannot show that a slow client is alive, because it queues behind that output.
        """
        before = self._unsent_bytes
        in_kernel = operating_system.unsent_bytes(self._transport.get_extra_info("socket"))
        self._unsent_bytes = self.unwritten_bytes() + in_kernel
        return self._unsent_bytes < before

    @property
    def is_busy(self) -> bool:
        """Whether a unary call is open, or may still be on its way."""
        if self.http1 is not None:
            return self.http1.is_busy or self.http1.owes_goodbye
        return self.grpc.is_busy if self.grpc else not (self.direct or self._is_closed)

    def may_have_old_requests(self) -> bool:
        """Returns whether the connection was open during a long pause of this node.

        If it was, the client is also asked to reconnect.
        """
        if is_affected := self._port.pauses.affects(self._accepted_at):
            asyncio.get_running_loop().call_soon(self.say_goodbye)
        return is_affected

    def _age(self) -> None:
        self.say_goodbye()
        self._timer = asyncio.get_running_loop().call_later(min(self._age_s, AGE_GRACE_S), self.abort)

    def is_at(self, port: Port) -> bool:
        return self._port is port

    def say_goodbye(self) -> None:
        """Asks the client to use another connection: now, or after its first bytes."""
        self._is_leaving = True
        if (protocol := self.grpc or self.direct or self.http1) is not None:
            protocol.say_goodbye()

    def close(self) -> None:
        """Ends the output, and waits for the client to close.

        Input at a closed socket would cause a reset, which destroys the output that is still on its way.
        """
        if self._is_closed or self._transport.is_closing():
            return
        if self._tls is not None and self.http1 is not None:  # some clients read a response until it ends
            self._tls.end()
        self._release()
        self._unopened_checks = 0
        self._transport.resume_reading()
        try:
            self._transport.write_eof()
            if self._has_eof:
                self._transport.close()
        except OSError:
            self.abort()

    def abort(self) -> None:
        """Ends the connection now."""
        self._is_closed = True
        self._transport.abort()

    def connection_lost(self, _: Exception | None) -> None:
        """Releases the connection, through the pacer if it uses TLS.

        Freeing thousands of TLS sessions in one pass would take long enough to cause an election.
        """
        if self._timer is not None:
            self._timer.cancel()
        self._is_closed, self.is_full = True, False
        if self._tls is None or self.direct is not None:
            self._forget()
        else:
            self._pacer.defer(self._forget)

    def _forget(self) -> None:
        self._release()
        self._lost(self)

    def _release(self) -> None:
        self._is_closed, self.is_full = True, False
        protocol = self.grpc or self.direct or self.http1
        self.grpc = self.direct = self.http1 = self._tls = None  # breaks reference cycles
        self.backlog.close()
        if protocol is not None:
            protocol.on_lost()


def _peer(address: Any) -> str:
    """Formats a peer address as gRPC does."""
    if not isinstance(address, tuple):
        return "unix:"
    host, port = address[:2]
    return f"ipv6:%5B{host}%5D:{port}" if ":" in host else f"ipv4:{host}:{port}"
