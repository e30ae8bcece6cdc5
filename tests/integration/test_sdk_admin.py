"""`holdfast.admin` on three nodes with TLS and rights."""

from __future__ import annotations

import asyncio
import re
import subprocess
import sys

import holdfast
import holdfast.admin
import pytest
from holdfast.admin import AdminClient, BlockingAdminClient, Limits
from holdfast_chaos.cluster.layout import free_ports

from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import secured, variables
from tests.repo.sources import ROOT

pytestmark = pytest.mark.slow

FORKING = """
import os, holdfast, holdfast.admin
with holdfast.admin.connect_blocking(timeout_s=30) as parents:
    if not os.fork():
        try:
            parents.list_nodes()
        except holdfast.ClientUnusableError:
            parents.close()
            endpoints = [os.environ["DEAD"], os.environ["HOLDFAST_ENDPOINTS"]]
            with holdfast.admin.connect_blocking(endpoints, timeout_s=30) as own:
                own._inner._connection.endpoints.insert(0, endpoints[0])
                print(own.create_namespace("forked").name, flush=True)
        os._exit(0)
    os.wait()
    print(parents.get_namespace("forked").name)
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with secured(tmp_path_factory.mktemp("admin")) as started:
        started.run("plan pause --all")
        yield started


def arguments(cluster, **changes):
    given = {"endpoints": cluster.endpoints, "tls": cluster.tls, "api_token": cluster.token, "timeout_s": 30}
    return given | changes


@pytest.fixture(scope="module")
def admin(cluster):
    with holdfast.admin.connect_blocking(**arguments(cluster)) as connected:
        yield connected


@pytest.fixture
def dead():
    return f"127.0.0.1:{free_ports(1)[0]}"


def run_program(cluster, source, **more):
    environment = variables(cluster.tls._asdict()) | more
    environment |= {"HOLDFAST_ENDPOINTS": cluster.endpoints, "HOLDFAST_TOKEN": cluster.token}
    ended = subprocess.run(
        [sys.executable, "-c", source], env=environment, capture_output=True, text=True, check=False
    )
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


def test_the_first_example_of_the_guide_creates_its_namespace(cluster, admin):
    """It finds TLS and its token in the environment, and may run twice."""
    source = re.search(r"```python\n(.*?)```", (ROOT / "docs/clients/python.md").read_text(), re.DOTALL)[1]
    source = re.sub(r'"127\.0\.0\.1:7400[^"]*"', repr(cluster.endpoints), source)

    assert [run_program(cluster, source).split()[0] for _ in range(2)] == ["b'30'"] * 2
    assert admin.get_namespace("sensors") is not None


def test_a_namespace_does_not_inherit_rights(cluster, admin, caplog):
    """The next tenant of a name may be another. The administrator of one namespace can change it."""
    admin.create_namespace("tenant")
    token = cluster.user("former", "admin -n tenant")
    with holdfast.admin.connect_blocking(**arguments(cluster, api_token=token)) as former:
        (shard,) = former.list_shards()
        with pytest.raises(holdfast.PermissionDeniedError):
            former.create_namespace("other")
    admin.delete_namespace(shard.namespace)
    assert "former" not in caplog.text

    admin.create_namespace("tenant")

    assert "is removed: role former (admin)" in caplog.text
    with pytest.raises(holdfast.PermissionDeniedError), cluster.connect(token, namespace="tenant") as former:
        former.get("k")


def test_sizes_that_the_user_may_not_see_are_none(cluster, admin):
    """Zero would claim that the namespace is empty. The user's other limits are those of the command line."""
    admin.create_namespace("private")
    token = cluster.user("reader", "read -n private --prefix own/")

    with holdfast.admin.connect_blocking(**arguments(cluster, api_token=token)) as reader:
        assert [(each.name, each.keys) for each in reader.list_namespaces()] == [("private", None)]
        with pytest.raises(holdfast.PermissionDeniedError):
            reader.delete_namespace("private")
    eventually(lambda: admin.get_namespace("private").keys == 0, "its leader reports the size")


