"""Nodes with `seeds`: who may bootstrap a cluster, and what empty nodes do (docs/internals/placement.md).

The nodes run in this process, on real ports and directories.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path
from types import SimpleNamespace

import grpc
import holdfast
import pytest
import uvloop
from click.testing import CliRunner
from holdfast._admin.connection import Connection
from holdfast._shared.network.endpoints import find_credentials
from holdfast._shared.retry import SILENCE
from holdfast.errors import HoldfastError, Reason
from holdfast.v1 import access_pb2, backup_pb2
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1.cache_pb2 import GetRequest
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast_chaos.cluster.layout import free_ports
from holdfast_cli.admin import node_replace
from holdfast_cli.app import root
from holdfast_cli.commands import CommandError
from holdfast_cli.setup import bootstrap, host_file, install
from holdfast_node.config import ConfigError, from_mapping
from holdfast_node.node import joining
from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.placement.cluster import Node
from holdfast_node.placement.state import PlacementState
from holdfast_node.process import server
from holdfast_node.process.node_parts import NodeParts
from holdfast_node.rpc.placement.admin import check_majorities

from tests.certificates import Certificates
from tests.integration.process_cluster import ROOT

pytestmark = pytest.mark.slow


class Hosts:
    """Three seeds with TLS, and a context for them."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.certificates = folder, Certificates(folder / "certs")
        ports = free_ports(6)
        self.seeds, self._http = sorted(f"127.0.0.1:{port}" for port in ports[:3]), ports[3:]
        self.files, self.admin = self.certificates.node(), self.certificates.client("admin")
        self._running: dict[int, tuple[asyncio.Task[None], asyncio.Event]] = {}
        self._ready: set[int] = set()
        flags = ("--tls-ca", self.admin.ca, "--tls-cert", self.admin.cert, "--tls-key", self.admin.key)
        assert (
            self._invoke("context", "add", "test", "--endpoints", ",".join(self.seeds), *flags).exit_code == 0
        )

    def start(self, host: int, **changes) -> None:
        own = {"address": self.seeds[host], "http_address": f"127.0.0.1:{self._http[host]}"}
        raw = {"cluster_id": "test", "seeds": ",".join(self.seeds), "tls": self.files, **own}
        config, stop = from_mapping({**raw, "data_dir": str(self.data(host)), **changes}), asyncio.Event()
        serving = server.run(config, stop=stop, ready=lambda: self._ready.add(host))
        self._running[host] = asyncio.create_task(serving), stop

    async def stop(self, *hosts: int) -> None:
        """A node that is not ready does not look at `stop`: a signal would end its process."""
        for host in hosts:
            task, stop = self._running[host]
            stop.set() if host in self._ready else task.cancel()
        for host in hosts:
            with contextlib.suppress(asyncio.CancelledError):
                await self._running.pop(host)[0]
            self._ready.discard(host)

    async def ready(self, host: int) -> None:
        while host not in self._ready:  # noqa: ASYNC110
            await asyncio.sleep(0.02)

    async def crashed(self, host: int) -> None:
        with pytest.raises(server.StartRefusedError):
            await self._running.pop(host)[0]

    async def refuses_as_removed(self, host: int) -> bool:
        """Waits until /readyz says so. Returns whether the main port is closed."""

        def page() -> str:
            context = ssl.create_default_context(cafile=self.admin.ca)
            try:
                with urllib.request.urlopen(f"https://127.0.0.1:{self._http[host]}/readyz", context=context):
                    return ""
            except urllib.error.HTTPError as refusal:
                with refusal:
                    return refusal.read().decode()
            except OSError:
                return ""

        async with asyncio.timeout(30):
            while "holdfast node reset" not in await asyncio.to_thread(page):  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        with socket.socket() as probe:
            return bool(probe.connect_ex(("127.0.0.1", int(self.seeds[host].rpartition(":")[2]))))

    def data(self, host: int) -> Path:
        return self.folder / f"host-{host}"

    def with_nodes(self) -> list[int]:
        return [host for host in range(3) if (self.data(host) / "node.json").exists()]

    def _invoke(self, *words):
        environment = {"HOLDFAST_CONFIG": str(self.folder / "contexts.toml")}
        return CliRunner().invoke(root, [*map(str, words)], env=environment)

    async def command(self, *words):
        return await asyncio.to_thread(self._invoke, *words)

    async def ask(self, host: int, tls: holdfast.Tls | None = None, **fields):
        """The answer to InitCluster, or the refusal."""
        async with Connection.to(self.seeds[host], 30, tls or self.admin) as admin:
            try:
                return await admin.init_cluster(pb.InitClusterRequest(**fields), timeout_s=30)
            except HoldfastError as refusal:
                return refusal

    async def waiting(self, *hosts: int) -> None:
        for host in hosts:
            while isinstance(await self.ask(host, dry_run=True), HoldfastError):  # noqa: ASYNC110
                await asyncio.sleep(0.02)

    def play(self, scenario) -> None:
        async def run() -> None:
            try:
                await scenario()
            finally:
                await self.stop(*self._running)

        # As in production. asyncio's own loop leaks a connection that it accepts while the port is closed.
        uvloop.run(run())


