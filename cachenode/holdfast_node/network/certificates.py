"""Validates and reloads a node's certificate, and identifies the certificates of others.

The rules are in access/identity.py. A node applies them to its own files before it uses them, so a mistake
shows up where it was made and never replaces files that work.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import ssl
import time
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple
from weakref import WeakValueDictionary

from holdfast._shared import system
from holdfast._shared.network import failures, renewal, x509
from holdfast._shared.network.credentials import CredentialFiles, Credentials, CredentialsError, Pem
from holdfast._shared.network.revoked import Revoked
from holdfast._shared.network.settings import Tls
from holdfast_raft.transport.handshake_codec import Hello
from holdfast_raft.transport.tls import Chain, TlsSession

from holdfast_node.access.authorizer import NODE
from holdfast_node.access.identity import ANY_NODE, Certificate, Holder, Trust, host_of, identify
from holdfast_node.config import Config, ConfigError
from holdfast_node.network.resumed_sessions import VerifiedIssuers
from holdfast_node.node.grpcio_channels import try_grpc

log = logging.getLogger(__name__)

RELOAD_S = 0.5
REFUSAL_LOG_S = 60
"""Each cause of refused handshakes is logged once in this time."""
_UNREADABLE = "is not encoded in DER, or a resumed session has outlived it: connect again, or get another one"
_fields_of_ca = lru_cache(maxsize=64)(x509.fields_of)


class _Loaded(NamedTuple):
    credentials: Credentials
    for_peers: ssl.SSLContext
    for_http: ssl.SSLContext
    for_clients: ssl.SSLContext
    trust: Trust
    own: Certificate
    needed: list[tuple[x509.Fields, Path]]
    """The certificates whose expiry would lock clients out, each with the file to renew."""


class NodeCertificates:
    """The TLS state of a node. Implements holdfast_raft.transport.tls.PeerTls.

    Attributes:
        members: The advertised address of each member, by id. The node keeps this current.
        revoked: The revoked certificates. The node keeps this current too.
    """

    def __init__(self, config: Config) -> None:
        """Loads and validates the node's certificate files. Raises ConfigError."""
        assert config.tls is not None, "only a node with TLS has certificates"
        self._config = config
        self.settings = tls = config.tls
        self.accepts_plaintext = tls.mode != "require"
        self.dials_tls = tls.mode != "allow"
        self.members: Mapping[int, str] = {}
        self.revoked = Revoked()
        self._loaded: _Loaded  # replaced as a whole, because a thread reloads it
        self._tried: tuple[Pem | None, str] = None, ""
        self._in_use: WeakValueDictionary[bytes, Certificate] = WeakValueDictionary()
        self._issuers = VerifiedIssuers()
        self._logged_at: dict[int, float] = {}  # by OpenSSL's verification error code
        try:
            files = Tls(tls.ca_file, tls.cert_file, tls.key_file)
            self._files = CredentialFiles(files, self._adopt, tls.client_ca_file)
        except CredentialsError as error:
            raise ConfigError(f"tls.{error.field}_file", str(error)) from None

    def _adopt(self, files: CredentialFiles, credentials: Credentials) -> None:
        """Validates new certificate files and starts using them, or raises CredentialsError."""
        name, pem, config = f"the certificate {files.paths['cert']}", credentials.pem, self._config
        host = host_of(config.advertise)
        for_peers, for_http = files.context(server=True), files.context(server=True)
        for_clients = files.context(server=True, trusts_clients=True)
        for_clients.set_alpn_protocols(["h2", "http/1.1"])
        for context in (for_peers, for_clients) if self.settings.require_client_cert else (for_peers,):
            # A resumed session would skip the check of the certificate.
            context.verify_mode, context.num_tickets = ssl.CERT_REQUIRED, 0
            context.options |= ssl.OP_NO_TICKET
        trust = Trust(
            self.settings.node_names, _expiries_by_key(pem.ca), _expiries_by_key(pem.client_ca or pem.ca)
        )
        try:
            chain = try_openssl(credentials.client_context, for_peers, host)
        except ssl.SSLError as error:
            raise CredentialsError("cert", failures.explain(error, name)) from None
        own = trust.read(chain.decoded, _fields_of(chain))
        if own is None or (objection := self._mismatch(own, config.node, config.advertise)):
            raise CredentialsError("cert", f"{name} {objection if own else _UNREADABLE}")
        verified = [each._replace(valid_until=trust.expiry_of(each)) for each in _fields_of(chain)]
        needed = [(each, files.paths["cert"]) for each in (*verified, *_issuers_above(verified[-1], pem))]
        if pem.client_ca and self.settings.require_client_cert:
            cas = (fields for _, fields in x509.fields_in(pem.client_ca))
            latest = max(cas, key=lambda ca: ca.valid_until, default=None)
            if latest is None or latest.valid_until < system.wall():
                raise CredentialsError("client_ca", f"{files.paths['client_ca']} has expired: renew it")
            needed.append((latest, files.paths["client_ca"]))
        self.try_grpc(name, pem, for_clients, host)
        self._loaded = _Loaded(credentials, for_peers, for_http, for_clients, trust, own, needed)

    def try_grpc(self, name: str, pem: Pem, serving: ssl.SSLContext, host: str) -> None:
        """Checks that gRPC can connect with the certificate, and raises CredentialsError if not.

        The result is cached, because rejected files are tried again twice a second.
        """
        try:
            if self._tried[0] != pem:
                self._tried = pem, try_grpc(pem, serving, host)
        except OSError as error:
            raise CredentialsError("cert", f"{name} could not be tried with gRPC: {error}") from None
        if cause := self._tried[1]:
            raise CredentialsError(
                "cert",
                f"gRPC, which nodes use to call each other, cannot connect with {name} ({cause}): it needs"
                " CAs with keys of RSA, P-256 or P-384, signatures with SHA-2, no name constraint on IP"
                " addresses, and no expired certificate in the file",
            )

    async def follow_files(self, changed: Callable[[], None]) -> None:
        """Reloads the files whenever they change, until the task is cancelled."""
        logged = ""
        while True:
            await asyncio.sleep(RELOAD_S)
            before = self._loaded
            if await asyncio.to_thread(self._files.reload) is not before.credentials:
                log.info("tls.reloaded valid_until=%s", _date(self.valid_until))
                if self._is_trusted_by(before):
                    changed()
                else:  # new links would probably fail, so the open ones stay
                    log.warning("tls.other_ca: the new certificate is of a new CA; all nodes must trust it")
            warning = self._expiry_warning()
            if warning and warning != logged:
                log.warning("tls.expiry: %s", warning)
            logged = warning

    def _is_trusted_by(self, before: _Loaded) -> bool:
        host = host_of(self._config.advertise)
        try:
            try_openssl(before.credentials.client_context, self.http_context(), host)
        except ssl.SSLError:
            return False
        return True

    # ---- for health and metrics ----

    @property
    def valid_until(self) -> float:
        """The earliest expiry of the current certificate, its CA and the client CA, in Unix time."""
        return min(fields.valid_until for fields, _ in self._loaded.needed)

    @property
    def alert_times(self) -> dict[str, float]:
        """For each severity, the Unix time from which one of those certificates is overdue for renewal."""
        return renewal.alert_times(fields for fields, _ in self._loaded.needed)

    @property
    def reload_error(self) -> str:
        """The reason why the files on disk are not in use, or an empty string if they are."""
        return self._files.reload_error

    def warnings(self) -> list[str]:
        """Returns the warnings that an operator should act on."""
        unused = self.reload_error and f"the new certificate files are not in use: {self.reload_error}"
        revoked = self.revoked.find(self.own.keys) and "the certificate is revoked: replace it"
        return [text for text in (self._expiry_warning(), unused, revoked) if text]

    def _expiry_warning(self) -> str:
        now = system.wall()
        overdue = [
            (fields.valid_until, file)
            for fields, file in self._loaded.needed
            if renewal.alert_times([fields])["warning"] <= now
        ]
        if not overdue:
            return ""
        until, file = min(overdue)
        verb = "expires" if until > now else "has expired"
        return f"the certificate {verb} at {_date(until)}: renew {file}, or its CA"

    # ---- for the ports ----

    def credentials(self) -> Credentials:
        return self._loaded.credentials

    def http_context(self) -> ssl.SSLContext:
        return self._loaded.for_http

    def serving_context(self) -> ssl.SSLContext:
        return self._loaded.for_clients

    def accepting_context(self) -> ssl.SSLContext:
        return self._loaded.for_peers

    def dialling_context(self) -> ssl.SSLContext | None:
        return self.credentials().client_context if self.dials_tls else None

    def explain(self, error: ssl.SSLError) -> str:
        return failures.explain(error)

    def log_refusal(self, peer: str, error: ssl.SSLCertVerificationError) -> None:
        """Logs why a client's handshake failed, in more detail than the TLS alert gives."""
        now = system.monotonic()
        if now >= self._logged_at.get(error.verify_code, -REFUSAL_LOG_S) + REFUSAL_LOG_S:
            self._logged_at[error.verify_code] = now
            log.warning("tls.refused peer=%s: the client's certificate: %s", peer, error.verify_message)

    # ---- identities ----

    @property
    def own(self) -> Certificate:
        return self._loaded.own

    def read(self, chain: Chain) -> Certificate:
        """Returns the certificate of a completed handshake.

        Connections that present the same certificate share one object.
        """
        digest = hashlib.sha256(b"".join(chain.encoded[:1])).digest()
        fields = _fields_of(chain)
        if fields and chain.is_tls_1_2:
            fields[1:] = self._issuers.complete(digest, tuple(fields[1:]))
        certificate = self._loaded.trust.read(chain.decoded, fields)
        if certificate is None:
            return Certificate((), "", (), float("inf"), frozenset(), _UNREADABLE, _UNREADABLE)
        if self._in_use.get(digest) != certificate:
            self._in_use[digest] = certificate
        return self._in_use[digest]

    def holder(self, certificate: Certificate) -> Holder:
        """Identifies a certificate's holder, using the current members and revocations."""
        return identify(certificate, self.members, self.revoked)

    def objection(self, certificate: Certificate, hello: Hello) -> str:
        mismatch = self._mismatch(certificate, hello.node, hello.address)
        return mismatch and f"the certificate of node {hello.node} {mismatch}"

    def _mismatch(self, certificate: Certificate, node: int, address: str) -> str:
        """Returns why the certificate does not fit the node and address, or "" if it does.

        `node` is 0 if the node's id is unknown.
        """
        ids = [node] if node else self.members or certificate.ids
        holder = identify(certificate, dict.fromkeys(ids, address), self.revoked)
        if holder.name == NODE:
            return ""
        if certificate.keys and certificate.ids.isdisjoint((ANY_NODE, *ids)):
            names = [name for name in (certificate.common_name, *certificate.hosts) if name]
            patterns = [pattern.replace("{node}", str(node or "ID")) for pattern in self.settings.node_names]
            return (
                f"has the names {names}, and this node needs {' or '.join(patterns)}: issue one with"
                f" `holdfast certs node{f' --id {node}' if node else ''}`, or set tls.node_names"
            )
        return certificate.why_no_node or holder.error_message


