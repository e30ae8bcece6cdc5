"""`holdfast load redis://...` against real servers: the redis-server that is first in PATH."""

from __future__ import annotations

import json
import shutil
import socket
import subprocess
from contextlib import closing, suppress

import pytest
import redis
from holdfast_cli.files.errors import FileError
from holdfast_cli.files.redis import connections, servers, urls, values

from tests.integration.process_cluster import eventually
from tests.repo.sources import ROOT
from tests.unit.holdfast_cli.console import Console

# .ci/tools installs a current one.
SERVER = shutil.which("redis-server", path=ROOT / ".cache/redis/bin") or shutil.which("redis-server")
pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not SERVER, reason="apt-get install redis-server"),
]
HOUR_MS = 3_600_000
MIB = 1 << 20


def until(condition) -> None:
    def holds():
        with suppress(redis.ConnectionError):
            return condition()

    eventually(holds, "Redis has reached the state")


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Starts a server with these lines of configuration. The client has its `url`, `port` and `process`."""
    for name in urls.PASSWORD_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    processes = []

    def started(*lines: str, port: int = 0, flags: tuple[str, ...] = ()):
        port = port or free_port()
        home = tmp_path / str(len(processes))
        home.mkdir()
        (home / "conf").write_text("\n".join([f"port {port}", "bind 127.0.0.1", *lines, ""]))
        command = [SERVER, str(home / "conf"), *flags]
        processes.append(subprocess.Popen(command, cwd=home, stdout=subprocess.DEVNULL))
        client = redis.Redis("127.0.0.1", port, protocol=2, retry=None)
        client.url, client.port, client.process = f"redis://127.0.0.1:{port}", port, processes[-1]
        until(client.ping)
        return client

    yield started
    for process in processes:
        process.kill()
        process.wait()


def load(*arguments: str):
    """The result, and key -> (value, whole hours to live) afterwards."""
    console = Console()
    result = console.run("load", *arguments)
    items = map(json.loads, console.run("scan", "-o", "json").stdout.splitlines())
    return result, {
        item["key"]: (item.get("value", item.get("value_b64")), round((item.get("ttl_ms") or 0) / HOUR_MS))
        for item in items
    }


def fill(client, count: int) -> None:
    client.mset({f"k{number}": number for number in range(count)})


def reading(client, remark=None):
    return servers.Server(urls.parse(client.url, None), None).keys(remark)


def test_types_are_stored_as_those_of_a_snapshot(start):
    """With times to live. What cannot be stored is counted by cause, and other databases are named."""
    client = start()
    client.set("text", b"\xff\0", px=HOUR_MS)
    client.set("empty", "")
    client.hset("hash", "a", "1")
    client.pexpire("hash", 2 * HOUR_MS)
    client.rpush("list", "b", "a", "b")
    client.sadd("set", "y", "x")
    client.zadd("zset", {"a": 2, "b": 1.5, "c": float("inf")})
    client.xadd("stream", {"a": "b"})
    client.sadd("binary", b"\xff")
    client.set("elsewhere", 1)
    client.move("elsewhere", 3)

    result, stored = load(client.url, "-o", "json")

    assert stored == {
        "text": ("/wA=", 1), "empty": ("", 0), "hash": ('{"a":"1"}', 2), "list": ('["b","a","b"]', 0),
        "set": ('["x","y"]', 0), "zset": ('[["b",1.5],["a",2.0],["c","inf"]]', 0),
    }  # fmt: skip
    assert json.loads(result.stdout)["left_out"] == {
        "a stream is not stored": 1,
        "the set has binary data, which JSON cannot hold": 1,
    }
    assert (result.exit_code, "database 3 has 1 key and is not read" in result.stderr) == (1, True)
    assert load(f"{client.url}/3")[1] == {"elsewhere": ("1", 0)}
    assert set(load(client.url, "--match", "*set")[1]) == {"set", "zset"}


@pytest.mark.parametrize("lines", [(), ('rename-command MEMORY ""',)])
def test_large_collections_are_whole_or_left_out(start, monkeypatch, lines):
    """They take several pages. Hosted servers may lack MEMORY USAGE."""
    monkeypatch.setattr(values, "GROUP_BYTES", 32 << 10)
    client, items = start(*lines), [f"{number:05}" for number in range(6000)]
    client.rpush("list", *items)
    client.sadd("set", *items)
    client.hset("hash", mapping=dict.fromkeys(items, "v"))
    client.rpush("long", *["x" * 1000] * 2000)

    result, stored = load(client.url)

    assert {key: json.loads(value) for key, (value, _) in stored.items()} == {
        "list": items, "set": items, "hash": dict.fromkeys(items, "v"),
    }  # fmt: skip
    assert "b'long': a value must have at most" in result.stderr


def test_a_huge_value_is_not_fetched(start):
    """It would fill the memory of the command, and block the server."""
    client = start()
    client.setrange("string", 20 * MIB, "x")
    client.hset("hash", "field", bytes(20 * MIB))

    result, stored = load(client.url)

    assert (stored, "2: a value must have at most" in result.stderr) == ({}, True)
    assert client.info()["total_net_output_bytes"] < MIB


def test_a_password_is_used_and_never_shown(start, monkeypatch):
    """From the URL, escaped or not, or from the environment, for a user with the documented rights."""
    client = start(
        "user ann on >s3@c/r#t? ~* +@read +info +select", "user bob on >s3@c/r#t? ~k1 +@read +info"
    )
    fill(client, 3)
    client.config_set("requirepass", "other")
    at = f"127.0.0.1:{client.port}"

    good = [load(f"valkey://ann:{secret}@{at}") for secret in ("s3@c/r#t?", "s3%40c%2Fr%23t%3F")]
    refused = [load(f"redis://{login}{at}") for login in ("", "ann:s3cret@", "s3cret@")]
    monkeypatch.setenv("REDISCLI_AUTH", "s3@c/r#t?")
    good.append(load(f"redis://ann@{at}"))
    limited, _ = load(f"redis://bob@{at}")

    assert [len(stored) for _, stored in good] == [3, 3, 3]
    assert [(r.exit_code, "set REDISCLI_AUTH" in r.stderr) for r, _ in refused] == [(1, True)] * 3
    assert (limited.exit_code, "the user needs" in limited.stderr) == (1, True)
    assert not [result for result, _ in good + refused if "s3" in result.stdout + result.stderr]


def with_tls(folder, names: str):
    """A self-signed certificate for these names, a port, and the lines of configuration for both."""
    port = free_port()
    cert, key = folder / f"{port}.crt", folder / f"{port}.key"
    making = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={port} -addext subjectAltName={names}"
    subprocess.run([*making.split(), "-keyout", key, "-out", cert], check=True, capture_output=True)
    lines = f"tls-port {port}", f"tls-cert-file {cert}", f"tls-key-file {key}", "tls-auth-clients no"
    return cert, port, lines


def test_tls_is_verified(start, tmp_path):
    """The certificate must come from a known CA, and have the name of the host."""
    cert, port, lines = with_tls(tmp_path, "IP:127.0.0.1")
    fill(start(*lines), 1)

    assert len(load(f"rediss://127.0.0.1:{port}?ssl_ca_certs={cert}")[1]) == 1
    assert "certificate verify failed" in load(f"rediss://127.0.0.1:{port}")[0].stderr
    assert "mismatch" in load(f"rediss://localhost:{port}?ssl_ca_certs={cert}")[0].stderr


def test_only_the_url_turns_verification_off_and_this_is_reported(start, tmp_path):
    cert, port, lines = with_tls(tmp_path, "IP:127.0.0.1")
    fill(start(*lines), 1)
    url = f"rediss://localhost:{port}?"

    for query in ("ssl_cert_reqs=required", "ssl_cert_reqs=optional", "ssl_check_hostname=false"):
        assert "certificate verify failed" in load(url + query)[0].stderr
    assert "mismatch" in load(f"{url}ssl_ca_certs={cert}&ssl_cert_reqs=CERT_REQUIRED")[0].stderr
    for query in ("ssl_cert_reqs=none", f"ssl_ca_certs={cert}&ssl_check_hostname=False"):
        result, stored = load(url + query)
        assert (len(stored), "not verified" in result.stderr) == (1, True)


@pytest.mark.parametrize(
    ("names", "is_read"), [("DNS:localhost", True), ("IP:127.0.0.1", True), ("DNS:other", False)]
)
def test_a_primary_is_certified_for_its_ip_address_or_the_name_in_the_url(start, tmp_path, names, is_read):
    """Azure's clusters announce IP addresses, and their certificates have only the name."""
    cert, port, lines = with_tls(tmp_path, names)
    cluster = f"cluster-port {free_port()}", "cluster-announce-ip 127.0.0.1", f"tls-ca-cert-file {cert}"
    client = start(*lines, *cluster, "cluster-enabled yes", "tls-cluster yes")
    client.execute_command("CLUSTER ADDSLOTSRANGE", 0, 16383)
    address = urls.parse(f"rediss://localhost:{port}?ssl_ca_certs={cert}", None)

    with closing(connections.Connection(address.of_primary("127.0.0.1", port))) as primary:
        if is_read:
            primary.check()
        else:
            with pytest.raises(FileError, match="mismatch"):
                primary.check()
    assert (load(f"rediss://localhost:{port}?ssl_ca_certs={cert}")[0].exit_code == 0) is (
        "localhost" in names
    )


