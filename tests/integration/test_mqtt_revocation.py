"""Revoked and expiring devices at a bridge, and at Mosquitto with the shipped configuration."""

from __future__ import annotations

import asyncio
import queue
import shlex
import time
import urllib.request
from pathlib import Path

import grpc
import pytest
from click.testing import CliRunner
from holdfast._shared.device_names import revocation_key
from holdfast.v1 import access_pb2 as pb
from holdfast.v1.access_pb2_grpc import AccessStub
from holdfast_chaos.cluster.worker_process import WorkerProcess
from holdfast_cli.app import root
from holdfast_cli.certs import authority
from holdfast_cli.tools.dev.mosquitto import HOST, PROGRAM
from paho.mqtt import client as paho
from prometheus_client.parser import text_string_to_metric_families

from tests.certificates import variables
from tests.integration.mqtt_devices import WITHIN_S, Device, shipped_broker
from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import all_connected, command, secured

pytestmark = [pytest.mark.skipif(PROGRAM is None, reason="needs mosquitto"), pytest.mark.slow]


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with shipped_broker(tmp_path_factory.mktemp("broker")) as started:
        yield started


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, broker):
    """Its worker has only the right admin on the namespace."""
    ca, cert, key, _ = broker.certificates.client("holdfast-bridge", shift_days=-90)
    destination = {"broker": f"mqtts://{HOST}:{broker.port}", "tls_ca": ca, "tls_cert": cert, "tls_key": key}
    with secured(tmp_path_factory.mktemp("revocation"), nodes=1) as started:
        started.run("namespace create fleet --hashed --noevict")
        started.worker_token = started.user("worker", "admin -n fleet")
        environment = variables(started.tls._asdict())
        environment |= {"HOLDFAST_ENDPOINTS": started.endpoints, "HOLDFAST_TOKEN": started.worker_token}
        started.worker = WorkerProcess(
            1, started.home, {"default": destination, "spare": destination}, environment
        )
        started.worker.start()
        try:
            asyncio.run(started.worker.ready())
            assert started.run("mqtt create -n fleet")["phase"] == "running"
            yield started
        finally:
            started.worker.kill()


def said(cluster, line, status=0):
    """What a command prints for a person."""
    given = {"HOLDFAST_ENDPOINTS": cluster.endpoints, **variables(cluster.tls._asdict())}
    done = CliRunner().invoke(root, shlex.split(line), env=given, catch_exceptions=False)
    assert done.exit_code == status, done.output
    return done.output


def arrived(device, token):
    """Sends a get. The broker acknowledges it after all that it had for the device, which is returned."""
    device.send("get", {"clientToken": token})
    return [device._arrived.get().payload for _ in range(device._arrived.qsize())]


def test_a_revoked_device_is_neither_served_nor_heard_until_it_is_let_in_again(cluster, broker):
    """The broker delivers in order, so the answer to another device shows that the bridge has seen it all."""
    with Device(broker, "stolen") as stolen, Device(broker, "witness") as witness:
        stolen.report("1", {"at": "home"})
        assert "warning" not in said(cluster, "certs revoke --device stolen")
        cluster.run("device set stolen psk=new -n fleet")
        stolen.send("get", {"clientToken": "2"})
        stolen.send("update", {"state": {"reported": {"at": "thief"}}, "clientToken": "3"})
        cluster.run("device set witness psk=new -n fleet")
        witness.next("update/delta")
        witness.report("4", {"at": "home"})
        assert not [payload for payload in arrived(stolen, "2") if b"psk" in payload]

        cluster.run("certs unrevoke --device stolen")
        assert stolen.next("update/delta")["state"] == {"psk": "new"}
        eventually(lambda: any(b"again" in each for each in arrived(stolen, "again")), "it is served")
        state = stolen.ask("get", {"clientToken": "5"})["state"]

        assert (state["desired"], state["reported"]) == ({"psk": "new"}, {"at": "home"})


def test_a_name_without_a_document_is_revoked_with_a_warning(cluster):
    """A thing that has only named shadows is known."""
    cluster.run("device set gateway/radio on=true -n fleet")

    assert "no namespace has a document of device 'gatewya'" in said(cluster, "token revoke --device gatewya")
    assert "warning" not in said(cluster, "certs revoke --device gateway")
    assert revocation_key("gatewya") in {row["key"] for row in cluster.run("certs revoked")}


def test_the_administrator_of_a_namespace_gets_keys_without_names(cluster):
    """Only by naming its own namespace, and not again while the rights stay the same."""
    cluster.run("certs revoke --device hidden")
    reader = cluster.user("reader", "read -n fleet")
    with cluster.nodes[1].channel() as channel:

        def ask(token=cluster.worker_token, **fields):
            request, bearer = pb.ListRevocationsRequest(**fields), [("authorization", f"Bearer {token}")]
            return AccessStub(channel).ListRevocations(request, metadata=bearer, timeout=30)

        answer = ask(namespace="fleet")
        assert (revocation_key("hidden") in answer.keys, list(answer.revocations)) == (True, [])
        again = ask(namespace="fleet", known_version=answer.version, wait_ms=2**31)
        assert again == pb.ListRevocationsResponse(version=answer.version)
        for refused in ({}, {"namespace": "default"}, {"namespace": "fleet", "token": reader}):
            with pytest.raises(grpc.RpcError, match="PERMISSION_DENIED"):
                ask(**refused)


