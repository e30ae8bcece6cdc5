"""`holdfast mirror` between two clusters of one node, each with its own CA, rights and worker.

The tests of the namespace `shop` build on each other.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import count, product
from pathlib import Path

import grpc
import holdfast
import pytest
from click.testing import CliRunner
from holdfast._admin.methods import Admin
from holdfast.errors import HoldfastError, Reason
from holdfast.groups import Group
from holdfast.v1.devices_pb2 import DevicesGetRequest
from holdfast.v1.devices_pb2_grpc import DevicesStub
from holdfast_cli.app import root
from holdfast_worker.mirror.side import Role, Side

from tests.certificates import variables
from tests.integration.command_line import Holdfast, end
from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import command, secured
from tests.waiting import waiting_until

pytestmark = pytest.mark.slow

EMPTY = ("lost", "leased", "empty", "halfway", "second", "lamps", "grouped")
REFUSED = 3


class Region:
    """A cluster whose user `mirror` administers only the namespaces that are mirrored."""

    def __init__(self, name, cluster, home):
        self.name, self.cluster, self.home, self.worker = name, cluster, home, None
        self.environment = {"HOLDFAST_CONFIG": str(home / "contexts.toml")}
        for each in EMPTY:
            cluster.run(f"namespace create {each}")
        self.token = cluster.user("mirror", *(f"admin -n {each}" for each in EMPTY))
        (home / f"{name}.token").write_text(cluster.token)
        tls, token = cluster.tls, home / f"{name}.token"
        files = f"--tls-ca {tls.ca} --tls-cert {tls.cert} --tls-key {tls.key} --token-file {token}"
        self.context = f"context add {name} --endpoints {cluster.endpoints} {files}"

    def __call__(self, line, status=0):
        return command(self.cluster, line, status, self.environment)

    def refuses(self, line):
        return self(line, REFUSED)["error"]

    def client(self, namespace):
        return self.cluster.connect(self.cluster.token, namespace=namespace)

    def content(self, namespace, level=None):
        with self.client(namespace) as client:
            return {item.key: item.value for item in client.scan(level=level)}

    def status(self, namespace):
        """Whatever the exit code is."""
        words = ["--context", self.name, "mirror", "status", namespace, "-o", "json"]
        done = CliRunner().invoke(root, words, env=self.environment, catch_exceptions=False)
        [row] = json.loads(done.stdout)
        assert done.exit_code == (not row["healthy"])
        return row

    def start_worker(self, other):
        if self.worker is not None:
            return
        tls, file = other.cluster.tls, self.home / f"worker-{self.name}.toml"
        settings = {"endpoints": other.cluster.endpoints, "token": other.token}
        settings |= {"tls_ca": tls.ca, "tls_cert": tls.cert, "tls_key": tls.key}
        file.write_text(
            f'[destinations.{other.name}]\nnamespaces = ["*"]\n'
            + "".join(f'{k} = "{v}"\n' for k, v in settings.items())
        )
        program = Holdfast(self.cluster.endpoints)
        program.environment |= variables(self.cluster.tls._asdict()) | {"HOLDFAST_TOKEN": self.token}
        self.worker = program.begin("worker", "--config", str(file), "--http", "127.0.0.1:0")

    def stop_worker(self):
        if self.worker is not None:
            end(self.worker, signal.SIGTERM)
            self.worker = None

    def is_read_only(self, namespace):
        with self.client(namespace) as client:
            try:
                client.delete("probe")
            except HoldfastError as error:
                assert error.reason is Reason.READ_ONLY, error  # noqa: PT017 - it may also succeed
                return True
        return False


@pytest.fixture(scope="module")
def regions(tmp_path_factory):
    home = tmp_path_factory.mktemp("regions")
    with ExitStack() as stack:
        eu, us = (Region(name, stack.enter_context(secured(home / name, 1)), home) for name in ("eu", "us"))
        for here in (eu, us):
            here(here.context)
            stack.callback(here.stop_worker)
        yield eu, us


@contextmanager
def frozen(process):
    process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.send_signal(signal.SIGCONT)


def become_equal(eu, us, namespace):
    eventually(lambda: eu.content(namespace) == us.content(namespace), f"both have the same {namespace}")


def test_a_mirror_gets_keys_devices_and_settings_and_then_each_change(regions):
    """Also deletions, expiries, the time left and the largest value, in two namespaces at once."""
    eu, us = regions
    eu("namespace create shop --hashed --shards 3 --noevict")
    eu("namespace create fleet --noevict")
    with eu.client("shop") as shop, eu.client("fleet") as fleet:
        shop.put_many({f"k{n}": str(n) for n in range(2500)} | {"large": "x" * (1 << 20)})
        fleet.devices.set_schema({"type": "object"})
        fleet.devices.update("d1", desired={"mode": "eco"})
        us("mirror create shop fleet --from eu --no-wait")
        for region, namespace in product(regions, ("shop", "fleet")):
            region(f"role grant mirror admin -n {namespace}")
        us.start_worker(eu)
        assert [row["job"] for row in us("mirror create shop fleet --from eu")] == [
            "shop/mirror",
            "fleet/mirror",
        ]
        assert us.content("shop") == eu.content("shop")

        shop.delete("k1")
        shop.put("k2", "short", ttl_ms=50)
        shop.touch("k3", ttl_ms=3_600_000)
        fleet.devices.update("d1", desired={"mode": "off"})
        eventually(lambda: not shop.get("k2"), "the key expires")
    eu("namespace set shop --budget 100MiB --max-keys 100000 --leases")
    become_equal(eu, us, "shop")
    become_equal(eu, us, "fleet")
    with us.client("shop") as shop, us.client("fleet") as fleet:
        eventually(lambda: 0 < shop.get("k3").ttl_ms <= 3_600_000, "the time left arrives")
        assert fleet.devices.get("d1").desired == {"mode": "off"}
        assert fleet.devices.get_schema() == {"type": "object"}
    eventually(lambda: us("namespace show shop")["budget_bytes"] == 100 << 20, "the settings arrive")
    assert "change them at its primary" in us.refuses("namespace set shop --budget 1GiB")
    us("namespace set shop --replicas 1 --dry-run")
    eventually(lambda: us.status("shop")["warning"] is None, "the job reports its copy of the revocations")
    assert us("namespace show shop")["leases"]
    assert us("namespace show shop")["max_keys"] == 100_000
    assert us.is_read_only("shop")

    now_ms = time.time() * 1000
    eventually(lambda: us.status("shop")["complete_until_ms"] > now_ms, "an idle mirror's time advances")
    assert [row["state"] for row in us("mirror status --max-lag 1m")] == ["following"] * 2


def test_create_refuses_keys_itself_a_circle_and_the_wrong_direction(regions):
    """It changes nothing then, also not for the other namespaces of the command."""
    eu, us = regions
    for region in regions:
        region("namespace create full")
        region(f"put k {region.name} -n full")
    eu("namespace create fine")
    assert "has 1 key" in us.refuses("mirror create fine full --from eu")
    assert "fine" not in [each["name"] for each in us("namespace list")]
    assert "cannot mirror itself" in us.refuses("mirror create full --from us")
    assert "a chain or a cycle" in eu.refuses("mirror create shop --from us --overwrite")
    assert "has no namespace absent" in us.refuses("mirror create absent --from eu")
    assert "not a promoted mirror" in us.refuses("mirror reverse full --from eu")
    assert "is not a mirror" in eu.refuses("mirror promote shop")
    assert not us.is_read_only("full")
    assert us.content("full") == {b"k": b"us"}


def test_a_living_source_is_only_handed_over_and_loses_no_write(regions):
    """The handover needs no worker, and is safe to repeat."""
    eu, us = regions
    assert "is alive" in us.refuses("mirror promote shop")
    with eu.client("fleet") as client:
        client.rollouts.start("tried", {"a": 1}, all_devices=True)
    assert "rollout tried has not ended" in us.refuses("mirror promote fleet --planned")
    eu("job delete fleet/tried --confirm tried")

    def write():  # noqa: RET503 - the loop has no end
        with eu.client("shop") as client:
            for n in count():
                try:
                    client.put(f"w{n}", "v")
                except HoldfastError as error:
                    return n, error.reason

    with ThreadPoolExecutor(1) as pool, frozen(us.worker):
        eu("rollout start lamps tz=UTC --standing --prefix lamp- -n shop")
        writing = pool.submit(write)
        eventually(lambda: b"w0" in eu.content("shop"), "the writer has begun")
        [row] = us("mirror promote shop --planned")
        acknowledged, reason = writing.result()
    assert (row["lossless"], row["source_fenced"], len(row["ranges"]), reason) == (
        True,
        True,
        3,
        Reason.READ_ONLY,
    )
    assert {f"w{n}".encode() for n in range(acknowledged)} <= us.content("shop").keys()
    assert us("mirror promote shop --planned")[0]["lossless"]
    assert not us.is_read_only("shop")
    with us.client("shop") as client:
        client.devices.update("lamp-1", desired={"level": 1})
        assert client.devices.get("lamp-1").desired == {"level": 1, "tz": "UTC"}


def test_groups_follow_and_survive_a_failover_and_the_way_back(regions, tmp_path):
    """The mirror has missed the last group. A change that was being tried has no rollout there."""
    eu, us = regions
    lamps, late = Group("lamps", {"tz": "UTC"}, prefix="lamp-"), Group("late", {"rpm": 9}, prefix="fan-")
    for region in regions:
        region("namespace set grouped --noevict")
    us.start_worker(eu)
    us("mirror create grouped --from eu")
    with eu.client("grouped") as source, us.client("grouped") as mirror:
        source.groups.apply([lamps])
        source.devices.update("lamp-1", desired={"level": 1})
        source.rollouts.start("tried", {"tz": "CET"}, prefix="lamp-", standing=True, canary=1)
        eventually(lambda: mirror.groups.list() == source.groups.list(), "the group and its change arrive")
        with pytest.raises(HoldfastError, match="READ_ONLY"):
            mirror.groups.apply([late])
        become_equal(eu, us, "grouped")
        us.stop_worker()
        source.groups.apply([late])
        with frozen(eu.cluster.nodes[1].process):
            us("mirror promote grouped --timeout 2s")

        eventually(lambda: mirror.groups.get("lamps").candidates[0].aborted, "the change is aborted")
        assert mirror.devices.sync("lamp-1").patch == {"level": 1, "tz": "UTC"}
        mirror.groups.apply([Group("pumps", {"bar": 2}, prefix="pump-")])
        eu("job delete grouped/tried --confirm tried")
        eu.start_worker(us)
        eu(f"mirror reverse grouped --from us --save {tmp_path}")
        eu("mirror promote grouped --planned")
        assert [each.name for each in source.groups.list()] == ["lamps", "pumps"]
        source.devices.update("pump-1", desired={"level": 1})
        assert source.devices.get("pump-1").desired == {"level": 1, "bar": 2}


def test_a_lost_region_is_fenced_when_it_returns_and_its_last_writes_are_saved(regions, tmp_path):
    """The source is silent and no worker lives. After the way back both sides have the same keys."""
    eu, us = regions
    us.start_worker(eu)
    with eu.client("lost") as client:
        client.put_many({"same": "1", "both": "1", "removed": "1", "newer": "1"})
        us("mirror create lost --from eu")
        us.stop_worker()
        stopped_ms = time.time() * 1000
        client.put_many({"both": "eu", "only": "eu"})
        client.delete("removed")
    with frozen(eu.cluster.nodes[1].process):
        [row] = us("mirror promote lost --timeout 2s")
    assert (row["lossless"], row["source_fenced"]) == (False, False)
    assert 0 < row["complete_until_ms"] <= stopped_ms
    with us.client("lost") as client:
        client.put_many({"both": "us", "newer": "us"})
    us.start_worker(eu)
    eu.start_worker(us)
    eventually(lambda: eu.is_read_only("lost"), "the old primary hears of its successor")

    [row] = eu(f"mirror reverse lost --from us --save {tmp_path}")
    saved = [json.loads(line) for line in Path(row["file"]).read_text().splitlines()]
    assert {each["key"]: (each["value"], each["fate"], each["unmirrored"]) for each in saved} == {
        "both": ("eu", "overwritten", True),
        "only": ("eu", "deleted", True),
        "removed": (None, "overwritten", True),
        "newer": ("1", "overwritten", False),
    }
    assert all(each["read_at_ms"] > stopped_ms for each in saved if each["value"]), (
        "a load counts TTLs from it"
    )
    assert eu("mirror promote lost --planned")[0]["lossless"]
    assert (
        eu.content("lost")
        == us.content("lost", holdfast.Level.ANY)
        == {b"same": b"1", b"both": b"us", b"removed": b"1", b"newer": b"us"}
    )
    assert (eu.is_read_only("lost"), us.is_read_only("lost")) == (False, True)


def test_what_was_revoked_at_the_source_stays_out_after_a_failover(regions):
    """The worker copies the first revocation, and the handover the one that came after the worker's end."""
    eu, us = regions
    key, devices = eu.home / "lamps.key", ("stolen", "leaked", "kept")
    for region in regions:
        region("namespace set lamps --noevict")
        region.cluster.user("lamps", "device -n lamps")
        tokens = {
            name: region(f"token create lamps --key {key} --device {name}")["secret"] for name in devices
        }
    us.start_worker(eu)
    us("mirror create lamps --from eu")

    def admitted():
        def is_admitted(name):
            request = DevicesGetRequest(namespace="lamps", device=name)
            try:
                DevicesStub(channel).Get(request, metadata=[("authorization", f"Bearer {tokens[name]}")])
            except grpc.RpcError as failure:
                assert "was revoked" in failure.details(), failure  # noqa: PT017 - it may also succeed
                return False
            return True

        with us.cluster.nodes[1].channel() as channel:
            return set(filter(is_admitted, devices))

    eu("certs revoke --device stolen")
    eu("auth namespace lamps --audit-writes")
    eventually(lambda: admitted() == {"leaked", "kept"}, "the revocation arrives")
    eventually(lambda: us("auth status")["namespaces"], "the setting arrives")
    us("certs unrevoke --device stolen")
    eventually(lambda: us("certs revoked"), "a mirror that follows gets the revocation again")
    eventually(lambda: admitted() == {"leaked", "kept"}, "the node obeys it")
    assert [(row["name"], row["audit_writes"]) for row in us("auth status")["namespaces"]] == [
        ("lamps", True)
    ]
    us.stop_worker()
    eu(f"token revoke {tokens['leaked']}")
    us("mirror promote lamps --planned")
    assert admitted() == {"kept"}

    us("certs unrevoke --device stolen")
    assert admitted() == {"stolen", "kept"}