async def logged(caplog, text: str) -> None:
    while text not in caplog.text:  # noqa: ASYNC110
        await asyncio.sleep(0.02)


def test_only_the_administrator_bootstraps_once_and_only_if_all_nodes_are_empty(tmp_path):
    """Refused: a silent host, other seeds, a process with data, a node's key, a user. One of two wins."""
    hosts = Hosts(tmp_path)
    of_node = holdfast.Tls(*(hosts.files[f"{name}_file"] for name in ("ca", "cert", "key")))

    async def forwarded_for_admin() -> HoldfastError:
        """In a cluster, a node may call for any user."""
        channels = Forwarder(find_credentials(of_node, hosts.seeds))
        with pytest.raises(HoldfastError) as refusal:
            await channels.forward(hosts.seeds[0], pb.InitClusterRequest(), 30, caller="admin:")
        await channels.close()
        return refusal.value

    async def scenario() -> None:
        hosts.start(0)
        hosts.start(1)
        await hosts.waiting(0, 1)
        while f"cannot reach {hosts.seeds[1]}" in str(refusal := await hosts.ask(0)):  # until it reconnects
            pass
        assert f"cannot reach {hosts.seeds[2]}" in str(refusal)
        hosts.start(2, seeds=hosts.seeds[2])
        await hosts.waiting(2)
        while (refusal := await hosts.ask(0)).reason is Reason.STOPPED:
            pass
        assert "install each host's own file" in str(refusal)
        await hosts.stop(2)
        hosts.start(2)
        await hosts.waiting(2)
        (further := hosts.data(2) / "process-2").mkdir()
        (further / "node.json").touch()
        while (refusal := await hosts.ask(0)).reason is Reason.STOPPED:
            pass
        assert "still has a node in" in str(refusal)
        further.rename(further.with_suffix(".reset-1"))
        for tls in (of_node, hosts.certificates.client("billing")):
            assert (await hosts.ask(0, tls)).reason is Reason.PERMISSION_DENIED
        assert (await forwarded_for_admin()).reason is Reason.PERMISSION_DENIED
        assert "only the first seed" in str(await hosts.ask(1))
        assert hosts.with_nodes() == []

        answers = []
        while all(isinstance(answer, HoldfastError) for answer in answers):  # until it has connected again
            answers = await asyncio.gather(hosts.ask(0), hosts.ask(0))
        assert sum(isinstance(answer, pb.InitClusterResponse) for answer in answers) == 1
        await hosts.stop(1, 2)
        await hosts.ready(0)  # cancelled while it closes its first port, it would leave a socket open

    hosts.play(scenario)