def test_a_node_without_tls_tells_the_keys_while_the_placement_group_is_down(tmp_path):
    """So a bridge goes on as long as its shards do."""
    cluster = ProcessCluster(tmp_path, nodes=3)
    try:
        cluster.start(init=True)
        all_connected(cluster)
        assert "access control is off" in command(cluster, "certs revoke --device other", 3)["error"]
        command(cluster, "certs revoke --device lamp --bridges-only")
        eventually(lambda: not command(cluster, "auth status")["nodes_behind"], "all nodes have it")
        for number in (1, 2):
            cluster.nodes[number].kill()
        with cluster.nodes[3].channel() as channel:
            answer = AccessStub(channel).ListRevocations(pb.ListRevocationsRequest(namespace="a"), timeout=30)
    finally:
        cluster.close()

    assert answer.keys == [revocation_key("lamp")]


def is_let_in(broker, file):
    client, answers = paho.Client(paho.CallbackAPIVersion.VERSION2, "x"), queue.Queue()
    client.tls_set(str(broker.certificates.authority.bundle), file, file.removesuffix("crt") + "key")
    client.on_connect = lambda _client, _data, _flags, code, _more: answers.put(not code.is_failure)
    client.on_disconnect = lambda *_: answers.put(False)
    try:
        client.connect(HOST, broker.port)
        client.loop_start()
        return answers.get(timeout=WITHIN_S)
    except OSError:
        return False
    finally:
        client.disconnect()
        client.loop_stop()


def broker_with_list(folder):
    """Returns it and the command that writes its list."""
    broker, config = shipped_broker(folder), folder / "mosquitto.conf"
    config.write_text(config.read_text().replace("#crlfile", "crlfile"))
    return broker, f"certs crl {folder}/certs/crl.pem --dir {folder}/certs"


def test_the_broker_refuses_what_is_revoked_by_name_or_file(cluster, tmp_path):
    """A name is let in again with a new certificate, while the old one stays out."""
    broker, write = broker_with_list(tmp_path)

    def issue(name):
        line = f"certs client lamps --device {name} --mqtt --replace --dir {tmp_path}/certs"
        return said(cluster, line) and next(tmp_path.glob(f"certs/{name[0]}-*.crt")).as_posix()

    def let_in(*files):
        said(cluster, write)
        with broker:
            return [is_let_in(broker, file) for file in files]

    named, filed, good = issue("n/1"), issue("f-1"), issue("g-1")
    plain = broker.certificates.client("p-1").cert
    for line in ("--device n/1", "--device p-1", "--device elsewhere"):
        cluster.run(f"certs revoke {line}")
    assert "certs crl" in said(cluster, f"certs revoke {filed}")
    assert let_in(named, filed, plain, good) == [False, False, False, True]
    assert "has no certificate for device" in said(cluster, write)

    for suffix in (".crt", ".key"):
        (tmp_path / f"old{suffix}").write_bytes(Path(named).with_suffix(suffix).read_bytes())
    cluster.run(f"certs revoke {named}")
    cluster.run("certs unrevoke --device n/1")
    assert let_in(f"{tmp_path}/old.crt", issue("n/1")) == [False, True]


def test_the_list_locks_nobody_out_while_the_ca_is_replaced(cluster, tmp_path):
    """It lasts as long as its CA. The command fails if it cannot do its job, and overwrites no other file."""
    broker, write = broker_with_list(tmp_path)
    folder, issue = tmp_path / "certs", broker.certificates.client
    before, late, good = (issue(name).cert for name in ("before", "late", "good"))
    cluster.run("certs revoke --device before")
    assert cluster.run(write)["valid_until"] == authority.describe(folder / "ca.crt")[0]["valid_until"]
    broker.certificates.rotate()
    new = issue("new").cert

    assert cluster.run(write)["revoked"] == [before]
    with broker:
        assert [is_let_in(broker, file) for file in (before, good, new)] == [False, True, True]
    cluster.run("certs revoke --device late")
    assert f"still accepts {late}" in said(cluster, write, 1)
    assert "would refuse all" in said(cluster, f"certs crl {tmp_path}/other.pem --dir {folder}", 1)
    assert "not a revocation list" in said(cluster, f"certs crl {folder}/ca.key --dir {folder}", 1)


def days_left(text, metric="mqtt_expiry"):
    """By the labels of the metric."""
    families = text_string_to_metric_families(text)
    samples = (each for family in families for each in family.samples if metric in each.name)
    return {" ".join(each.labels.values()): round((each.value - time.time()) / 86400) for each in samples}


def test_a_worker_tells_when_the_bridge_and_the_broker_expire(cluster):
    """Of a destination that no job uses, it knows only its own certificate."""
    with urllib.request.urlopen(
        f"http://{cluster.worker.spec.http_address}/metrics", timeout=WITHIN_S
    ) as page:
        text = page.read().decode()

    assert days_left(text) == {"default bridge": 10, "default broker": 100, "spare bridge": 10}
    assert days_left(text, "mqtt_alert")["default broker critical"] == 98


def test_the_folder_tells_when_the_first_device_expires(cluster, tmp_path):
    """A replaced certificate counts until it is revoked. A folder without devices gives no figure."""
    issue, show = (
        shipped_broker(tmp_path).certificates.client,
        f"certs show --metrics blue --dir {tmp_path}/certs",
    )
    issue("holdfast-bridge", -99)
    assert "no device certificates" in said(cluster, show, 1)
    issue("a", -95), issue("b", -50), issue("c", -102)
    assert days_left(said(cluster, show)) == {"blue devices": -2}

    issue("a"), issue("c")
    assert days_left(said(cluster, show)) == {"blue devices": 50, "blue replaced": 5}
    cluster.run(f"certs revoke {next(tmp_path.glob('certs/replaced/*'))}")
    assert days_left(said(cluster, show)) == {"blue devices": 50}