def test_a_source_can_fence_itself_until_its_mirror_is_deleted(regions):
    """With --fence-after it refuses writes while the mirror is silent."""
    eu, us = regions
    us.start_worker(eu)
    us("mirror create leased --from eu --fence-after 3s")
    eventually(
        lambda: "leased" in [row["namespace"] for row in eu("mirror status")], "the source has the lease"
    )
    eventually(lambda: not eu.is_read_only("leased"), "it is renewed")
    eu("mirror promote leased --force")
    eventually(lambda: eu("namespace show leased").get("mirror"), "a mirror that lives sets the lease again")
    us("job pause leased/mirror")
    eventually(lambda: eu.is_read_only("leased"), "the source fences itself")
    eventually(lambda: "refuses writes" in (eu.status("leased")["problem"] or ""), "it is not called healthy")
    us("job delete leased/mirror --confirm leased/mirror")
    us("mirror create leased --from eu")
    assert us("job show leased/mirror")["settings"]["fence_after_ms"] == 3000
    assert us("mirror delete leased")[0]["queue_dropped"]
    assert not eu.is_read_only("leased")


def begin(region, namespace, method, role, **fields):
    """Calls the nodes directly, and leaves as soon as the namespace has this role."""

    async def work():
        cluster = region.cluster
        how = {"namespace": namespace, "tls": cluster.tls, "api_token": cluster.token, "timeout_s": 30}
        async with holdfast.connect(cluster.endpoints, **how) as client:
            request = method.request(namespace=namespace, **fields)
            calling = asyncio.create_task(Side(client).admin.call(method, request, timeout_s=500))
            async with waiting_until("the namespace has its next role"):
                while (await Side(client).describe()).mirror.role != role:
                    assert not (calling.done() and calling.exception())
            calling.cancel()

    asyncio.run(work())