def _fields_of(chain: Chain) -> list[x509.Fields]:
    """Parses the certificate and its CAs. Returns an empty list if one of them is malformed."""
    try:
        return [*map(x509.fields_of, chain.encoded[:1]), *map(_fields_of_ca, chain.encoded[1:])]
    except ValueError:
        return []


def _expiries_by_key(bundle: bytes | None) -> dict[str, float]:
    """Returns the latest expiry for each key in a certificate bundle."""
    expiries = sorted((fields.valid_until, fields.key) for _, fields in x509.fields_in(bundle or b""))
    return {key: until for until, key in expiries}


def _issuers_above(anchor: x509.Fields, pem: Pem) -> Iterator[x509.Fields]:
    """Yields the CAs that directly or indirectly issued `anchor`.

    Clients may trust only one of those CAs.
    """
    rest = [fields for _, fields in x509.fields_in(pem.ca or b"")]
    while anchor.issuer != anchor.subject and (issuers := [ca for ca in rest if ca.subject == anchor.issuer]):
        anchor = max(issuers, key=lambda ca: ca.valid_until)
        rest = [ca for ca in rest if ca not in issuers]
        yield anchor


def _date(seconds: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))


def try_openssl(client: ssl.SSLContext, server: ssl.SSLContext, host: str) -> Chain:
    """Tests a certificate as both client and server in an in-memory TLS handshake.

    Returns the verified chain, or raises ssl.SSLError.
    """
    wire = bytearray()
    dialling, accepting = TlsSession(client, wire.extend, host), TlsSession(server, wire.extend)
    while accepting.chain is None:
        for side in (dialling, accepting):
            data, wire[:] = bytes(wire), b""
            side.receive(data, bytearray())
    return accepting.chain