def test_empty_nodes_never_take_the_place_of_a_cluster(tmp_path, caplog, monkeypatch):
    """Init goes through admin.sock. Then a majority of disks is missing, then all, and then they return."""
    monkeypatch.setattr(joining, "JOIN_TIMEOUT_S", 0.5)
    hosts = Hosts(tmp_path)

    async def init(*words):
        ended = await hosts.command("cluster", "init", "-o", "json", *words)
        return json.loads(ended.stdout) if ended.exit_code == 0 else ended.output

    async def scenario() -> None:
        hosts.start(0)
        hosts.start(1)
        await hosts.waiting(0)
        await hosts.waiting(1)
        refusal = await init("--wait", "1ms")
        assert f"2 of 3 hosts are ready, and all must be: {hosts.seeds[2]} " in refusal
        assert "no endpoint answers" not in refusal

        hosts.start(2)
        founded = await init("--endpoints", f"unix:{hosts.data(0)}/admin.sock", "--tls-ca", hosts.admin.ca)
        assert founded == {"cluster_id": "test", "founded": True, "rights": True}
        assert await init() == {**founded, "founded": False}
        assert (await hosts.command("put", "key", "kept")).exit_code == 0

        await hosts.stop(0, 1, 2)
        for host in range(3):
            hosts.start(host, data_dir=str(hosts.data(host) if host == 2 else tmp_path / f"empty-{host}"))
        caplog.clear()
        await logged(caplog, "cannot join through")
        assert isinstance(await hosts.ask(0), HoldfastError)
        await hosts.stop(2)
        hosts.start(2, data_dir=str(tmp_path / "empty-2"))
        assert "existed before: mount their disks" in await init()
        contexts = tmp_path / "contexts.toml"  # as after a run that ended while it waited for the replicas
        contexts.write_text(contexts.read_text().replace('"done"', '"founded"'))
        assert "existed before: mount their disks" in await init()
        assert list(tmp_path.glob("empty-*/node.json")) == []

        await hosts.stop(0, 1, 2)
        for host in range(3):
            (hosts.data(host) / "cluster.news").write_bytes(b"")  # as a power failure may leave it
            hosts.start(host)
        while (read := await hosts.command("get", "key")).exit_code:
            pass
        assert read.stdout.strip() == "kept"

    hosts.play(scenario)


def test_a_replaced_disk_that_returns_serves_nothing_once_it_knows(tmp_path):
    """It learns it at its start, or after a time alone in which it serves. It knows it when alone again."""
    hosts, copy = Hosts(tmp_path), tmp_path / "copy"

    async def scenario() -> None:
        for host in range(3):
            hosts.start(host)
        assert (await hosts.command("cluster", "init")).exit_code == 0
        await hosts.stop(2)
        shutil.copytree(hosts.data(2), copy)
        hosts.start(2, data_dir=str(tmp_path / "empty"))
        await hosts.ready(2)
        await hosts.stop(2)

        hosts.start(2)
        assert await hosts.refuses_as_removed(2)
        assert 2 not in hosts._ready

        await hosts.stop(0, 1, 2)
        hosts.start(2)
        assert await hosts.refuses_as_removed(2)

        await hosts.stop(2)
        hosts.start(2, data_dir=str(copy))
        await hosts.ready(2)
        hosts.start(0)  # without a majority
        assert await hosts.refuses_as_removed(2)

    hosts.play(scenario)


@pytest.mark.parametrize(
    ("words", "says"), [(["--restore"], "backup restore"), ([], "does not belong to a user")]
)
def test_a_crash_during_bootstrap_leaves_no_unprotected_cluster(words, says, tmp_path, monkeypatch):
    """The node ends right after it has made its directory, and the command before it has an answer."""
    hosts = Hosts(tmp_path)
    alone, billing = hosts.seeds[0], hosts.certificates.client("billing")
    files = [Path(file).read_bytes() for file in (billing.ca, billing.key, billing.cert)]

    async def crash(*_) -> None:
        raise OSError("the power fails")

    async def scenario() -> None:
        with monkeypatch.context() as patch:
            patch.setattr(NodeParts, "open_replicas", crash)
            hosts.start(0, seeds=alone)
            await hosts.waiting(0)
            await hosts.ask(0, restore=bool(words))
            await hosts.crashed(0)
        hosts.start(0, seeds=alone)
        again = await hosts.command("cluster", "init", "--context", "test", "--endpoints", alone, *words)
        assert again.exit_code == 0, again.output
        async with grpc.aio.secure_channel(alone, grpc.ssl_channel_credentials(*files)) as channel:
            with pytest.raises(grpc.aio.AioRpcError, match=says):
                await CacheStub(channel).Get(GetRequest(key={"key_text": "key"}))
        assert ("access control is on" in again.output, "backup restore" in again.output) == (
            True,
            bool(words),
        )

    hosts.play(scenario)