def test_a_promotion_that_was_given_up_is_not_finished_by_mistake(regions, tmp_path):
    """The source has taken writes since. The mirror can follow it again."""
    eu, us = regions
    us.start_worker(eu)
    us("mirror create halfway --from eu")
    us("job pause halfway/mirror")
    begin(us, "halfway", Admin.mirrors_promote, Role.ROLE_PROMOTING, wait_ms=200_000)
    eu("put k later -n halfway")
    for option in ("", "--planned"):
        assert "--overwrite" in us.refuses(f"mirror promote halfway {option}")
    us(f"mirror create halfway --from eu --overwrite --save {tmp_path}")
    assert us.content("halfway") == {b"k": b"later"}


def test_the_later_of_two_promoted_sides_is_not_reversed(regions, tmp_path):
    """After the second loss of a region, both have the role of a promoted mirror."""
    eu, us = regions
    us("mirror promote halfway --planned")
    eu.start_worker(us)
    eu(f"mirror reverse halfway --from us --save {tmp_path}")
    eu("job pause halfway/mirror")
    begin(eu, "halfway", Admin.mirrors_promote, Role.ROLE_PROMOTED)
    assert "against us" in eu.refuses(f"mirror reverse halfway --from us --save {tmp_path}")


def test_a_second_mirror_says_that_another_has_taken_over(regions):
    """Deleting it frees its queue, which would keep the old primary from becoming a mirror."""
    eu, us = regions
    us.start_worker(eu)
    us("mirror create second --from eu")
    begin(eu, "second", Admin.mirrors_set_successor, Role.ROLE_SUPERSEDED, peer="ap")
    eventually(lambda: "successor ap" in (us.status("second")["problem"] or ""), "the job tells")
    assert us("mirror delete second")[0]["queue_dropped"]


