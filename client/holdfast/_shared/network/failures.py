"""Why a TLS handshake failed, with the remedy.

gRPC often reports only that a socket was closed. `diagnose` therefore repeats the handshake with `ssl`, at
the same address. After that it sends only the preface of HTTP/2.
"""

from __future__ import annotations

import asyncio
import ssl
import time
from typing import Final

from holdfast._shared.network.credentials import Credentials

PROBE_S: Final = 2.0
_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

# Codes of OpenSSL's X509_V_ERR_*.
_NOT_YET_VALID, _EXPIRED, _WRONG_PURPOSE = 9, 10, 26
_UNKNOWN_ISSUER: Final = frozenset((2, 7, 18, 19, 20, 21))
_WRONG_HOST: Final = frozenset((62, 64))

_NO_TLS: Final = "it does not use TLS: connect without TLS, or give it a certificate"
_NEEDS_CERTIFICATE: Final = "it requires a client certificate: give one with its key (--tls-cert, --tls-key)"
_UNTRUSTED: Final = (
    "it does not trust the CA of our certificate: use one of its CA, or add ours to its CA file"
)
_NEEDS_TLS: Final = (
    "it requires TLS: give the CA file and a certificate (--tls-ca, --tls-cert and --tls-key, or"
    " tls=holdfast.Tls(...)). With --endpoints, those of a context need --context"
)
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


def explain(problem: ssl.SSLError, certificate: str = "its certificate") -> str:
    """Cause and remedy, as a sentence about the other side. certificate: the one that was verified."""
    if isinstance(problem, ssl.SSLCertVerificationError):
        return f"{certificate} {_verification(problem)}"
    reason = getattr(problem, "reason", None) or str(problem)
    known = (text for name, text in _BY_REASON.items() if reason.upper().endswith(name))
    return next(known, f"the TLS handshake failed ({reason})")


def _verification(problem: ssl.SSLCertVerificationError) -> str:
    clock = f"this machine's clock, which shows {time.strftime('%Y-%m-%d %H:%M', time.gmtime())} UTC"
    if problem.verify_code == _EXPIRED:
        return f"or its CA has expired: renew it, or correct {clock}"
    if problem.verify_code == _NOT_YET_VALID:
        return f"is not valid yet: wait, or correct {clock}"
    if problem.verify_code in _UNKNOWN_ISSUER:
        return (
            "is signed by a CA that is not in our CA file: give a CA file with its issuer or root, and put"
            " any intermediates behind the certificate"
        )
    if problem.verify_code in _WRONG_HOST:
        host = problem.verify_message.rpartition(" ")[2].rstrip(".")
        return f"is not valid for {host}: use a host that it names, or issue one for this host"
    if problem.verify_code == _WRONG_PURPOSE:
        return "is not that of a node, which needs the key usages serverAuth and clientAuth"
    return f"cannot be verified: {problem.verify_message}"


async def diagnose(address: str, credentials: Credentials | None, ip: str = "") -> str:
    """Why TLS prevents a gRPC connection to the address. '': it does not, or the node does not answer.

    ip: the address of its host, if it is known.
    """
    host, _, port = address.rpartition(":")
    host = host.rpartition("/")[2].strip("[]")
    context = credentials.client_context if credentials is not None else _trusting_context()
    name = (credentials and credentials.server_name) or host
    reader, loop = asyncio.StreamReader(), asyncio.get_running_loop()
    # Not `open_connection`: if it is cancelled after the handshake, it only begins to close the socket.
    writers: list[asyncio.StreamWriter] = []
    protocol = asyncio.StreamReaderProtocol(reader, lambda _, writer: writers.append(writer))
    try:
        async with asyncio.timeout(PROBE_S):
            await loop.create_connection(
                lambda: protocol, ip or host, int(port), ssl=context, server_hostname=name
            )
            return await _after_handshake(reader, writers[0], credentials)
    except ssl.SSLError as problem:
        return explain(problem) if credentials is not None else ""
    except (OSError, ValueError):  # includes TimeoutError
        return ""
    finally:
        while writers:
            writers.pop().transport.abort()


async def _after_handshake(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, credentials: Credentials | None
) -> str:
    """In TLS 1.3 the server checks the client after the handshake. If it agrees, it answers the preface."""
    if credentials is None:
        return _NEEDS_TLS
    if writer.get_extra_info("ssl_object").selected_alpn_protocol() != "h2":
        return "it does not serve gRPC: use the node's gRPC port, not that for HTTP or for other nodes"
    writer.write(_PREFACE)
    try:
        if await reader.read(1):
            return ""
    except ConnectionError:
        pass
    if credentials.pem.cert is None:
        return _NEEDS_CERTIFICATE
    return (
        "it rejects our certificate, which has expired, is not valid yet, lacks the usage clientAuth, or is"
        " not signed by its CA within that CA's name constraints: the node logs the cause as `tls.refused`"
    )


def _trusting_context() -> ssl.SSLContext:
    """For finding out whether a port speaks TLS at all. No data is sent with it."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    return context
