"""What a deleted namespace or a removed node leaves to the next one of its name."""

from __future__ import annotations

import asyncio
import time
from types import SimpleNamespace

import pytest
from holdfast._shared.network.revoked import keys_of
from holdfast._shared.network.x509 import fields_of
from holdfast.v1 import access_pb2 as pb
from holdfast_cli.certs import authority
from holdfast_node.access import table as t
from holdfast_node.placement.cluster import Node
from holdfast_node.rpc.placement import name_reuse
from holdfast_node.rpc.placement.node_view import NodeView

from tests.certificates import Certificates

RIGHTS = [pb.Right(permission=t.READ, namespace=name) for name in ("shop", "other")]


class Leader:
    """The placement leader and its writer of the access table."""

    def __init__(self):
        rows = {
            t.ROLE + "agency": pb.Role(name="agency", rights=RIGHTS).SerializeToString(),
            t.NAMESPACE + "shop": pb.NamespaceAccess(name="shop", keep_authors=True).SerializeToString(),
        }
        namespaces = {"shop": SimpleNamespace(home=7)}
        self.state = SimpleNamespace(access=t.AccessTable(1, rows), namespaces=namespaces)
        self.now_ms = int(1000 * time.time())
        self.lock, self.sync = asyncio.Lock(), self

    async def commit(self, _, rows):
        self.state.access = self.state.access.changed(rows)

    async def spread(self, *_):
        pass

    def run(self, function, *arguments, **more):
        return asyncio.run(function(self, self, *arguments, **more))

    def delete_shop(self):
        self.run(name_reuse.before_deletion, "shop")
        del self.state.namespaces["shop"]

    def left(self):
        table = self.state.access
        return [right.namespace for right in table.get(t.ROLE, "agency").rights], sorted(table.rows)


KEPT, REMOVED = (["shop", "other"], ["namespace/shop", "role/agency"]), (["other"], ["role/agency"])


def test_a_new_namespace_inherits_nothing_and_says_so():
    leader = Leader()
    assert (leader.run(name_reuse.before_creation, "shop", dry_run=False), leader.left()) == ("", KEPT)
    leader.delete_shop()
    before = leader.left()

    preview = leader.run(name_reuse.before_creation, "shop", dry_run=True)
    assert leader.left() == before
    note = leader.run(name_reuse.before_creation, "shop", dry_run=False)

    assert (note, leader.left()) == (preview, REMOVED)
    assert "role agency (read); the settings of `holdfast auth namespace " in note


@pytest.mark.parametrize(("home", "left"), [(7, KEPT), (8, REMOVED)])
def test_only_the_backup_of_the_deleted_namespace_gets_its_permissions(home, left):
    leader = Leader()
    leader.delete_shop()

    note = leader.run(name_reuse.before_restore, SimpleNamespace(name="shop", home=home))

    assert (leader.left(), bool(note)) == (left, left is REMOVED)


@pytest.fixture(scope="module")
def keys(tmp_path_factory):
    """The keys of node certificates. The name has the hosts, and the age in days."""
    certificates = Certificates(tmp_path_factory.mktemp("certs"))
    made = {"": ()}
    for name in ("a3", "a2", "a1", "b2", "ab0"):
        hosts = tuple(name[:-1])
        certificates.client(name, -int(name[-1]), hosts)
        encoded = authority.encoded(certificates.authority.folder / f"{name}.crt")
        made[name] = keys_of([fields_of(encoded)], hosts)
    return made


@pytest.mark.parametrize(
    ("own", "others", "revoked"),
    [
        pytest.param("a2", "b:b2", "a3 a2 a1 ab0", id="alone on its host"),
        pytest.param("", "b:b2", "a3 a2 a1 ab0", id="its key is unknown"),
        pytest.param("", "b:b2 a:a1", "a3 a2", id="replaced, with a new certificate"),
        pytest.param("a1", "b:b2 a:a3", "a1", id="its neighbour has an older one"),
        pytest.param("a3", "b:b2 a:a3", "", id="shared on the host"),
        pytest.param("ab0", "b:ab0", "a3 a2 a1", id="shared by the cluster"),
        pytest.param("a2", "b:b2 a:", "", id="a neighbour that is down may share it"),
        pytest.param("", "b:", "", id="without TLS"),
    ],
)
def test_a_removal_revokes_the_certificates_that_no_member_uses(keys, own, others, revoked):
    """The removed node is on host a. The others are HOST:CERTIFICATE."""
    leader = Leader()
    nodes = [("a", own), *(each.split(":") for each in others.split())]
    views = [
        NodeView(number, f"{host}:1", "", "", True, 0, "", 0, keys=keys[name])
        for number, (host, name) in enumerate(nodes, 1)
    ]

    leader.run(name_reuse.after_removal, Node(1, "a:1"), views)

    assert [name for name in keys if leader.state.access.revoked().find(keys[name])] == revoked.split()
