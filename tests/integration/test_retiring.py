"""`holdfast device retire`, on nodes with TLS and access control."""

from __future__ import annotations

import asyncio
import shlex

import holdfast
import pytest
from click.testing import CliRunner
from holdfast._admin.clients import admin_of
from holdfast._admin.jobs import Jobs
from holdfast._shared.device_names import revocation_key
from holdfast._shared.jobs import tables
from holdfast._shared.jobs.records import Job
from holdfast.v1.mirrors_pb2 import MirrorsSetSuccessorRequest
from holdfast.v1.tables_pb2 import TablesClaimRequest
from holdfast_cli.app import root
from holdfast_cli.devices import retiring

from tests.certificates import variables
from tests.integration.secured_cluster import secured

pytestmark = pytest.mark.slow


def ask(cluster, call):
    async def work():
        async with holdfast.connect(cluster.endpoints, tls=cluster.tls, timeout_s=30) as client:
            return await call(client)

    return asyncio.run(work())


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """The namespace `things` has a bridge with named shadows, which no worker runs."""
    with secured(tmp_path_factory.mktemp("retiring"), nodes=1) as started:
        for name in ("fleet", "things"):
            started.run(f"namespace create {name} --hashed --noevict")
        started.user("lamps", "device -n fleet")
        bridge = Job(namespace="things", name="mqtt", kind="mqtt", settings={"allow": ["named"]})
        ask(started, lambda client: Jobs(client).create(bridge, destination="default"))
        yield started


@pytest.fixture(autouse=True)
def _no_pause(monkeypatch):
    monkeypatch.setattr(retiring, "BRIDGE_S", 0)


def said(cluster, line, status=0, stdin=None):
    given = {"HOLDFAST_ENDPOINTS": cluster.endpoints, **variables(cluster.tls._asdict())}
    done = CliRunner().invoke(root, shlex.split(line), env=given, input=stdin, catch_exceptions=False)
    assert done.exit_code == status, done.output
    return done.output


def create(cluster, *names, namespace="fleet"):
    for name in names:
        cluster.run(f"device set {name} a=1 -n {namespace}")


def state(cluster, name, namespace="fleet"):
    """Returns whether the device is revoked, and whether it has a document."""
    is_revoked = revocation_key(name) in {row["key"] for row in cluster.run("certs revoked")}
    with cluster.connect(cluster.token, namespace=namespace) as client:
        return is_revoked, client.devices.get(name) is not None


def test_a_retired_device_cannot_return_until_it_is_let_in_again(cluster):
    token = cluster.run("token create lamps --device old")["secret"]
    with cluster.connect(token, namespace="fleet") as device:
        device.devices.sync("old", reported={"a": 1})

        assert "revoked 1 device and deleted 1 document in fleet" in said(
            cluster, "device retire old -n fleet"
        )

        with pytest.raises(holdfast.HoldfastError, match="revoked"):
            device.devices.sync("old", reported={"a": 1})
    assert state(cluster, "old") == (True, False)
    assert "earlier tokens and certificates work again" in said(cluster, "certs unrevoke --device old")
    with cluster.connect(token, namespace="fleet") as device:
        device.devices.sync("old", reported={"a": 1})


def test_a_dry_run_of_a_list_changes_nothing(cluster):
    create(cluster, "dry-1", "dry-2")

    output = said(cluster, "device retire --devices - --dry-run -n fleet", stdin="dry-1\ndry-2\n")

    assert "would revoke 2 devices and delete 2 documents" in output
    assert state(cluster, "dry-1") == (False, True)


def test_a_name_without_a_document_stops_all_unless_it_is_meant(cluster):
    create(cluster, "known")

    assert "no device 'unborn'" in said(cluster, "device retire known unborn -n fleet", 1)
    assert state(cluster, "known") == (False, True)

    done = cluster.run("device retire known unborn --missing-ok -n fleet")
    assert [(each["revoked"], each["deleted"]) for each in done["devices"]] == [(True, True), (True, False)]


