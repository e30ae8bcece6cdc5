"""TLS between nodes: what the transport needs to know, and the encryption of one stream.

A stream drives `ssl` itself, instead of the event loop. So one port can take TLS and plaintext, the limits of
the acceptor cover the TLS handshake, queued bytes are counted exactly, and a rejected peer receives the alert
that names the cause.
"""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, Protocol

from holdfast_raft.transport.handshake_codec import Hello

HANDSHAKE_BYTE: Final = b"\x16"
"""The first byte that a TLS client sends."""
RECORD_BYTES: Final = 16 << 10

Certificate = Any
"""The result of `PeerTls.read` for a chain. It is opaque to the transport."""


class Chain(NamedTuple):
    """The certificate chain that a handshake has verified.

    Attributes:
        decoded: The other side's certificate, as `ssl.SSLSocket.getpeercert` returns it.
        encoded: That certificate and its CAs in DER, or empty if none was presented. A resumed session has no
            CAs.
        is_tls_1_2: Whether the session uses TLS 1.2, and so can be resumed by its id even if tickets are
            disabled.
    """

    decoded: Mapping[str, Any]
    encoded: tuple[bytes, ...]
    is_tls_1_2: bool


class PeerTls(Protocol):
    """This node's certificates, and its rules for the certificates of its peers."""

    @property
    def accepts_plaintext(self) -> bool: ...
    def accepting_context(self) -> ssl.SSLContext:
        """Returns the current context for incoming connections, which requires a peer certificate."""
        ...

    def dialling_context(self) -> ssl.SSLContext | None:
        """Returns the current context for outgoing connections, or None to dial in plaintext."""
        ...

    def read(self, chain: Chain) -> Certificate:
        """Converts a verified chain to a certificate. This is called once for each stream."""
        ...

    def objection(self, certificate: Certificate, hello: Hello) -> str:
        """Returns why the certificate does not currently identify the hello's node, or '' if it does."""
        ...

    def explain(self, error: ssl.SSLError) -> str:
        """Returns the cause and the remedy of a TLS error."""
        ...


class TlsSession:
    """Encrypts and decrypts one connection. Data that is written during the handshake waits for its end."""

    def __init__(
        self, context: ssl.SSLContext, send: Callable[[bytes], None], host: str | None = None
    ) -> None:
        """Starts a client session that expects a certificate for `host`, or a server session if None."""
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._ssl = context.wrap_bio(self._incoming, self._outgoing, host is None, host)
        self._send = send
        self._waiting: list[bytes] = []
        self._is_open = False
        self.chain: Chain | None = None
        """The other side's certificate chain, once the handshake has verified it."""

    def write(self, data: bytes) -> None:
        """Encrypts and sends data, or buffers it until the handshake has finished."""
        if self._is_open:
            self._ssl.write(data)
            self._send(self._outgoing.read())
        else:
            self._waiting.append(data)

    def end(self) -> None:
        """Sends close_notify, which shows that nothing was cut off."""
        if self._is_open:
            with contextlib.suppress(ssl.SSLError):  # it wants to read the answer
                self._ssl.unwrap()
            self._send(self._outgoing.read())

    def receive(self, data: bytes, plain: bytearray) -> None:
        """Continues the handshake, and appends the decrypted bytes to `plain`.

        Raises ssl.SSLError. After its subclass SSLZeroReturnError, only the input has ended.
        """
        self._incoming.write(data)
        try:
            if not self._is_open:
                self._shake_hands()
            self._decrypt(plain)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self._is_open &= isinstance(error, ssl.SSLZeroReturnError)
            raise
        finally:
            if self._outgoing.pending:  # the handshake, or an alert
                self._send(self._outgoing.read())

    def _decrypt(self, plain: bytearray) -> None:
        while self._incoming.pending:
            part = self._ssl.read(RECORD_BYTES)
            if not part:
                raise ssl.SSLZeroReturnError("the peer has ended the TLS session")
            plain += part

    def _shake_hands(self) -> None:
        self._ssl.do_handshake()
        own = self._ssl.getpeercert(binary_form=True)
        cas = self._ssl.get_verified_chain()[1:]
        self.chain = Chain(
            self._ssl.getpeercert() or {}, (own, *cas) if own else (), self._ssl.version() == "TLSv1.2"
        )
        self._is_open = True
        while self._waiting:
            self.write(self._waiting.pop(0))
