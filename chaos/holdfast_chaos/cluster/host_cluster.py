"""A cluster on hosts (`host_network.py`), with TLS everywhere and without proxies.

All nodes listen on the wildcard address, at the same ports, each with a certificate of its own. The harness
has its process to itself, so its SDK clients and commands get their certificate from the environment.
"""

from __future__ import annotations

import os
import socket
import ssl
from datetime import timedelta
from pathlib import Path
from typing import Any, Final

from holdfast._shared.network.credentials import CredentialFiles
from holdfast._shared.network.settings import Tls
from holdfast_cli.certs.authority import Authority

from holdfast_chaos.cluster.cluster import Cluster
from holdfast_chaos.cluster.host_network import HostNetwork
from holdfast_chaos.cluster.layout import NodeSpec

PORT: Final = 7400
HTTP_PORT: Final = 7480
VALID_FOR: Final = timedelta(days=365)
CONNECTION_AGE: Final = "10s"
"""The maximum age of a connection.

Only new connections pick up new certificates, so connections have to expire within a run.
"""


class HostCluster(Cluster):
    """A cluster whose nodes use TLS and each run in their own network namespace.

    `client_files` holds the CA bundle, the certificate and the key that all clients use.
    """

    def __init__(self, home: Path, *, addressing: str, nodes: int, **options: Any) -> None:
        """Prepares the cluster, passing `addressing` to `HostNetwork` and the rest to `Cluster`."""
        self.network = HostNetwork(home / "etc", range(1, nodes + 1), addressing)
        self.authority = Authority(home.absolute() / "certs")
        self.client_files = [self.authority.folder / name for name in ("ca.crt", "chaos.crt", "chaos.key")]
        self.moved: set[int] = set()
        super().__init__(home, nodes=nodes, **options)
        self.links = self.network.links
        self.proxies.clear()

    def _node_specs(self, count: int) -> tuple[NodeSpec, ...]:
        net = self.network
        return tuple(
            NodeSpec(
                n,
                self.home / f"node-{n}",
                PORT,
                PORT,
                HTTP_PORT,
                net.observed(n),
                net.public(n),
                net.wildcard,
            )
            for n in range(1, count + 1)
        )

    async def start(self, *, init: bool = False) -> None:
        """Starts the nodes, after creating their hosts and certificates if `init` is true."""
        if init:
            self.network.open()
            self.authority.create(VALID_FOR)
            self.issue_for_clients()
            for name, file in zip(("CA", "CERT", "KEY"), self.client_files, strict=True):
                os.environ[f"HOLDFAST_TLS_{name}"] = str(file)
            for number, node in self.nodes.items():
                file = self.issue(number)
                node.namespace = self.network.namespace(number)
                node.environment |= {
                    "HOLDFAST_TLS_CA_FILE": str(self.authority.bundle),
                    "HOLDFAST_TLS_CERT_FILE": str(file),
                    "HOLDFAST_TLS_KEY_FILE": str(file.with_suffix(".key")),
                    "HOLDFAST_TLS_CONNECTION_AGE_MS": CONNECTION_AGE,
                }
        await super().start(init=init)

    def issue(self, number: int, *, for_any_id: bool = False) -> Path:
        """Replaces the certificate and the key of a node; returns the file of the certificate."""
        node = self.nodes[number]
        name = "holdfast-node" if for_any_id else f"holdfast-node-{node.id}"
        return self.authority.issue(
            f"node-{number}", name, (node.spec.public_host, node.spec.host), VALID_FOR
        )

    def issue_for_clients(self) -> None:
        """Replaces the certificate of the clients. The harness uses it, and the present CAs, from now on."""
        self.authority.issue("chaos", "chaos", (), VALID_FOR)
        ca, cert, key = self.client_files
        self.admin.secure(CredentialFiles(Tls(ca, cert, key)).current)
        for node in self.nodes.values():
            node.tls = ssl.create_default_context(cafile=self.authority.bundle)

    def presents(self, number: int, file: Path) -> bool:
        """Returns whether a node presents this certificate for both gRPC and HTTP. This call blocks."""
        ca, cert, key = self.client_files
        context = ssl.create_default_context(cafile=ca)
        context.load_cert_chain(cert, key)
        context.set_alpn_protocols(["h2", "http/1.1"])
        host = self.nodes[number].spec.host

        def presented(port: int) -> bytes | None:
            with (
                socket.create_connection((host, port), timeout=5) as plain,
                context.wrap_socket(plain, server_hostname=host) as secured,
            ):
                return secured.getpeercert(binary_form=True)

        try:
            return presented(PORT) == presented(HTTP_PORT) == ssl.PEM_cert_to_DER_cert(file.read_text())
        except OSError:
            return False

    def move(self, number: int) -> None:
        """Gives a stopped node a new IP address.

        If the cluster does not use host names, this also updates the node's certificate and all configuration
        files.
        """
        self.network.move(number)
        if self.network.has_names:
            return
        self.moved.add(number)
        self.specs = self._node_specs(len(self.nodes))
        old, new = self.nodes[number].spec, self.specs[number - 1]
        self.nodes[number].spec = new
        self.issue(number)
        for spec in self.specs:
            text = spec.config.read_text().replace(old.public_address, new.public_address)
            spec.config.write_text(text.replace(old.public_http_address, new.public_http_address))

    async def rejoin(self, number: int) -> None:
        """Starts a node as a new member, whose id is not known beforehand."""
        self.issue(number, for_any_id=True)
        await super().rejoin(number)

    async def close(self) -> None:
        """Ends all processes and removes the hosts."""
        try:
            await super().close()
        finally:
            self.network.close()
