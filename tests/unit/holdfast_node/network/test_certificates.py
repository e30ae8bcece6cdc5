"""Which certificates a node uses itself, and which it accepts from other nodes. Real sockets."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
from ipaddress import ip_network
from pathlib import Path
from types import SimpleNamespace

import holdfast
import pytest
from cryptography import x509
from holdfast._shared.network import credentials
from holdfast._shared.network.credentials import CredentialFiles
from holdfast._shared.network.failures import explain
from holdfast._shared.network.revoked import Revoked
from holdfast.v1.access_pb2 import Revocation
from holdfast_node.config import ConfigError
from holdfast_node.network import certificates
from holdfast_node.network.certificates import NodeCertificates

from tests.certificates import CLIENT, SERVER, Certificates, issue
from tests.certificates import HERE as LOOPBACK
from tests.one_node import config_of, one_node
from tests.unit.holdfast_raft.peers import Node, running, say, until
from tests.wall_clock import system_ahead

HERE = ("127.0.0.1",)


@pytest.fixture
def ca(tmp_path):
    return Certificates(tmp_path / "ours")


def loaded(ca, table):
    return NodeCertificates(config_of(ca.authority.folder, tls=table))


@pytest.mark.parametrize(
    ("wrong", "cause"),
    [
        ({"shift_days": -200}, "has expired: renew it, or correct this machine's clock"),
        ({"shift_days": 2}, "is not valid yet"),
        ({"host": "other"}, "is not valid for '127.0.0.1'"),
        ({"name": "holdfast-node-2"}, "this node needs holdfast-node or holdfast-node-1"),
    ],
)
def test_a_node_refuses_to_start_with_a_certificate_that_others_would_refuse(ca, wrong, cause):
    """The message names the cause."""
    with pytest.raises(ConfigError, match=cause):
        loaded(ca, ca.node(**wrong))


def test_wrong_files_never_replace_those_that_work(ca, monkeypatch):
    """Health says so until they are corrected, and warns before a certificate expires."""
    monkeypatch.setattr(certificates, "RELOAD_S", 0.01)
    own, changes = loaded(ca, ca.node()), []
    first = own.credentials()

    async def main():
        following = asyncio.create_task(own.follow_files(lambda: changes.append(1)))
        ca.node(shift_days=-200)
        await until(lambda: "has expired" in "".join(own.warnings()))
        assert (own.credentials(), changes) == (first, [])
        ca.node(shift_days=-95)
        await until(lambda: changes)
        following.cancel()

    asyncio.run(main())
    assert [text.partition(" at ")[0] for text in own.warnings()] == ["the certificate expires"]


def unchecked(tls):
    """The TLS of a node that does not check its own certificate."""
    context = CredentialFiles(tls).current.client_context
    return SimpleNamespace(
        dialling_context=lambda: context, explain=explain, read=bool, objection=lambda *_: ""
    )


def node(number, tls):
    return Node(number, limits={"tls": tls}, address=f"127.0.0.1:{number}")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("make", "cause"),
    [
        (lambda ca, other: None, "the accepting node requires TLS"),
        (lambda ca, other: ca.client(), "has the names ['tester']"),
        (lambda ca, other: ca.client("holdfast-node-3", 0, HERE), "needs holdfast-node or holdfast-node-1"),
        (lambda ca, other: ca.client("holdfast-node-1", 0, ("far",)), "is not valid for '127.0.0.1'"),
        (lambda ca, other: ca.client("holdfast-node-1", -200, HERE), "has expired"),
        (lambda ca, other: ca.client("holdfast-node-1", 2, HERE), "not valid yet"),
        (
            lambda ca, other: other.client("holdfast-node-1", 0, HERE)._replace(ca=ca.authority.bundle),
            "CA file",
        ),
        (lambda ca, other: ca.client()._replace(cert=None, key=None), "certificate"),
    ],
)
def test_only_the_certificate_of_that_node_opens_a_link(ca, tmp_path, caplog, make, cause):
    """Both sides log the cause, and nothing about the sender is stored."""
    tls, admitted = make(ca, Certificates(tmp_path / "other")), []

    def sides():
        return {"node 2 at" in line for line in caplog.messages if cause in line}

    async def main():
        one, two = node(1, tls and unchecked(tls)), node(2, loaded(ca, ca.node()))
        two.members.admit = lambda *peer: admitted.append(peer)
        async with running(two, peers=(one,)):
            one.start(two)
            await until(lambda: len(sides()) == 2)
            await one.stop()
        assert (two.seen.events, two.addresses, admitted) == ([], [], [])

    asyncio.run(main())


@pytest.mark.slow
def test_a_link_carries_large_messages_and_is_renewed(ca):
    """With names of another CA's kind."""

    async def main():
        tls = loaded(ca, ca.node("a.cache.example.com") | {"node_names": "*.cache.example.com"})
        one, two = node(1, tls), node(2, tls)
        async with running(one, two):
            await one.seen.until_told("connected")
            for i, size in enumerate((0, 5 << 20, 16_380, 1)):
                one.transport.send(2, say(i, size), bulk=True)
                one.transport.flush()
            await two.seen.until_told("received", 4)
            assert two.seen.numbers() == [0, 1, 2, 3]
            two.transport.renew_links()
            await one.seen.until_told("connected", 2)

    asyncio.run(main())


