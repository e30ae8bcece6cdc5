"""Whose a certificate is, after a real handshake with the context of the port for clients."""

from __future__ import annotations

from functools import partial

import pytest
from cryptography.x509 import DNSName, RFC822Name, UniformResourceIdentifier
from holdfast._shared.network.credentials import CredentialFiles
from holdfast._shared.network.revoked import Revoked
from holdfast.v1.access_pb2 import Revocation
from holdfast_node.access import identity
from holdfast_node.access.authorizer import ANONYMOUS, JOINING, NODE
from holdfast_node.network.certificates import NodeCertificates, try_openssl
from holdfast_raft.transport.handshake_codec import Hello

from tests.certificates import CLIENT, HERE, SERVER, issue
from tests.hashed_keys import hashed
from tests.one_node import config_of
from tests.wall_clock import system_ahead

BOTH = (SERVER, CLIENT)
NAMES = "cache-{node}.test,any.test"
HELLO = Hello("test", 1, 1, "", "", 0, "", address="127.0.0.1:1")


class Company:
    """A root, and a node that trusts it. has_client_ca: clients have a CA below that root."""

    def __init__(self, folder, *, has_client_ca=False):
        self.root = issue(folder, "root")
        self.issue = partial(issue, folder, by=self.root)
        self.clients = self.issue("clients", seconds=5e6)
        table = self.issue("cache-1.test", usages=BOTH, hosts=[HERE]).table(self.root)
        table |= {"node_names": NAMES, "client_ca_file": self.clients.file if has_client_ca else ""}
        self.node = NodeCertificates(config_of(folder, tls=table))
        self.node.members = {1: "127.0.0.1:1", 12: "Far.Example.:1"}

    def shown(self, issued, context=None):
        client = CredentialFiles(issued.tls(self.root)).current.client_context
        return self.node.read(try_openssl(client, context or self.node.serving_context(), "127.0.0.1"))

    def holder(self, *names, **fields):
        return self.node.holder(self.shown(self.issue(*names, **fields)))


@pytest.fixture(scope="module")
def company(tmp_path_factory):
    return Company(tmp_path_factory.mktemp("company"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("names", "usages", "hosts", "name", "is_blocked"),
    [
        (["cache-1.test"], BOTH, [HERE], NODE, False),
        ([], BOTH, [DNSName("Cache-12.test"), DNSName("*.example")], NODE, False),
        (["any.test"], BOTH, [DNSName("far.example")], NODE, False),
        (["agent"], [CLIENT], [HERE, DNSName("cache-1.test")], "agent", False),
        (["cache-1.test", "agent"], BOTH, [HERE], "agent", False),
        (["cache-01.test"], BOTH, [HERE], "cache-01.test", False),
        (["cache-12.test"], BOTH, [HERE], JOINING, False),
        (["cache-1.test"], BOTH, [DNSName("127.0.0.1")], JOINING, False),
        (["any.test"], BOTH, [DNSName("new.example")], JOINING, False),
        (["cache-2.test"], BOTH, [HERE], JOINING, True),
        (["Users", "ann@example.com"], [CLIENT], [], "ann@example.com", False),
    ],
)
def test_a_node_needs_usages_name_and_host_of_a_member(company, names, usages, hosts, name, is_blocked):
    """Of several common names the last one counts."""
    holder = company.holder(*names, usages=usages, hosts=hosts)

    assert (holder.name, holder.is_blocked) == (name, is_blocked)


@pytest.mark.parametrize("names", [["Billing Service"], ["Zoë"], [NODE], ["admin", "admin\0"], []])
def test_a_subject_that_names_no_user_is_told_so(company, names):
    """It may still use a token."""
    hosts = [UniformResourceIdentifier("spiffe://example/admin"), RFC822Name("admin@example.com")]
    holder = company.holder(*names, usages=[CLIENT], hosts=hosts)

    assert (holder.name, holder.is_blocked) == (ANONYMOUS, False)
    assert (f"common name {hashed(names[-1])}" if names else "no common name") in holder.error_message


def test_the_port_for_nodes_needs_both_usages_too(company):
    """TLS checks only the one for clients there."""
    issued = company.issue("cache-1.test", usages=[CLIENT], hosts=[HERE])

    assert "serverAuth" in company.node.objection(
        company.shown(issued, company.node.accepting_context()), HELLO
    )


def test_each_ca_issues_only_its_own_kind(tmp_path):
    """Also if that of the clients is below that of the nodes. Its end is the one to warn of."""
    company = Company(tmp_path, has_client_ca=True)
    node = company.node
    forged = company.issue("cache-1.test", by=company.clients, usages=BOTH, hosts=[HERE])

    assert node.holder(company.shown(forged)).name == "cache-1.test"
    assert "cannot issue nodes" in node.objection(company.shown(forged, node.accepting_context()), HELLO)
    assert company.holder("admin", usages=[CLIENT]).is_blocked
    assert node.valid_until == company.clients.certificate.not_valid_after_utc.timestamp()


def test_a_certificate_ends_with_its_key_and_with_its_ca(company, monkeypatch):
    """By revocation and by expiry."""
    first = company.issue("app", by=company.clients, usages=[CLIENT])
    again = company.shown(company.issue("other", key=first.key, usages=[CLIENT]))
    shown = company.shown(first)

    for certificate, key in ((again, shown.keys[0]), (shown, shown.keys[1])):
        assert identity.identify(certificate, {}, Revoked([Revocation(key=key)])).is_blocked
    monkeypatch.setattr(identity, "system", system_ahead(6e6))
    assert [company.node.holder(each).is_blocked for each in (shown, again)] == [True, False]


@pytest.mark.parametrize(
    ("name", "uris", "user", "device"),
    [
        ("a4:cf:12:00:00:01", [], ANONYMOUS, "a4:cf:12:00:00:01"),
        ("admin", ["holdfast:device:lamps:a4:cf%20%C3%A9"], "lamps", "a4:cf é"),
        ("admin", ["holdfast:device::lamp-1"], ANONYMOUS, "lamp-1"),
        ("admin", ["holdfast:device:(node):lamp-1"], ANONYMOUS, ""),
        ("admin", ["holdfast:device:lamp-1"], ANONYMOUS, ""),
        ("admin", ["holdfast:device:lamps:%FF"], ANONYMOUS, ""),
        ("admin", ["holdfast:device:lamps:a", "holdfast:device:lamps:b"], ANONYMOUS, ""),
    ],
)
def test_a_device_is_named_by_a_uri_or_by_a_subject_that_is_no_users(company, name, uris, user, device):
    """With such a URI the common name does not count, also if the URI is wrong."""
    holder = company.holder(name, usages=[CLIENT], hosts=[*map(UniformResourceIdentifier, uris)])

    assert (holder.name, holder.device) == (user, device)
    assert device or "needs one URI" in holder.error_message
