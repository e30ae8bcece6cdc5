"""Which callers count as nodes, and when open connections are checked again."""

from __future__ import annotations

from types import SimpleNamespace

from holdfast_node.process.caller_review import CallerReview


class Node:
    """Node 1 of three, after its first review. Node 2 has sent a hello, node 3 has not."""

    def __init__(self, *, has_tls: bool = False) -> None:
        self.members = [1, 2, 3]
        self.hellos = {2: SimpleNamespace(node=2, call_proof=b"two")}
        self.authorizer = SimpleNamespace(revoked=SimpleNamespace(keys=set()))
        self.tls = SimpleNamespace(members={}, revoked=self.authorizer.revoked) if has_tls else None
        self.peer_checks = 0
        self.reviews: list[set[bytes]] = []  # of the clients' connections: the proofs that have ended
        self.callers = CallerReview(
            b"own",
            addresses=self,
            authorizer=self.authorizer,
            tls=self.tls,
            transport=SimpleNamespace(last_hello=self.hellos.get, check_certificates=self._check_peers),
            server=SimpleNamespace(review=self.reviews.append),
        )
        self.callers.review()
        self.peer_checks = 0
        self.reviews.clear()

    def nodes(self) -> list[SimpleNamespace]:
        return [SimpleNamespace(id=node, address=f"node:{node}") for node in self.members]

    def _check_peers(self) -> None:
        self.peer_checks += 1


def test_only_the_own_proof_and_those_of_members_count():
    node = Node()
    node.hellos[4] = SimpleNamespace(node=4, call_proof=b"four")
    node.callers.review()

    assert node.callers.is_node_proof(b"own")
    assert node.callers.is_node_proof(b"two")
    assert not node.callers.is_node_proof(b"four")


def test_the_proof_of_a_removed_node_ends_on_open_connections():
    node = Node()
    node.members.remove(2)
    node.callers.review()

    assert node.reviews == [{b"two"}]
    assert not node.callers.is_node_proof(b"two")


def test_a_restart_ends_the_proof_of_the_earlier_process():
    node = Node()
    node.hellos[2] = SimpleNamespace(node=2, call_proof=b"two again")
    node.callers.review()

    assert node.reviews == [{b"two"}]
    assert node.callers.is_node_proof(b"two again")


def test_a_revoked_key_reaches_the_connections_of_peers_and_clients_once():
    node = Node(has_tls=True)
    node.authorizer.revoked = SimpleNamespace(keys={"stolen"})
    node.callers.review()
    node.callers.review()

    assert node.tls.revoked.keys == {"stolen"}
    assert node.peer_checks == 1
    assert node.reviews == [set()]


def test_the_certificate_of_a_removed_node_ends_although_it_has_sent_no_hello():
    node = Node(has_tls=True)
    node.members.remove(3)
    node.callers.review()

    assert node.tls.members == {1: "node:1", 2: "node:2"}
    assert node.peer_checks == 1
    assert node.reviews == [set()]
