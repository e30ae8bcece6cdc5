"""Remembers the CAs of clients that may resume a TLS 1.2 session.

A resumed session has the client's certificate but not its CAs, which decide what the certificate may be used
for and whether it is revoked. Python offers no way to switch off OpenSSL's session cache.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from holdfast._shared import system
from holdfast._shared.network.x509 import Fields

RETENTION_S: Final = 3 * 3600
"""How long a certificate's CAs are remembered. OpenSSL resumes a session for two hours."""
CERTIFICATES_MAX: Final = 100_000
"""The most certificates to remember, five times the number of sessions that OpenSSL keeps."""


class VerifiedIssuers:
    """Maps the digest of a certificate to the CAs of its latest full handshake."""

    def __init__(self) -> None:
        self._entries: OrderedDict[bytes, tuple[float, tuple[Fields, ...]]] = OrderedDict()

    def complete(self, digest: bytes, issuers: tuple[Fields, ...]) -> tuple[Fields, ...]:
        """Stores the CAs of a full handshake, or returns the stored ones for a handshake that has none."""
        entries, now = self._entries, system.monotonic()
        _, stored = entries.pop(digest, (now, ()))
        entries[digest] = now, issuers or stored
        while len(entries) > CERTIFICATES_MAX or next(iter(entries.values()))[0] < now - RETENTION_S:
            entries.popitem(last=False)
        return issuers or stored