def test_a_node_that_asks_for_no_certificates_does_not_start_for_a_restore(tmp_path):
    """Only the certificate of admin could restore it. The refusal leaves no cluster behind."""
    hosts = Hosts(tmp_path)
    own, tls = hosts.seeds[0], {**hosts.files, "require_client_cert": False}
    raw = {"cluster_id": "test", "node": 1, "nodes": [{"id": 1, "address": own}], "tls": tls}
    config = from_mapping({**raw, "data_dir": str(hosts.data(0)), "restore": True})

    async def scenario() -> None:
        stop = asyncio.Event()
        with pytest.raises(server.StartRefusedError, match="require_client_cert = true until the restore"):
            await server.run(config, stop=stop, ready=stop.set)

    hosts.play(scenario)
    assert DataDirectory.peek(hosts.data(0)) is None


def test_only_the_founder_acts_until_the_restore_has_ended(tmp_path):
    """Others are told to wait, also after an abort. Then the backup's users count, unless --no-users."""
    hosts = Hosts(tmp_path)
    alone, ann = hosts.seeds[0], hosts.certificates.client("ann")

    async def run(line: str, tls: holdfast.Tls = hosts.admin):
        flags = ("--endpoints", alone, "--tls-ca", tls.ca, "--tls-cert", tls.cert, "--tls-key", tls.key)
        ended = await hosts.command(*line.split(), *flags, "-o", "json")
        return json.loads(ended.stdout or ended.stderr)

    async def restored(name: str, words: str):
        await hosts.stop(0)
        hosts.start(0, seeds=alone, data_dir=str(tmp_path / f"new-{name}"))
        await run("cluster init --restore")
        async with Connection.to(alone, 30, hosts.admin) as admin:
            await admin.begin_restore(backup_pb2.BeginRestoreRequest(id=1, namespaces=["default"]))
        assert await run("backup restore --abort") == {"namespaces": ["default"]}
        async with Connection.to(alone, 0.2, ann) as other:
            with pytest.raises(HoldfastError, match="only admin") as refusal:
                await other.set_user(access_pb2.SetUserRequest(name="ann", create=True, grant=["admin"]))
        assert refusal.value.reason is Reason.STOPPED
        return await run(f"backup restore {tmp_path}/{words}")

    async def scenario() -> None:
        hosts.start(0, seeds=alone)
        for line in ("cluster init", "put key kept", "user create ann --role admin"):
            assert "error" not in await run(line)
        for line in ("user delete admin", f"backup create {tmp_path}/on", "auth disable"):
            assert "error" not in await run(line, ann)
        await run(f"backup create {tmp_path}/off")

        found = await restored("on", "on")
        assert (found["rights_enabled"], "no user admin" in found["notes"][0]) == (True, True)
        assert (await run("get key", ann))["value"] == "kept"
        assert (await run("get key"))["reason"] == "UNAUTHENTICATED"

        found = await restored("off", "off")
        assert (found["rights_enabled"], "stays on" in found["notes"][0]) == (True, True)
        assert (await run("auth whoami", ann))["enabled"]
        assert (await run("get key", ann))["value"] == "kept"

        assert (await restored("keys", "off --no-users"))["rights_enabled"]
        assert (await run("get key"))["value"] == "kept"
        assert (await run("get key", ann))["reason"] == "UNAUTHENTICATED"

    hosts.play(scenario)