def test_a_promotion_does_not_fence_the_next_namespace_of_the_sources_name(regions):
    """It may have another owner."""
    eu, us = regions
    eu("namespace create reused")
    us("mirror create reused --from eu --no-wait")
    (consumer,) = eu("consumer list -n reused")
    eu(f"consumer drop {consumer['name']} -n reused --discard")
    eu("namespace delete reused --confirm reused")
    eu("namespace create reused")

    (promoted,) = us("mirror promote reused --force")

    assert not eu.is_read_only("reused")
    assert not promoted["source_fenced"]
    us("mirror delete reused")


def test_a_mirror_is_created_where_an_earlier_namespace_has_left_its_job(regions):
    """0.3.0 kept the job of a promoted mirror when its namespace was deleted."""
    eu, us = regions
    eu("namespace create left")
    us("mirror create left --from eu --no-wait")
    with us.client("holdfast.jobs") as jobs:
        definition = jobs.get("v1/jobs/left/mirror").value
        us("mirror delete left")
        us("namespace delete left --confirm left")
        jobs.put("v1/jobs/left/mirror", definition)

    assert us("mirror create left --from eu --no-wait")[0]["job"] == "left/mirror"
    us("mirror delete left")


def test_a_source_that_returns_empty_stops_the_job_and_the_mirror_keeps_its_keys(regions, tmp_path):
    """Only --overwrite replaces them, and it saves them first."""
    eu, us = regions
    us.start_worker(eu)
    eu("put k precious -n empty")
    us("mirror create empty --from eu")
    node = eu.cluster.nodes[1]
    node.kill()
    shutil.rmtree(node.config.parent / "data")
    eu.cluster.start(init=True)
    eu("namespace create empty")
    eventually(lambda: us.status("empty")["state"] == "stopped", "the job stops")
    assert "created again" in us.status("empty")["problem"]
    assert "--overwrite" in us.refuses("mirror create empty --from eu")
    assert us.content("empty") == {b"k": b"precious"}

    [row] = us(f"mirror create empty --from eu --overwrite --save {tmp_path}")
    assert us.content("empty") == {}
    eu(f"load {row['file']} -n empty")
    eventually(lambda: us.content("empty") == {b"k": b"precious"}, "the saved file can be loaded")


def test_a_rebuilt_old_primary_that_was_fenced_can_become_the_mirror(regions):
    """It has no keys, so it needs no --overwrite."""
    eu, us = regions
    eu("namespace create rebuilt")
    us("mirror create rebuilt --from eu --no-wait")
    assert "first copy" in us.refuses("mirror promote rebuilt")
    assert us("mirror promote rebuilt --force")[0]["source_fenced"]
    [consumer] = eu("consumer list -n rebuilt")
    assert "mirror reverse" in eu.refuses("mirror create rebuilt --from us")
    eu(f"consumer drop {consumer['name']} -n rebuilt")
    eu("mirror create rebuilt --from us --no-wait")
    assert eu.status("rebuilt")["source"] == "us"