@pytest.mark.parametrize(
    ("call", "words"),
    [
        (lambda admin: admin.create_namespace(b"x"), "must be str, not bytes"),
        (lambda admin: admin.create_namespace("No Good"), "not a valid name"),
        (lambda admin: admin.create_namespace("x", cuts="m"), "cuts: must be a list of keys"),
        (lambda admin: admin.create_namespace("x", shards=4), "need hashed=True"),
        (lambda admin: admin.create_namespace("x", hashed=True, cuts=["m"]), "pass shards="),
        (lambda admin: admin.create_namespace("x", replicas=0), "replicas: must be 1 to"),
        (lambda admin: admin.create_namespace("x", limits={"keys": 1}), r"write Limits\("),
        (lambda admin: admin.create_namespace("x", limits=Limits(bytes="1GiB")), "limits.bytes: must be"),
        (lambda admin: admin.create_namespace("x", exist_ok="yes"), "True or False"),
        (lambda admin: admin.create_namespace("x", eviction="newest"), "lru"),
        (lambda admin: admin.create_namespace("x", limits=Limits(keys=0)), "limits.keys: must be 1 to"),
        (lambda admin: admin.create_namespace("x", unit_separator=""), "must be one byte"),
        (lambda admin: admin.wait_for_plan(1, timeout_s=0), "must be more than 0"),
        (lambda admin: admin.change_namespace("default"), "nothing to change"),
        (lambda admin: admin.split_shard(admin.list_shards()[0]), "write shard.group"),
        (lambda admin: admin.move_shard(2, 3), "a list of node ids"),
        (lambda admin: admin.move_shard(2, []), "at least one node"),
        (lambda admin: admin.get_plan(-1), "plan: must be 1 to"),
        (lambda admin: admin.wait_for_plan(1, timeout_s="1m"), "must be a number"),
    ],
)
def test_a_wrong_argument_is_named(admin, call, words):
    """Nothing is created."""
    with pytest.raises(holdfast.InvalidError, match=words):
        call(admin)
    assert admin.get_namespace("x") is None


def test_connecting_fails_as_for_any_client(cluster, dead):
    """No answer, a failed handshake and a wrong token each have their class."""
    with pytest.raises(holdfast.DeadlineError, match=f"{dead} refuses connections"):
        holdfast.admin.connect_blocking(**arguments(cluster, endpoints=dead, timeout_s=0.5))
    with pytest.raises(holdfast.TlsError):
        holdfast.admin.connect_blocking(**arguments(cluster, tls=True))
    with pytest.raises(holdfast.UnauthenticatedError):
        holdfast.admin.connect_blocking(**arguments(cluster, api_token=cluster.token[:-4] + "aaaa"))
    with pytest.raises(holdfast.InvalidTypeError, match=r"async with holdfast\.admin\.connect"):
        holdfast.admin.connect(cluster.endpoints).__enter__()


def test_a_closed_client_refuses_calls(cluster):
    """Closing twice is no error. A call under way ends with an error of the SDK."""

    async def work():
        admin = await holdfast.admin.connect(**arguments(cluster))
        listing = asyncio.create_task(admin.list_plans())
        await asyncio.sleep(0)
        await admin.aclose()
        await admin.aclose()
        (outcome,) = await asyncio.gather(listing, return_exceptions=True)
        assert isinstance(outcome, list | holdfast.RefusedError)
        await admin.list_nodes()

    with pytest.raises(holdfast.ClientUnusableError, match="closed"):
        asyncio.run(work())
    with holdfast.admin.connect_blocking(**arguments(cluster)) as blocking:
        blocking.close()
    with pytest.raises(holdfast.ClientUnusableError, match="closed"):
        blocking.list_nodes()


def test_a_forked_child_needs_a_client_of_its_own(cluster, dead):
    """Its change also passes by an endpoint that is down."""
    assert run_program(cluster, FORKING, DEAD=dead).split() == ["forked", "forked"]


def test_the_blocking_client_has_every_method():
    """Only closing has another name."""

    def names(kind):
        return {name for name in vars(kind) if not name.startswith("_")}

    assert names(AdminClient) ^ names(BlockingAdminClient) == {"aclose", "close"}