@pytest.mark.parametrize(
    ("restore", "says"), [(False, "require_client_cert = true"), (True, "until the restore has ended")]
)
def test_a_cluster_that_cannot_be_protected_is_not_bootstrapped(restore, says, tmp_path):
    """Without certificates no host could join."""
    hosts = Hosts(tmp_path)
    tls = {**hosts.files, "require_client_cert": False}

    async def scenario() -> None:
        hosts.start(0, seeds=hosts.seeds[0], tls=tls)
        while getattr(answer := await hosts.ask(0, restore=restore), "reason", None) in SILENCE:  # noqa: ASYNC110
            await asyncio.sleep(0.02)
        assert says in str(answer)
        assert hosts.with_nodes() == []

    hosts.play(scenario)


def test_a_join_takes_no_majority_away(tmp_path, caplog):
    """The nodes were founded with [[nodes]], and move to seeds. One has the only replica of a shard."""
    hosts = Hosts(tmp_path)
    listed = [{"id": host + 1, "address": address} for host, address in enumerate(hosts.seeds)]

    async def scenario() -> None:
        for host in range(3):
            hosts.start(host, seeds="", node=host + 1, nodes=listed, init=True)
        while (await hosts.command("namespace", "create", "lone", "--replicas", 1, "--shards", 1)).exit_code:
            pass
        assert (await hosts.command("put", "key", "kept", "-n", "lone")).exit_code == 0
        assert json.loads((await hosts.command("cluster", "init", "-o", "json")).stdout)["rights"] is False
        async with Connection.to(hosts.seeds, 30, hosts.admin) as admin:
            (shard,) = (await admin.get_map(pb.GetMapRequest(namespace="lone"))).map.shards
        owner = shard.replicas[0].node - 1

        await hosts.stop(owner)
        hosts.start(owner, data_dir=str(tmp_path / "empty"))
        await logged(caplog, f"it would replace node {owner + 1}")
        await hosts.stop(owner)
        hosts.start(owner)
        while (read := await hosts.command("get", "key", "-n", "lone")).exit_code:
            pass
        assert read.stdout.strip() == "kept"

    hosts.play(scenario)


@pytest.mark.parametrize("more", [{"init": True}, {"node": 1}, {"join": "127.0.0.1:1"}, {"restore": True}])
def test_seeds_exclude_the_other_ways_to_start(more):
    """With them, a start could found a cluster or take an old id."""
    raw = {"cluster_id": "test", "seeds": "127.0.0.1:7400", "address": "127.0.0.1:7400", "data_dir": "data"}

    with pytest.raises(ConfigError, match="cannot be combined with `seeds`"):
        from_mapping(raw | more)


@pytest.mark.parametrize(
    ("words", "says"),
    [
        ("prod cache-4", "name all its hosts"),
        ("prod cache-1", "name all its hosts"),
        ("staging cache-7", "give another folder"),
        ("prod cache-1 cache-1.", "would be made twice"),
        ("prod [fd00::2] [fd00:0::2]", "would be made twice"),
        ("prod cache-1 --dir other", "give the folder of its CA"),
        ("prod cache-1 cache-1", "would be made twice"),
        ("prod cache-1 ca", "would be made twice"),
        ("prod cache-1 [fd00::2]:7410 --also proxy", "is not valid for proxy"),
        ("prod cache-1 ../x", "is not HOST[:PORT][=ZONE]"),
        ("prod cache-1 cache-2:60000", "is not HOST[:PORT][=ZONE]"),
    ],
)
def test_prepare_refuses_what_would_make_another_cluster(words, says, tmp_path, monkeypatch):
    """The files of the first run stay as they are."""
    monkeypatch.chdir(tmp_path)
    runner = CliRunner(env={"HOLDFAST_CONFIG": str(tmp_path / "contexts.toml")})
    assert runner.invoke(root, "cluster prepare prod cache-1 [fd00::2]:7410=b").exit_code == 0
    before = {file: file.read_bytes() for file in tmp_path.rglob("*.*")}

    ended = runner.invoke(root, f"cluster prepare {words}")

    assert (ended.exit_code != 0, says in ended.output) == (True, True), ended.output
    assert {file: file.read_bytes() for file in tmp_path.rglob("*.*")} == before


