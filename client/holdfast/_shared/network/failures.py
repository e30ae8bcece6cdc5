"""Explains why a TLS handshake failed, and how to fix it.

A peer that closes the connection without an alert leaves no TLS error. Then the cause is inferred from how
far the connection came.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import time
from typing import Final, cast

from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.dialling import Dial

PROBE_S: Final = 2.0

# Codes of OpenSSL's X509_V_ERR_*.
_NOT_YET_VALID, _EXPIRED, _WRONG_PURPOSE = 9, 10, 26
_UNKNOWN_ISSUER: Final = frozenset((2, 7, 18, 19, 20, 21))
_WRONG_HOST: Final = frozenset((62, 64))

_NO_TLS: Final = "it does not use TLS: connect without TLS, or give it a certificate"
_NEEDS_CERTIFICATE: Final = "it requires a client certificate: give one with its key (--tls-cert, --tls-key)"
_UNTRUSTED: Final = (
    "it does not trust the CA of our certificate: use one of its CA, or add ours to its CA file"
)
NEEDS_TLS: Final = (
    "it requires TLS: give the CA file and a certificate (--tls-ca, --tls-cert and --tls-key, or"
    " tls=holdfast.Tls(...)). With --endpoints, add --context to use a context's files"
)
NOT_GRPC: Final = "it does not serve gRPC: use the node's gRPC port, not its HTTP or peer port"
_BY_REASON: Final = {
    "WRONG_VERSION_NUMBER": _NO_TLS,
    "RECORD_LAYER_FAILURE": _NO_TLS,
    "PACKET_LENGTH_TOO_LONG": _NO_TLS,
    "CERTIFICATE_REQUIRED": _NEEDS_CERTIFICATE,
    "UNKNOWN_CA": _UNTRUSTED,
    "DECRYPT_ERROR": _UNTRUSTED,  # it has another CA of the same name
    "CERTIFICATE_EXPIRED": "by its clock our certificate has expired or is not valid yet: renew the"
    " certificate, or correct the clock",
    "BAD_CERTIFICATE": "it rejects our certificate, which is for another host or by its clock not valid yet:"
    " check the certificate and the clocks",
    "CERTIFICATE_UNKNOWN": "it rejects our certificate, perhaps by a name constraint of its CA: the node logs"
    " the cause",
    "UNSUPPORTED_CERTIFICATE": "it rejects the key usage of our certificate: clients need clientAuth, nodes"
    " serverAuth too",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "it sent no certificate, and this port is for nodes only",
}


def explain(error: ssl.SSLError, certificate: str = "its certificate") -> str:
    """Describes the cause and remedy of a TLS error, as a sentence about the peer.

    `certificate` is how the sentence refers to the certificate that was verified.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"{certificate} {_verification(error)}"
    reason = getattr(error, "reason", None) or str(error)
    known = (text for name, text in _BY_REASON.items() if reason.upper().endswith(name))
    return next(known, f"the TLS handshake failed ({reason})")


def _verification(error: ssl.SSLCertVerificationError) -> str:
    clock = f"this machine's clock, which shows {time.strftime('%Y-%m-%d %H:%M', time.gmtime())} UTC"
    if error.verify_code == _EXPIRED:
        return f"or its CA has expired: renew it, or correct {clock}"
    if error.verify_code == _NOT_YET_VALID:
        return f"is not valid yet: wait, or correct {clock}"
    if error.verify_code in _UNKNOWN_ISSUER:
        return (
            "is signed by a CA that is not in our CA file: give a CA file with its issuer or root, and put"
            " any intermediates behind the certificate"
        )
    if error.verify_code in _WRONG_HOST:
        host = error.verify_message.rpartition(" ")[2].rstrip(".")
        return f"is not valid for {host}: use a host that it names, or issue one for this host"
    if error.verify_code == _WRONG_PURPOSE:
        return "is not a node certificate, which needs the key usages serverAuth and clientAuth"
    return f"cannot be verified: {error.verify_message}"


def explain_silent_close(credentials: Credentials) -> str:
    """Explains why a peer closed right after the handshake, which is when TLS 1.3 checks the client."""
    if credentials.pem.cert is None:
        return _NEEDS_CERTIFICATE
    return (
        "it rejects our certificate, which has expired, is not valid yet, lacks the usage clientAuth, or is"
        " not signed by its CA within that CA's name constraints: the node logs the cause as `tls.refused`"
    )


async def speaks_tls(dial: Dial, host: str) -> bool:
    """Returns whether a port that closed a plaintext connection completes a TLS handshake.

    No data is sent.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    probe = _Probe()
    with contextlib.suppress(OSError, ValueError):  # includes TimeoutError
        async with asyncio.timeout(PROBE_S):
            await dial(lambda: probe, ssl=context, server_hostname=host)
    return probe.has_connected


class _Probe(asyncio.Protocol):
    """A protocol that records a successful connection and closes it at once.

    A cancelled caller therefore leaves no socket behind.
    """

    has_connected = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.has_connected = True
        cast("asyncio.Transport", transport).abort()
