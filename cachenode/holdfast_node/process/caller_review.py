"""Keeps authentication, including that of open connections, in step with members and revoked keys.

A node authenticates its calls with a secret that its process generates. Its hello carries the hash of that
secret, which is called its proof.

Invariant: a proof is valid only while it is this node's own, or in the latest hello of a member.
"""

from __future__ import annotations

from holdfast_raft.transport.tcp import TcpTransport

from holdfast_node.access.authorizer import Authorizer
from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.network.server import Server
from holdfast_node.node.addresses import AddressBook


class CallerReview:
    """Tracks which callers are nodes, and rechecks open connections when trust is withdrawn."""

    def __init__(
        self,
        own_proof: bytes,
        *,
        addresses: AddressBook,
        authorizer: Authorizer,
        tls: NodeCertificates | None,
        transport: TcpTransport,
        server: Server,
    ) -> None:
        self._own_proof = own_proof
        self._addresses = addresses
        self._authorizer = authorizer
        self._tls = tls
        self._transport = transport
        self._server = server
        self._proofs: set[bytes] = set()

    def is_node_proof(self, proof: bytes) -> bool:
        return proof in self._proofs

    def review(self) -> None:
        members = {node.id: node.address for node in self._addresses.nodes()}
        has_trust_changed = self._update_certificates(members)
        ended_proofs = self._update_proofs(members)
        if has_trust_changed or ended_proofs:
            self._server.review(ended_proofs)

    def _update_certificates(self, members: dict[int, str]) -> bool:
        """Rechecks peer certificates if the members or revoked keys changed, and returns whether they did.

        Without TLS, it does nothing and returns False.
        """
        tls = self._tls
        revoked = self._authorizer.revoked
        if tls is None or (tls.members == members and tls.revoked.keys == revoked.keys):
            return False
        tls.members = members
        tls.revoked = revoked
        self._transport.check_certificates()
        return True

    def _update_proofs(self, members: dict[int, str]) -> set[bytes]:
        """Reloads the hashes of the members' secrets, and returns those that are no longer valid."""
        current = {self._own_proof}
        for member in members:
            if (hello := self._transport.last_hello(member)) is not None:
                current.add(hello.call_proof)
        ended = self._proofs - current
        self._proofs = current
        return ended