def test_a_unix_socket_is_read(start, tmp_path_factory):
    """As unix:///PATH."""
    path = tmp_path_factory.mktemp("r") / "s"
    fill(start(f"unixsocket {path}"), 2)

    assert len(load(f"unix://{path}?db=0")[1]) == 2


def test_a_key_that_vanishes_is_counted(start, monkeypatch):
    """It was listed, and is deleted before its value is read."""
    monkeypatch.setattr(values, "GROUP_BYTES", 1)
    client, causes = start(), []
    fill(client, 5)
    keys = reading(client, lambda _line, cause, _text: causes.append(cause))
    next(keys)
    client.flushall()

    assert (list(keys), causes) == ([], [servers.GONE] * 4)


def test_a_lost_connection_loses_no_key(start):
    """The scan goes on with its cursor."""
    client = start()
    fill(client, 3000)
    keys = reading(client)
    first = next(keys)

    assert client.client_kill_filter(_type="normal", skipme=True) == 1
    assert len({key.name for key in (first, *keys)}) == 3000


@pytest.mark.parametrize(("comes_back", "said"), [(True, r"^\S+ was restarted"), (False, "is lost")])
def test_a_server_that_ends_stops_the_load(start, monkeypatch, comes_back, said):
    """A new process would take the cursor, and skip keys."""
    monkeypatch.setattr(connections, "PAUSES_S", (0.0,))
    client = start()
    fill(client, 3000)
    keys = reading(client)
    next(keys)
    client.process.kill()
    client.process.wait()
    if comes_back:
        fill(start(port=client.port), 3000)

    with pytest.raises(FileError, match=said):
        list(keys)


