"""The certificate of a node: checks it, follows its files, and decides which others belong to nodes.

A certificate is that of node N if the CA has signed it, one of its names matches `tls.node_names`, and it is
valid for the host that the node advertises. A node applies this rule to its own files before it uses them, so
a mistake shows where it was made and never replaces files that work.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import ssl
import time
from collections.abc import Callable, Sequence
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

from holdfast._shared.network import failures
from holdfast._shared.network.credentials import CredentialFiles, Credentials, CredentialsError
from holdfast._shared.network.settings import Tls
from holdfast_raft.transport.handshake_codec import Hello
from holdfast_raft.transport.tls import Certificate, TlsSession

from holdfast_node.config import Config, ConfigError

log = logging.getLogger(__name__)

RELOAD_S = 0.5
WARN_S = 14 * 24 * 3600
"""Health warns so long before the certificate expires, or in the last quarter of a short life."""


class _Loaded(NamedTuple):
    credentials: Credentials
    for_peers: ssl.SSLContext
    for_http: ssl.SSLContext
    for_clients: ssl.SSLContext
    valid_from: float
    valid_until: float


class NodeCertificates:
    """See the module docstring. Implements holdfast_raft.transport.tls.PeerTls."""

    def __init__(self, config: Config) -> None:
        """Reads and checks the files. Raises ConfigError."""
        assert config.tls is not None, "only a node with TLS has certificates"
        self._config = config
        self.settings = tls = config.tls
        self.accepts_plaintext = tls.mode != "require"
        self.dials_tls = tls.mode != "allow"
        self._loaded: _Loaded  # replaced as a whole: a thread reloads it
        try:
            self._files = CredentialFiles(Tls(tls.ca_file, tls.cert_file, tls.key_file), self._adopt)
        except CredentialsError as problem:
            raise ConfigError(f"tls.{problem.field}_file", str(problem)) from None

    def _adopt(self, files: CredentialFiles, credentials: Credentials) -> None:
        """Uses new files if they pass the checks. Raises CredentialsError."""
        name = f"the certificate {files.paths['cert']}"
        for_peers, for_http = files.context(server=True), files.context(server=True)
        for_peers.verify_mode = ssl.CERT_REQUIRED
        for_peers.num_tickets = 0
        try:
            own = _handshake_with_itself(credentials.client_context, for_peers, _host(self._config.advertise))
        except ssl.SSLError as problem:
            raise CredentialsError("cert", failures.explain(problem, name)) from None
        if objection := self._mismatch(own, self._config.node, self._config.advertise):
            raise CredentialsError("cert", f"{name} {objection}")
        for_http.load_verify_locations(files.paths["cert"])  # lists the intermediates; it verifies nobody
        until = _end_of_chain(own, for_http.get_ca_certs())
        for_clients = files.context(server=True)
        for_clients.set_alpn_protocols(["h2"])
        for_clients.options |= ssl.OP_NO_RENEGOTIATION  # RFC 9113 section 9.2.1
        if self.settings.require_client_cert:
            # A resumed session would skip the check of the certificate.
            for_clients.verify_mode, for_clients.num_tickets = ssl.CERT_REQUIRED, 0
            for_clients.options |= ssl.OP_NO_TICKET
        self._loaded = _Loaded(credentials, for_peers, for_http, for_clients, _time(own, "notBefore"), until)

    async def follow_files(self, changed: Callable[[], None]) -> None:
        """Uses the files again whenever they change, until it is cancelled."""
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
        host = _host(self._config.advertise)
        session = before.credentials.client_context, self.http_context(), host
        try:
            _handshake_with_itself(*session)
        except ssl.SSLError:
            return False
        return True

    # ---- for health and metrics ----

    @property
    def valid_until(self) -> float:
        """When the certificate in use or its CA expires, in seconds since 1970."""
        return self._loaded.valid_until

    @property
    def reload_problem(self) -> str:
        """Why the present files are not in use; empty if they are."""
        return self._files.problem

    def warnings(self) -> list[str]:
        """What an operator should do something about."""
        unused = self.reload_problem and f"the new certificate files are not in use: {self.reload_problem}"
        return [text for text in (self._expiry_warning(), unused) if text]

    def _expiry_warning(self) -> str:
        left = self.valid_until - time.time()
        if left > min(WARN_S, (self.valid_until - self._loaded.valid_from) / 4):
            return ""
        verb = "expires" if left > 0 else "has expired"
        return f"the certificate {verb} at {_date(self.valid_until)}: replace {self.settings.cert_file}"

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

    def explain(self, problem: ssl.SSLError) -> str:
        return failures.explain(problem)

    def objection(self, certificate: Certificate, hello: Hello) -> str:
        found = self._mismatch(certificate, hello.node, hello.address)
        return found and f"the certificate of node {hello.node} {found}"

    def names_a_node(self, names: Sequence[str], node: int = 0) -> bool:
        """Whether one of the names of a certificate is that of this node; 0: of any."""
        numbers = [str(node)] if node else ["[0-9]" * digits for digits in range(1, 6)]
        patterns = {p.lower().replace("{node}", n) for p in self.settings.node_names for n in numbers}
        return any(fnmatchcase(name.lower(), pattern) for name in names for pattern in patterns)

    def _mismatch(self, certificate: Certificate, node: int, address: str) -> str:
        """Why it is not the certificate of this node at this address. node 0: it has no id yet."""
        alternatives = certificate.get("subjectAltName", ())
        names = [
            value for part in certificate.get("subject", ()) for kind, value in part if kind == "commonName"
        ]
        names += [value for kind, value in alternatives if kind == "DNS"]
        if not self.names_a_node(names, node):
            patterns = [pattern.replace("{node}", str(node or "ID")) for pattern in self.settings.node_names]
            return (
                f"has the names {names}, and this node needs {' or '.join(patterns)}: issue one with"
                f" `holdfast certs node{f' --id {node}' if node else ''}`, or set tls.node_names"
            )
        if not any(_is_for(_host(address), kind, value) for kind, value in alternatives):
            return f"is not valid for {_host(address)!r}, the host that the node advertises: issue one for it"
        return ""


def _handshake_with_itself(client: ssl.SSLContext, server: ssl.SSLContext, host: str) -> Certificate:
    """Verifies the own certificate in both roles, in memory. Raises ssl.SSLError."""
    wire = bytearray()
    dialling, accepting = TlsSession(client, wire.extend, host), TlsSession(server, wire.extend)
    while accepting.certificate is None:
        for side in (dialling, accepting):
            data, wire[:] = bytes(wire), b""
            side.receive(data, bytearray())
    return accepting.certificate


def _end_of_chain(certificate: Certificate, authorities: list[Any]) -> float:
    """When the first certificate on the way to the root expires."""
    issuers = [ca for ca in authorities if ca["subject"] == certificate["issuer"]]
    rest = [ca for ca in authorities if ca not in issuers]
    above = max((_end_of_chain(ca, rest) for ca in issuers), default=float("inf"))
    return min(_time(certificate, "notAfter"), above)


def _is_for(host: str, kind: str, value: str) -> bool:
    """Whether an alternative name covers a host. A wildcard stands for the first label (RFC 6125)."""
    try:
        address = ipaddress.ip_address(host)
        return kind == "IP Address" and ipaddress.ip_address(value.strip()) == address
    except ValueError:
        return kind == "DNS" and value.lower() in (host, f"*.{host.partition('.')[2]}")


def _host(address: str) -> str:
    return address.rpartition(":")[0].strip("[]").rstrip(".").lower()


def _time(certificate: Certificate, field: str) -> float:
    return ssl.cert_time_to_seconds(certificate[field])


def _date(seconds: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))