def issued(folder, name, curve, days, issuer=""):
    """A certificate of openssl, which can also sign others. Returns its table [tls]."""
    cert, key = (str(folder / f"{name}.{ending}") for ending in ("crt", "key"))
    signer = ["-CA", f"{issuer}.crt", "-CAkey", f"{issuer}.key"] if issuer else []
    words = f"req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:{curve} -days {days} -subj /CN={name}"
    more = ["-addext", "subjectAltName=IP:127.0.0.1", "-out", cert, "-keyout", key, *signer]
    subprocess.run(["openssl", *words.split(), *more], cwd=folder, check=True, capture_output=True)
    return {"ca_file": str(folder / "root.crt"), "cert_file": cert, "key_file": key}


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")
def test_a_chain_of_another_tool_serves_and_ends_with_its_intermediate(tmp_path):
    """A key that only gRPC cannot use is refused, or clients would be locked out without a word."""
    issued(tmp_path, "root", "P-256", 900)
    issued(tmp_path, "middle", "P-256", 2, "root")
    table = issued(tmp_path, "holdfast-node", "P-384", 90, "middle")
    with (tmp_path / "holdfast-node.crt").open("a") as file:
        file.write((tmp_path / "middle.crt").read_text())
    config = config_of(tmp_path / "data", tls=table)

    async def main():
        tls = holdfast.Tls(*table.values())
        async with one_node(config), holdfast.connect(config.address, tls=tls, timeout_s=30) as client:
            await client.put("k", "v")

    asyncio.run(main())
    own = NodeCertificates(config)
    assert round((own.valid_until - own._loaded.needed[0][0].valid_from) / 86_400) == 2
    with pytest.raises(ConfigError, match="use RSA, P-256 or P-384"):
        NodeCertificates(config_of(tmp_path, tls=issued(tmp_path, "holdfast-node", "P-521", 9, "root")))


def node_of(folder, ca, **fields):
    return issue(folder, "holdfast-node", by=ca, usages=(SERVER, CLIENT), hosts=[LOOPBACK], **fields)


@pytest.mark.slow
def test_an_intermediate_is_the_anchor_for_grpc_and_for_ssl(tmp_path, caplog):
    """Its sister is not trusted, and the node logs why."""
    root = issue(tmp_path, "root")
    ours, sister = issue(tmp_path, "ours", by=root), issue(tmp_path, "sister", by=root)
    config = config_of(tmp_path / "data", tls=node_of(tmp_path, ours).table(ours))
    own, other = (issue(tmp_path, "admin", by=ca, usages=[CLIENT]).tls(ours) for ca in (ours, sister))

    async def main():
        async with one_node(config), holdfast.connect(config.address, tls=own, timeout_s=30) as client:
            await client.put("k", "v")
            with pytest.raises(holdfast.TlsError):
                await holdfast.connect(config.address, tls=other)

    asyncio.run(main())
    assert caplog.text.count("tls.refused") == 1