def test_a_replica_is_read_only_when_it_has_the_keys(start):
    """Before its first synchronisation it answers like an empty server."""
    primary = start("repl-diskless-sync-delay 1000")
    fill(primary, 3)
    replica = start(f"replicaof 127.0.0.1 {primary.port}")

    early, _ = load(replica.url)
    primary.config_set("repl-diskless-sync-delay", 0)
    until(lambda: replica.info()["master_link_status"] == "up")

    assert (early.exit_code, early.stderr.startswith(f"Error: 127.0.0.1:{replica.port} is ")) == (1, True)
    assert len(load(replica.url)[1]) == 3


def test_a_sentinel_is_refused_with_the_address_of_the_primary(start):
    """It has no keys of its own."""
    primary = start()
    watcher = start(f"sentinel monitor app 127.0.0.1 {primary.port} 1", flags=("--sentinel",))

    result, _ = load(watcher.url)

    assert (result.exit_code, f"load from {primary.url} (app)" in result.stderr) == (1, True)


def test_a_cluster_is_read_whole_or_not_at_all(start):
    """Any node names all primaries. Slots that are missing or on the move would hide keys."""
    buses = free_port(), free_port()
    one, two = (start("cluster-enabled yes", f"cluster-port {bus}") for bus in buses)
    one.execute_command("CLUSTER ADDSLOTSRANGE", 0, 8000)
    partial, _ = load(one.url)
    two.execute_command("CLUSTER ADDSLOTSRANGE", 8001, 16383)
    one.execute_command("CLUSTER MEET", "127.0.0.1", two.port, buses[1])
    until(lambda: all(node.cluster("INFO")["cluster_state"] == "ok" for node in (one, two)))
    one.set("b", 1)
    two.set("a", 2)

    _, stored = load(two.url)
    one.execute_command("CLUSTER SETSLOT", 5, "MIGRATING", two.execute_command("CLUSTER MYID"))
    moving, nothing = load(two.url)

    assert "serves only 8001 of 16384 slots" in partial.stderr
    assert stored == {"a": ("2", 0), "b": ("1", 0)}
    assert (nothing, "is moving slots" in moving.stderr) == ({}, True)


def test_a_field_does_not_outlive_its_deadline(start):
    """A hash is stored if what is left of it ends at one moment."""
    client = start()
    if not client.command_list(pattern="hpexpire"):
        pytest.skip("fields expire from Redis 7.4 and Valkey 9 on")
    for key in ("past", "all", "some", "after the key"):
        client.hset(key, mapping={"user": "ann", "otp": "1"})
    for key, ttl_ms, *fields in (
        ("past", 1, "otp"),
        ("all", HOUR_MS, "user", "otp"),
        ("some", HOUR_MS, "otp"),
        ("after the key", 5 * HOUR_MS, "otp"),
    ):  # the lowest version of redis-py has no method for this
        client.execute_command("HPEXPIRE", key, ttl_ms, "FIELDS", len(fields), *fields)
    client.pexpire("after the key", 2 * HOUR_MS)
    until(lambda: not client.hexists("past", "otp"))

    result, stored = load(client.url)

    assert {key: (sorted(json.loads(value)), hours) for key, (value, hours) in stored.items()} == {
        "past": (["user"], 0), "all": (["otp", "user"], 1), "after the key": (["otp", "user"], 2),
    }  # fmt: skip
    assert "b'some': fields of the hash expire on their own" in result.stderr
