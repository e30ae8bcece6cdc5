"""Devices with the names of other services, and credentials that name them, on nodes with rights on."""

from __future__ import annotations

import json
import queue
import shlex

import grpc
import holdfast
import pytest
from click.testing import CliRunner
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.devices_pb2_grpc import DevicesStub
from holdfast_cli.app import root
from holdfast_cli.tools.dev.mosquitto import HOST, PROGRAM
from holdfast_worker.mqtt.topics import spelling
from paho.mqtt import client as paho

from tests.certificates import variables
from tests.device_names import NAMES
from tests.hashed_keys import hashed
from tests.integration.mqtt_devices import shipped_broker
from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import secured

pytestmark = pytest.mark.slow

NAMESPACES = {"hashed": "--hashed --shards 2", "ordered": ""}
LONGEST = max(NAMES, key=lambda name: len(name.encode()))


def lines(cluster, line):
    given = {"HOLDFAST_ENDPOINTS": cluster.endpoints, **variables(cluster.tls._asdict())}
    words = ["--timeout", "20s", *shlex.split(line)]
    done = CliRunner().invoke(root, words, env=given, input="\n".join(NAMES), catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return {row["device"]: row for row in map(json.loads, done.stdout.splitlines())}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Each shard has one replica, so one of the two nodes forwards."""
    with secured(tmp_path_factory.mktemp("credentials"), nodes=2) as found:
        for name, options in (NAMESPACES | {"other": ""}).items():
            found.run(f"namespace create {name} --noevict --replicas 1 --unit 1 {options}")
        found.user("lamps", *(f"device -n {name}" for name in NAMESPACES), "admin -n *")
        found.run("auth namespace hashed --audit-writes --authors")
        found.key = found.home / "lamps.key"
        found.signed = lines(found, f"token create lamps --devices - --key {found.key}")
        found.files = lines(
            found, f"certs client lamps --devices - --mqtt --dir {found.certificates.authority.folder}"
        )
        found.settle()
        yield found


def tls_of(cluster, name):
    return holdfast.Tls(cluster.tls.ca, cluster.files[name]["file"], cluster.files[name]["key_file"])


def bearer(token):
    return {"metadata": [("authorization", f"Bearer {token}")] if token else [], "timeout": 30}


def status(call, request, token):
    try:
        call(request, **bearer(token))
    except grpc.RpcError as failure:
        return failure.code().name
    return "OK"


@pytest.mark.parametrize("kind", ["signed token", "certificate"])
def test_each_name_reaches_its_document_and_no_other(cluster, kind):
    """On both nodes, in both kinds of namespace. Records of writes and refusals name the device."""
    for name, neighbour in zip(NAMES, NAMES[1:] + NAMES[:1], strict=True):
        token = cluster.signed[name]["secret"] if kind == "signed token" else ""
        for node in cluster.nodes.values():
            with node.channel(cluster.tls if token else tls_of(cluster, name)) as channel:
                stub, report = DevicesStub(channel), json.dumps({"by": kind, "at": node.number})
                for namespace in NAMESPACES:
                    own = pb.DevicesSyncRequest(namespace=namespace, device=name, reported=report)
                    stub.Sync(own, **bearer(token))
                beyond = (
                    (stub.Get, pb.DevicesGetRequest(namespace="hashed", device=neighbour)),
                    (stub.Get, pb.DevicesGetRequest(namespace="hashed", device="lamps")),
                    (stub.Get, pb.DevicesGetRequest(namespace="other", device=name)),
                    (stub.Update, pb.DevicesUpdateRequest(namespace="hashed", device=name, desired="{}")),
                    (stub.Delete, pb.DevicesDeleteRequest(namespace="hashed", device=name)),
                    (stub.List, pb.DevicesListRequest(namespace="hashed", prefix=name)),
                    (stub.Find, pb.DevicesFindRequest(namespace="hashed", selection={"prefix": name})),
                    (stub.Count, pb.DevicesCountRequest(namespace="hashed", selection={"prefix": name})),
                    (stub.Import, pb.DevicesImportRequest(namespace="hashed", device=name)),
                    (stub.Get, pb.DevicesGetRequest(namespace="holdfast.jobs", device=name)),
                )
                assert {status(*each, token) for each in beyond} == {"PERMISSION_DENIED"}

    def recorded(event):
        return {(r["user"], r.get("device")) for r in cluster.audit() if r["event"] == event}

    eventually(
        lambda: recorded("write") == {("lamps", hashed(name)) for name in NAMES}, "all writes are recorded"
    )
    assert ("lamps", hashed(NAMES[0])) in recorded("refused")
    changes = cluster.run(f"history {LONGEST} -n hashed")["changes"]
    assert {change["author"] for change in changes} == {f"lamps/{LONGEST}"}
    for namespace in NAMESPACES:
        with cluster.connect(cluster.token, namespace=namespace) as client:
            assert sorted(device.name for device in client.devices.list()) == sorted(NAMES)


def may_ask(broker, files, name):
    """Whether the broker lets the holder of these files send a request for the device."""
    client, answers = paho.Client(paho.CallbackAPIVersion.VERSION2, "x", protocol=paho.MQTTv5), queue.Queue()
    client.tls_set(str(broker.certificates.authority.bundle), files["file"], files["key_file"])
    client.on_connect = lambda *_: client.publish(f"$aws/things/{spelling(name)}/shadow/get", "", 1)
    client.on_publish = lambda _client, _data, _id, reason, _properties: answers.put(reason)
    client.connect(HOST, broker.port)
    client.loop_start()
    try:
        return not answers.get(timeout=60).is_failure
    finally:
        client.disconnect()
        client.loop_stop()


@pytest.mark.skipif(PROGRAM is None, reason="needs mosquitto")
def test_the_shipped_rules_of_mosquitto_give_each_certificate_its_own_shadow(cluster, tmp_path):
    """The command is that for the nodes. Without --mqtt, the broker lets a name like a user's do nothing."""
    with shipped_broker(tmp_path) as broker:
        command = f"certs client lamps --devices - --dir {broker.certificates.authority.folder}"
        files, plain = lines(cluster, f"{command} --mqtt"), lines(cluster, command)

        assert [name for name in NAMES if not may_ask(broker, files[name], name)] == []
        assert not may_ask(broker, files["lamp-17"], "Lamp-17")
        assert not may_ask(broker, plain["lamp-17"], "device#lamp-17")


def test_a_device_is_shut_out_by_its_name(cluster):
    """Its token and its certificate, on each node. The user of that name stays in."""
    own = {"namespace": "ordered", "device": "admin"}
    token, request = cluster.signed["admin"]["secret"], pb.DevicesGetRequest(**own)

    def statuses():
        found = set()
        for node in cluster.nodes.values():
            with node.channel(tls_of(cluster, "admin")) as channel:
                found |= {status(DevicesStub(channel).Get, request, each) for each in ("", token)}
        return found

    with cluster.nodes[2].channel(tls_of(cluster, "admin")) as channel:
        next(watch := DevicesStub(channel).Watch(pb.DevicesWatchRequest(**own), timeout=60))
        cluster.run("token revoke --device admin")
        with pytest.raises(grpc.RpcError, match=f"device {hashed('admin')} is revoked"):
            next(watch)
    cluster.settle()
    assert statuses() == {"UNAUTHENTICATED"}
    cluster.run("certs unrevoke --device admin")
    cluster.settle()
    assert statuses() == {"OK"}


def test_the_sdk_works_with_the_longest_token(cluster):
    """The command line tells whose it is."""
    token = cluster.signed[LONGEST]["secret"]
    with cluster.connect(token, namespace="hashed") as client:
        assert client.devices.sync(LONGEST).point
    found = cluster.run("auth whoami", environment={"HOLDFAST_TOKEN": token})

    assert (found["user"], found["device"], len(found["rights"])) == ("lamps", LONGEST, 2)


def test_a_device_reads_and_reports_through_the_sdk_without_a_shard_map(cluster):
    with cluster.connect(cluster.signed[LONGEST]["secret"], namespace="hashed") as client:
        client.devices.update(LONGEST, reported={"by": "sdk"})
        assert client.devices.get(LONGEST, level=holdfast.Level.SESSION).reported["by"] == "sdk"
        with pytest.raises(holdfast.PermissionDeniedError):
            client.devices.update(LONGEST, {}, row_version=1)
        with pytest.raises(holdfast.PermissionDeniedError, match="reset_paths of"):
            client.devices.reset(LONGEST, "level")


def test_a_revoked_device_stays_out_after_a_restore_and_the_others_stay_in(cluster):
    """Its open watch ends. The key does not sign its token again, but a token of its own replaces it."""
    create, backups = f"token create lamps --key {cluster.key} --device", cluster.home / "backups"
    stolen, kept = cluster.run(f"{create} stolen:1")["secret"], cluster.signed[LONGEST]["secret"]
    cluster.run("put k v -n other")
    cluster.run(f"backup create {backups}")
    with cluster.nodes[2].channel() as channel:
        stub, own = DevicesStub(channel), {"namespace": "hashed", "device": "stolen:1"}
        watch = stub.Watch(pb.DevicesWatchRequest(**own), **bearer(stolen))
        next(watch)
        cluster.run(f"token revoke {stolen}")
        with pytest.raises(grpc.RpcError) as ended:
            next(watch)
        cluster.run(f"backup restore {backups} -n other --as again --replace-users")
        assert "is revoked" in cluster.run(f"{create} stolen:1", 1)["error"]
        new = cluster.run("token create lamps --device stolen:1")["secret"]
        cluster.settle()

        assert ended.value.code().name == "UNAUTHENTICATED"
        assert [status(stub.Get, pb.DevicesGetRequest(**own), token) for token in (stolen, new)] == [
            "UNAUTHENTICATED",
            "OK",
        ]
        assert status(stub.Get, pb.DevicesGetRequest(namespace="hashed", device=LONGEST), kept) == "OK"


def test_restored_users_get_no_later_namespace_and_learn_of_their_revocation(cluster):
    """The backup leaves out both the namespace that is replaced and those that stay."""
    backups = cluster.home / "partial"
    cluster.run("namespace create shop --replicas 1")
    cluster.user("alice", "read -n shop", "read -n hashed")
    cluster.run(f"backup create {backups} -n other")
    for line in (
        "user delete alice",
        "namespace delete shop --confirm shop",
        "namespace create shop --replicas 1",
    ):
        cluster.run(line)

    (folder,) = (each.parent for each in backups.rglob("manifest*"))
    notes = cluster.run(f"backup restore {folder} -n other --as third --replace-users")["notes"]

    assert [right["namespace"] for right in cluster.run("role show alice")["rights"]] == ["hashed"]
    assert any("role alice is restored without read in shop" in note for note in notes)
    (advice,) = (note for note in notes if "user alice" in note)
    cluster.run(advice.split("`")[1].removeprefix("holdfast "))