def test_a_repeat_finishes_the_work(cluster):
    create(cluster, "half")
    cluster.run("certs revoke --device half")

    runs = [cluster.run("device retire half -n fleet")["devices"][0] for _ in range(2)]

    assert [(each["revoked"], each["deleted"]) for each in runs] == [(False, True), (False, False)]


@pytest.mark.parametrize(("namespace", "is_shadow"), [("things", True), ("fleet", False)])
def test_names_below_a_device_are_deleted_only_if_they_are_its_shadows(cluster, namespace, is_shadow):
    thing = f"gate-{namespace}"
    create(cluster, thing, f"{thing}/radio", f"{thing}2/radio", namespace=namespace)

    (done,) = cluster.run(f"device retire {thing} -n {namespace}")["devices"]

    assert done["shadows" if is_shadow else "kept"] == [f"{thing}/radio"]
    assert state(cluster, f"{thing}/radio", namespace) == (False, not is_shadow)
    assert state(cluster, f"{thing}2/radio", namespace) == (False, True)


def test_a_named_shadow_is_not_retired_without_its_thing(cluster):
    create(cluster, "hub/radio", namespace="things")

    assert "until 'hub' is revoked" in said(cluster, "device retire hub/radio -n things", 1)


def test_a_device_of_a_followed_table_is_retired_only_after_its_row_is_deleted(cluster):
    cluster.run("namespace create rows --hashed --noevict")
    cluster.run("device set with-row a=1 --row-version 1 -n rows")
    cluster.run("device set without-row {} --row-version 1 -n rows")
    job = Job(namespace="rows", name="lamps", kind=tables.KIND, settings={"table": "lamps", "devices": True})
    ask(cluster, lambda client: Jobs(client).create(job, destination="default"))
    claim = TablesClaimRequest(namespace="rows", name="lamps", job_id=job.id)
    ask(cluster, lambda client: admin_of(client).tables_claim(claim))

    assert "a row for 'with-row':" in said(cluster, "device retire with-row without-row -n rows", 1)
    assert state(cluster, "with-row", "rows") == (False, True)
    cluster.run("device retire without-row -n rows")
    assert state(cluster, "without-row", "rows") == (True, False)


def test_a_namespace_that_its_mirror_has_replaced_revokes_nothing(cluster):
    cluster.run("namespace create former --hashed --noevict")
    create(cluster, "moved", namespace="former")
    successor = MirrorsSetSuccessorRequest(namespace="former", peer="west")
    ask(cluster, lambda client: admin_of(client).mirrors_set_successor(successor))

    assert "in the primary cluster, west" in said(cluster, "device retire moved -n former", 1)
    assert state(cluster, "moved") == (False, False)


def test_a_user_who_may_not_revoke_deletes_nothing(cluster, monkeypatch):
    create(cluster, "safe")
    monkeypatch.setenv("HOLDFAST_TOKEN", cluster.user("operator", "admin -n fleet"))

    assert "needs the role admin" in said(cluster, "device retire safe -n fleet", 3)
    monkeypatch.delenv("HOLDFAST_TOKEN")
    assert state(cluster, "safe") == (False, True)


def test_without_access_control_only_a_bridge_can_keep_a_device_away(cluster):
    create(cluster, "open")
    create(cluster, "open", namespace="things")
    cluster.run("auth disable")
    try:
        assert "no MQTT bridge" in said(cluster, "device retire open --bridges-only -n fleet", 1)
        assert "add --bridges-only" in said(cluster, "device retire open -n things", 1)
        assert state(cluster, "open", "things") == (False, True)
        assert "only MQTT bridges refuse" in said(cluster, "device retire open --bridges-only -n things")
        assert state(cluster, "open", "things") == (True, False)
    finally:
        cluster.run("auth enable")


def test_nothing_is_deleted_while_a_node_lacks_the_revocation(tmp_path):
    with secured(tmp_path, nodes=3) as cluster:
        cluster.run("namespace create fleet --hashed --noevict")
        create(cluster, "lamp")
        cluster.nodes[3].kill()
        assert state(cluster, "lamp") == (False, True)

        assert "not received the revocation: 3" in said(
            cluster, "device retire lamp --timeout 5s -n fleet", 1
        )
        assert state(cluster, "lamp") == (True, True)