@pytest.mark.parametrize(
    ("hosts", "says"),
    [
        ("a b", "Name a third host"),
        ("localhost b c", "cannot reach localhost"),
        ("[::1] b c", "cannot reach ::1"),
        ("a a:7402 b c", "both need port 7402 if"),
        ("a a:7500 b c", "both need port 7400."),
        ("a b c", None),
        ("a a:7700 a:8000", None),
        ("127.0.0.1 127.0.0.2 127.0.0.3", None),
    ],
)
def test_prepare_warns_of_hosts_that_will_hardly_work(hosts, says, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    runner = CliRunner(env={"HOLDFAST_CONFIG": str(tmp_path / "contexts.toml")})

    ended = runner.invoke(root, f"cluster prepare prod {hosts}")

    assert (ended.exit_code, ended.output.count("warning:")) == (0, 1 if says else 0)
    assert (says or "") in ended.output


def test_prepare_takes_the_new_hosts_of_a_cluster_that_has_moved(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    runner = CliRunner(env={"HOLDFAST_CONFIG": str(tmp_path / "contexts.toml")})
    assert runner.invoke(root, "cluster prepare prod a b c d e f").exit_code == 0

    assert "add --replace" in runner.invoke(root, "cluster prepare prod d e f").output
    assert runner.invoke(root, "cluster prepare prod d e f --replace").exit_code == 0
    assert '"d:7400,e:7400,f:7400"' in (tmp_path / "contexts.toml").read_text()


def test_prepare_changes_nothing_for_another_order_or_without_the_zones(tmp_path, monkeypatch):
    """A host that is installed again would otherwise join without its zone."""
    monkeypatch.chdir(tmp_path)
    runner = CliRunner(env={"HOLDFAST_CONFIG": str(tmp_path / "contexts.toml")})
    assert runner.invoke(root, "cluster prepare prod cache-1=a cache-2=b").exit_code == 0

    rows = json.loads(runner.invoke(root, "cluster prepare prod cache-2 cache-1 -o json").stdout)

    assert [row["changed"] for row in rows] == [False, False]


@pytest.mark.parametrize(
    ("words", "says"),
    [
        ("second/cache-1.tar", "has none of the CAs"),
        ("first/cache-1.tar --replace", "so it would start empty"),
        ("first/cache-1.tar", "a unit cannot name"),
    ],
)
def test_install_refuses_what_would_cut_a_host_off(words, says, tmp_path, monkeypatch):
    """The host has a file of the first CA, and its data elsewhere. The path of its Python has a space."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(install, "FOLDER", tmp_path)
    monkeypatch.setattr(sys, "executable", "/opt/my cache/bin/python")
    monkeypatch.setattr(os, "geteuid", lambda: 1)  # so that nothing is ever installed here
    for folder in ("first", "second"):
        runner = CliRunner(env={"HOLDFAST_CONFIG": str(tmp_path / f"{folder}.toml")})
        assert runner.invoke(root, f"cluster prepare prod cache-1 --dir {folder}").exit_code == 0
    for name, data in host_file.read(tmp_path / "first/cache-1.tar").items():
        (tmp_path / name).write_bytes(data.replace(b"/var/lib/holdfast", bytes(tmp_path)))
    with DataDirectory.open(tmp_path / "data", cluster_id="prod", node=1, shape=[], init=True):
        ended = runner.invoke(root, f"node install {words}")

    assert (ended.exit_code != 0, says in ended.output) == (True, True), ended.output


def test_install_refuses_a_program_that_only_root_can_read(tmp_path, monkeypatch):
    """As after `pip install` with the umask 077. The service would be restarted forever."""
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    tmp_path.chmod(0o700)

    with pytest.raises(CommandError, match=re.escape(f"chmod -R a+rX {tmp_path}")):
        install._check_readable()


def test_install_requires_the_data_disk_even_if_it_runs_again_without_it(tmp_path, monkeypatch):
    mounted = ["/", "/var", "/var/lib/hold", "/mnt/100% data"]
    monkeypatch.setattr(install, "_mount_points", lambda: set(map(Path, mounted)))
    monkeypatch.setattr(install, "DISKS", tmp_path / "holdfast.service.d/disks.conf")
    monkeypatch.setattr(install, "_write", lambda path, data, *_: [path.write_bytes(data)])

    def required(data_dir):
        install._require_disks(Path(data_dir))
        text = install.DISKS.read_text() if install.DISKS.exists() else ""
        return re.findall(r"(?m)^AssertPathIsMountPoint=(.*)", text)

    assert required("/srv/holdfast") == []
    mounted.append("/var/lib/holdfast")
    assert required("/var/lib/holdfast/data") == ["/var/lib/holdfast"]
    mounted.pop()
    assert "/var/lib/holdfast" in required("/var/lib/holdfast/data")
    assert "/mnt/100%% data" in required("/mnt/100% data")


def test_init_names_the_port_of_a_node_that_has_joined_and_is_not_up():
    """Behind a firewall that passes only the first ports, no log says why. It is no seed, but counts."""
    nodes = [
        pb.Node(id=1, address="cache-1:7400", state=pb.Node.STATE_UP),
        pb.Node(id=2, address="cache-1:7401", state=pb.Node.STATE_DOWN),
    ]

    assert "cache-1:17401" in bootstrap._missing_nodes(["cache-1:7400"], nodes)
    assert bootstrap._missing_nodes(["cache-1:7400"], nodes[:1]) == ""
    assert bootstrap._missing_nodes(["cache-1:7400", "cache-2:7400"], nodes) == "cache-2:7400 has not joined"


def test_a_join_does_not_count_on_a_node_that_is_down():
    """That one may be lost, and the disk of the empty one only not mounted."""
    state = PlacementState()
    state.nodes = {node: Node(node, f"cache-{node}:7400", "", "", (), 100, node) for node in range(1, 6)}
    state.placement = SimpleNamespace(group=0, namespace="", replicas=(3, 4, 5))
    state.shards = {1: SimpleNamespace(group=1, namespace="n", replicas=(1, 2, 3))}
    request = pb.JoinClusterRequest(address="cache-1:7400", incarnation=99)

    check_majorities(state, request, {2, 3, 4, 5})
    with pytest.raises(HoldfastError, match="shard 1 has no majority"):
        check_majorities(state, request, {3, 4, 5})


def test_replace_of_the_wrong_host_names_the_right_one():
    """Success would let the operator go on to the next host while replicas are missing."""
    nodes = [
        pb.Node(id=1, address="[fd00::1]:7400", state=pb.Node.STATE_UP, incarnation=1),
        pb.Node(id=2, address="cache-2:7400", replaced=True, incarnation=2),
    ]

    async def list_nodes(_request):
        return pb.ListNodesResponse(nodes=nodes)

    with pytest.raises(CommandError, match="these hosts have: cache-2"):
        asyncio.run(node_replace._advance(SimpleNamespace(list_nodes=list_nodes), "[fd00::1]", []))


@pytest.mark.timeout(300)
@pytest.mark.skipif(os.geteuid() or not shutil.which("ip"), reason="namespaces need root and iproute2")
def test_the_guides_install_a_cluster_and_replace_a_disk():
    """On three network namespaces. A failed call of the application ends the run."""
    command = [sys.executable, "-m", "tests.integration.install_guide"]
    seen = json.loads(subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout)

    assert seen["install_actions"] <= 20
    assert seen["replace_actions"] <= 4
    assert (seen["rights"], seen["second_run_changes"]) == (True, [False] * 3)
    assert (seen["same_addresses"], seen["hosts_with_new_ids"]) == (True, ["cache-3"])
    assert seen["calls"]