def test_files_that_only_grpc_rejects_are_not_used(tmp_path):
    """OpenSSL accepts both."""
    root = issue(
        tmp_path, "root", more=[x509.NameConstraints([x509.IPAddress(ip_network("127.0.0.0/8"))], None)]
    )
    for_key_agreement = x509.KeyUsage(*[False] * 4, True, *[False] * 4)

    with pytest.raises(
        ConfigError, match=r"gRPC, which nodes use to call each other, cannot .*\(.*name constraint.*\)"
    ):
        NodeCertificates(config_of(tmp_path, tls=node_of(tmp_path, root).table(root)))
    with pytest.raises(credentials.CredentialsError, match="digitalSignature"):
        CredentialFiles(issue(tmp_path, "a", by=root, usages=[CLIENT], more=[for_key_agreement]).tls(root))


def test_an_old_copy_of_the_root_locks_nobody_out(tmp_path, monkeypatch):
    """Whether it has expired or expires while the files are in use. The expiry is that of the last copy."""
    root = issue(tmp_path, "root", seconds=9e6)
    copies = [issue(tmp_path, "root", key=root.key, seconds=seconds) for seconds in (-1, 1000)]
    texts = [Path(each.file).read_bytes() for each in (*copies, root)]
    Path(root.file).write_bytes(b"".join(texts))
    own = NodeCertificates(config_of(tmp_path, tls=node_of(tmp_path, root).table(root)))
    assert own.valid_until == root.certificate.not_valid_after_utc.timestamp()

    files = CredentialFiles(holdfast.Tls(root.file))
    monkeypatch.setattr(credentials, "system", system_ahead(2000))
    assert files.reload().pem.ca.strip() == b"".join(texts[2:]).strip()
    monkeypatch.undo()
    with pytest.raises(credentials.CredentialsError, match=r"every CA in .* has expired"):
        CredentialFiles(holdfast.Tls(copies[0].file))


@pytest.mark.parametrize(
    ("node_hours", "ca_hours", "severities"),
    [
        pytest.param((0, 24), (0, 9000), [], id="fresh"),
        pytest.param((16, 8), (0, 9000), [], id="cert-manager renews it now"),
        pytest.param((19, 5), (0, 9000), ["warning"], id="overdue"),
        pytest.param((22, 2), (0, 9000), ["warning", "critical"], id="nearly expired"),
        pytest.param((0, 24), (9000, 240), ["warning"], id="fresh under an old CA"),
        pytest.param((9000, 47), (0, 9000), ["warning", "critical"], id="long-lived"),
    ],
)
def test_each_certificate_is_overdue_by_its_own_lifetime(tmp_path, node_hours, ca_hours, severities):
    """Each pair is the age and the time that is left."""
    root = issue(tmp_path, "root", age_s=3600 * ca_hours[0], seconds=3600 * ca_hours[1])
    leaf = node_of(tmp_path, root, age_s=3600 * node_hours[0], seconds=3600 * node_hours[1])
    now = leaf.certificate.not_valid_after_utc.timestamp() - 3600 * node_hours[1]

    own = NodeCertificates(config_of(tmp_path, tls=leaf.table(root)))

    assert [severity for severity, at_s in own.alert_times.items() if at_s < now] == severities
    assert bool(own.warnings()) == bool(severities)


def test_an_open_link_ends_with_its_certificate(ca):
    """Its hello, which holds the proof for forwarded calls, is forgotten."""

    async def main():
        first, second = loaded(ca, ca.node("holdfast-node-1")), loaded(ca, ca.node())
        one, two = node(1, first), node(2, second)
        async with running(one, two):
            await two.seen.until_told("connected")
            second.revoked = Revoked([Revocation(key=first.own.keys[0])])
            await two.seen.until_told("disconnected")
            assert two.transport.last_hello(1) is None

    asyncio.run(main())
