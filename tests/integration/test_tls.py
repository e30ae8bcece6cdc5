"""TLS with real nodes: what each mistake is told, rotation under load, and the way from plaintext."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import ssl
from pathlib import Path

import holdfast
import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub

from tests.certificates import Certificates, variables
from tests.integration.command_line import Holdfast
from tests.integration.process_cluster import ProcessCluster, eventually, running, verified, with_client
from tests.integration.steady_writes import under_way

pytestmark = pytest.mark.slow


def secured(home, nodes, **settings):
    certificates = Certificates(home / "certs")
    cluster = ProcessCluster(home, nodes=nodes, environment=variables(certificates.node() | settings))
    cluster.certificates, cluster.tls = certificates, certificates.client()
    for node in cluster.nodes.values():
        node.tls = cluster.tls
    try:
        cluster.start(init=True)
        yield cluster
    finally:
        cluster.close()


@pytest.fixture(scope="module")
def single(tmp_path_factory):
    yield from secured(tmp_path_factory.mktemp("tls"), 1)


@pytest.fixture
def cluster(tmp_path):
    yield from secured(tmp_path, 3, connection_age_ms="3s")


def put_through_each(cluster):
    """Unary calls, which followers forward to the leader."""
    for node in cluster.nodes.values():
        with node.channel() as channel:
            CacheStub(channel).Put(pb.PutRequest(key=pb.Key(key_text="k")), timeout=20)


MISTAKES = {
    "plaintext": (lambda ours, other: False, "requires TLS"),
    "no certificate": (
        lambda ours, other: holdfast.Tls(ours.client("a").ca),
        "requires a client certificate",
    ),
    "other CA": (lambda ours, other: other.client(), "signed by a CA that is not in our CA file"),
    "foreign": (lambda ours, other: other.client()._replace(ca=ours.authority.bundle), "its CA"),
    "expired": (lambda ours, other: ours.client("a", -200), "expired"),
    "early": (lambda ours, other: ours.client("a", 2), "not valid yet"),
    "other host": (lambda ours, other: ours.client("a")._replace(server_name="b"), "not valid for 'b'"),
    "other key": (lambda ours, other: ours.client("a")._replace(key=other.client().key), "is not the key of"),
    "no file": (lambda ours, other: holdfast.Tls("none.crt"), "cannot read .*none.crt"),
    "key as CA": (lambda ours, other: holdfast.Tls(other.client().key), "has no certificate in PEM"),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_client_is_told_why_it_cannot_connect(single, tmp_path, mistake):
    """Without waiting for its timeout, which is longer than that of this test."""
    make, cause = MISTAKES[mistake]
    tls = make(single.certificates, Certificates(tmp_path))

    with pytest.raises(holdfast.TlsError, match=cause):
        holdfast.connect_blocking(single.endpoints, tls=tls, timeout_s=600)


def test_a_client_that_does_not_wait_is_told_why_and_recovers(single, tmp_path):
    """Its calls raise the error of `connect` until the wrong CA file is replaced."""
    right, ca = single.certificates.client("a"), tmp_path / "own-ca.crt"
    shutil.copy(Certificates(tmp_path).client().ca, ca)

    def is_served():
        with contextlib.suppress(holdfast.TlsError):
            return bool(client.put("k", "v"))

    with holdfast.connect_blocking(
        single.endpoints, tls=right._replace(ca=ca), timeout_s=600, wait=False
    ) as client:
        with pytest.raises(holdfast.TlsError, match="signed by a CA that is not in our CA file"):
            client.get("k")
        shutil.copy(right.ca, ca)
        eventually(is_served, "the client connects")


def test_the_command_line_takes_tls_from_a_context(single, tmp_path):
    """For data, administration, the shell and the benchmark. Without it, it names the cause."""
    command = Holdfast("")
    command.environment["HOLDFAST_CONFIG"] = str(tmp_path / "config.toml")
    assert "requires TLS" in command("node", "list", "--endpoints", single.endpoints).err
    flags = [f"--tls-{name}={os.path.relpath(file)}" for name, file in single.tls._asdict().items() if file]

    assert command.json("context", "add", "a", "--endpoints", single.endpoints, *flags)["tls_ca"][0] == "/"
    assert command("shell", stdin="put k v\nshard list\nget k\n").out.endswith("v\n")
    assert [node["tls"] for node in command.json("node", "list")] == ["require"]
    command.json("bench", "--count", "20", "--keys", "10")


def test_plain_http_is_told_to_use_https(single, monkeypatch):
    """The metrics stay behind TLS."""
    node = single.nodes[1]
    assert "holdfast_tls_expiry_timestamp_seconds 1" in node.ask("/metrics")[1]
    monkeypatch.setattr(node, "tls", None)

    assert node.ask("/metrics") == (400, "this port requires TLS: use https://\n")


def test_the_ca_is_replaced_without_a_failed_call(cluster, tmp_path):
    """Connections end at their maximum age meanwhile. Afterwards the old certificates are refused."""
    certificates, nodes = cluster.certificates, list(cluster.nodes.values())
    old = holdfast.Tls(cluster.tls.ca, *(shutil.copy(file, tmp_path) for file in cluster.tls[1:3]))

    def reloads():
        return min((node.config.parent / "log").read_text().count("tls.reloaded") for node in nodes)

    def replace():
        steps = (certificates.rotate, certificates.node, certificates.authority.retire_earlier)
        for count, step in enumerate(steps, 1):
            step()
            eventually(lambda count=count: reloads() == count, "all nodes use the new files")
            certificates.client()
            put_through_each(cluster)
        nodes[0].stop()
        cluster.start()

    async def act(client):
        client.timeout_s = 60
        async with under_way(client) as writes:
            await asyncio.to_thread(replace)
        assert (writes.unknown(), writes.refused(), await writes.problems(client)) == ([], [], [])

    with_client(cluster, act)
    with pytest.raises(holdfast.TlsError):
        holdfast.connect_blocking(cluster.endpoints, tls=old)
    served = ssl.get_server_certificate(tuple(nodes[1].http.split(":")))
    assert served == Path(cluster.environment["HOLDFAST_TLS_CERT_FILE"]).read_text()
    cluster.join()
    put_through_each(cluster)
    verified(cluster)


def test_a_cluster_moves_to_tls_by_rolling_restarts(tmp_path):
    """Clients use plaintext during the first round and TLS afterwards. No call fails."""
    certificates = Certificates(tmp_path / "certs")
    tls, files = certificates.client(), certificates.node()

    def roll(mode):
        cluster.environment |= variables(files | {"mode": mode})
        for node in cluster.nodes.values():
            assert node.stop() == 0
            node.tls = tls
            cluster.start()
            put_through_each(cluster)

    async def under_load(mode):
        async with holdfast.connect(cluster.endpoints, tls=mode != "allow" and tls, timeout_s=60) as client:
            async with under_way(client, mode) as writes:
                await asyncio.to_thread(roll, mode)
            assert (writes.unknown(), writes.refused(), await writes.problems(client)) == ([], [], [])

    with running(tmp_path) as cluster:
        with pytest.raises(holdfast.TlsError, match="does not use TLS"):
            holdfast.connect_blocking(cluster.endpoints, tls=tls)
        for mode in ("allow", "prefer", "require"):
            asyncio.run(under_load(mode))
        verified(cluster)
