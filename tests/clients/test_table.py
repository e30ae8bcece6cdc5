"""The scenarios that every client must pass.

What a client has written is read back by the Python SDK in this process, as `stored`.
"""

from __future__ import annotations

import base64
import itertools
import json
import random
import re
import signal
import subprocess
from concurrent.futures import wait
from pathlib import Path
from unittest.mock import ANY

import holdfast
import pytest
from holdfast.groups import Group
from holdfast.v1 import types_pb2
from holdfast_chaos.cluster.layout import free_ports

from tests.certificates import Certificates, variables
from tests.clients.driving import PACKAGES, Driver, Failed, chosen, commands, environment, refusal
from tests.integration.dev_cluster import CLI
from tests.integration.example_programs import ROOT
from tests.integration.process_cluster import eventually, running
from tests.release import package_surface, record, upgrade_steps
from tests.release.comparing import broken

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]  # the first installation takes most of it

packages = pytest.mark.parametrize("name", chosen(*PACKAGES))
HOUR = 3_600_000
INT64_MAX = 2**63 - 1
LEVELS = [
    {},
    *({"level": n} for n in ("LINEARIZABLE", "SESSION", "ANY")),
    {"level": "BOUNDED", "bound_ms": HOUR},
]


# ---- operations ----


def test_values_are_bytes_and_empty_is_not_absent(client, stored, key):
    """At each level, up to the largest value."""
    key += "\0\xff"
    assert client("get", key=key) is None
    for value in (b"", bytes(range(256)), b"x" * 2**20):
        revision = client("put", key=key, value=value.decode("latin-1"))
        assert stored.get(key.encode("latin-1"))[:3] == (value, int(revision), 0)
        for level in LEVELS:
            assert client("get", key=key, **level) == {
                "value": value.decode("latin-1"),
                "revision": revision,
                "ttl_ms": 0,
            }
    assert [client("delete", key=key) for _ in range(2)] == [True, False]


def writes_with_ttl(key):
    return {
        "put": {"key": key, "value": "1"},
        "increment": {"key": key, "by": "1"},
        "compare_and_set": {"key": key, "revision": "0", "value": "1"},
        "put_many": {"items": {key: "1"}},
        "touch": {"key": key},
    }


def test_each_write_passes_on_its_time_to_live(client, stored, key):
    """Also one of more than 32 bits."""
    for op, fields in writes_with_ttl(key).items():
        stored.put(key, "1") if op == "touch" else stored.delete(key)
        client(op, **fields, ttl_ms=2000 * HOUR)
        for left in (stored.get(key).ttl_ms, client("get", key=key)["ttl_ms"]):
            assert 1999 * HOUR < left < 2001 * HOUR, op


def test_a_write_obeys_its_condition(client, stored, key):
    """The revision 0 is a condition too."""
    assert refusal(client, "put", key=key, value="x", if_present=True) == "CONDITION_FAILED"
    first = client("put", key=key, value="1", if_absent=True)
    second = client("put", key=key, value="2", if_revision=first)
    third = client("compare_and_set", key=key, value="3", revision=second)
    for op, fields in (
        ("put", {"value": "x", "if_absent": True}),
        ("put", {"value": "x", "if_revision": first}),
        ("put", {"value": "x", "if_revision": "0"}),
        ("compare_and_set", {"value": "x", "revision": second}),
        ("delete", {"if_revision": second}),
        ("delete", {"if_revision": "0"}),
        ("increment", {"by": "1", "maximum": "0"}),
        ("increment", {"by": "-4", "minimum": "0"}),
    ):
        assert refusal(client, op, key=key, **fields) == "CONDITION_FAILED", (op, fields)
    assert stored.get(key).value == b"3"
    assert client("delete", key=key, if_revision=third)


def test_numbers_have_64_bits(client, stored, key):
    """And text is no number."""
    assert client("increment", key=key, by="2", initial=str(INT64_MAX - 2)) == str(INT64_MAX)
    assert client("increment", key=key, by=str(-INT64_MAX - 1)) == "-1"
    assert client("increment", key=key, by="0") == "-1"
    stored.put(key, "text")
    assert refusal(client, "increment", key=key, by="1") == "WRONG_TYPE"


def test_concurrent_writes_take_effect_once(client, key):
    """They overtake each other, which `answered_below` must allow for."""
    answers = [client.send("increment", key=key, by="1") for _ in range(200)]
    assert sorted(int(answer.result()) for answer in answers) == [*range(1, 201)]


def test_a_burst_of_puts_succeeds(client, stored, key):
    assert client("burst", count=3000, prefix=key, value="v") == {"succeeded": 3000, "failed": {}}
    assert stored.delete_range(prefix=key) == 3000


@pytest.mark.parametrize("name", chosen("node", "java"))  # their programs can make calls without waiting
def test_the_calls_of_a_key_take_effect_in_the_order_in_which_they_were_made(client, key):
    """The model is a dict."""
    rng, model, calls, expected = random.Random(1), {}, [], []
    for number in range(400):
        one, op = f"{key}{rng.randrange(3)}", rng.choice(("get", "get", "put", "increment", "delete"))
        fields = {"get": rng.choice(LEVELS[:3]), "put": {"value": str(number)}, "increment": {"by": "1"}}
        calls.append({"op": op, "key": one, **fields.get(op, {})})
        if op == "delete":
            expected.append(model.pop(one, None) is not None)
            continue
        if op != "get":
            model[one] = str(number if op == "put" else int(model.get(one, 0)) + 1)
        expected.append(None if op == "put" else model.get(one))

    answers = client("pipeline", calls=calls)

    assert [answer for answer in answers if "error" in answer] == []
    found = [answer.get("ok") for answer in answers]
    for call, result, wanted in zip(calls, found, expected, strict=True):
        if call["op"] == "get":
            assert (result and result["value"]) == wanted, call
        elif call["op"] != "put":
            assert result == wanted, call


def test_a_transaction_takes_one_branch(client, stored, key):
    """Keys of several shards are refused."""
    old, new, count = (f"{key}unit/{last}" for last in "abc")
    move = {
        "compares": [
            {"key": new, "exists": False},
            {"key": old, "revision": str(stored.put(old, "v").revision)},
        ],
        "then": [
            {"op": "put", "key": new, "value": "v"},
            {"op": "delete", "key": old},
            {"op": "increment", "key": count, "by": "5"},
        ],
        "otherwise": [{"op": "get", "key": each} for each in (old, new, count)],
    }
    assert client("txn", **move) == {"succeeded": True, "values": [None] * 3}
    assert client("txn", **move) == {"succeeded": False, "values": [None, "v", "5"]}
    spread = [{"op": "delete", "key": f"{key}{number}"} for number in range(20)]
    assert refusal(client, "txn", compares=[], then=spread, otherwise=[]) == "CROSS_SHARD"


@packages
def test_a_transaction_may_read_more_than_grpc_takes_by_default(client, stored, key):
    """Only a first attempt gets such values, and on a slow machine that may end too early."""
    stored.put(key, b"x" * 850_000)
    reads = {"compares": [], "then": [{"op": "get", "key": key}] * 5, "otherwise": []}
    eventually(lambda: not client.send("txn", **reads).exception(), "the answer arrives")


@pytest.mark.parametrize(("count", "size"), [(0, 0), (1, 0), (2100, 4), (7, 800_000)])
def test_many_keys_span_shards_and_messages(client, stored, key, count, size):
    """More rows and more bytes than one call takes. The neighbour of the prefix stays."""
    items = {f"{key}{number}": str(number).ljust(size)[:size] for number in range(count)}
    stored.put(key[:-1], "neighbour")
    client("put_many", items=items)
    assert {item.key.decode(): item.value.decode() for item in stored.scan(prefix=key)} == items
    assert client("get_many", keys=[key, *items], level="SESSION") == [None, *items.values()]
    assert sorted(map(tuple, client("scan", prefix=key))) == sorted(items.items())
    assert client("delete_prefix", prefix=key) == {"count": count, "isExact": True}
    assert [item.value for item in stored.scan(prefix=key[:-1])] == [b"neighbour"]


def test_a_watch_shows_a_snapshot_and_then_each_change(client, stored, key):
    """Of a prefix, and of one key. Closing the client ends it, and later calls."""
    one = f"{key}unit/a"
    stored.put(one, "1")
    watches = client.send("watch", prefix=one), client.send("watch", key=one)
    eventually(lambda: all(len(watch.events) >= 3 for watch in watches), "the snapshots")
    stored.put(one + "b", "2")
    stored.delete(one)
    eventually(lambda: all(watch.events[-1]["kind"] == "DELETED" for watch in watches), "the changes")
    wide, exact = (
        [" ".join(filter(None, map(e.get, ("kind", "key", "value")))) for e in w.events] for w in watches
    )
    assert exact == ["START_OVER", f"SNAPSHOT {one} 1", "CAUGHT_UP", f"DELETED {one}"]
    assert wide == [*exact[:3], f"PUT {one}b 2", exact[3]]
    client("close")
    eventually(lambda: all(watch.done() for watch in watches), "the watches end")
    assert refusal(client, "put", key=key, value="v")


def token_of(client):
    return types_pb2.Token.FromString(base64.b64decode(client("export_token")))


def give(client, token):
    client("import_token", token=base64.b64encode(token.SerializeToString()).decode())


def test_a_session_continues_in_another_client(driver, client, key):
    """The token has an entry for each shard."""
    for _ in range(2):
        client("put_many", items={f"{key}{number}": "v" for number in range(400)})
    token, other = token_of(client), driver.connect(namespace="shop")
    assert len(token.entries) == 16
    give(other, token)
    assert token_of(other) == token
    assert other("get", key=f"{key}0", level="SESSION")["value"] == "v"
    assert refusal(other, "import_token", token="/w==") in {"BAD_TOKEN", "INVALID"}


@pytest.mark.parametrize("raised", ["index", "group"])
def test_a_false_token_gives_the_latest_value_and_is_forgotten(client, stored, key, raised):
    client("put", key=key, value="old")
    token = token_of(client)
    setattr(token.entries[0], raised, 10**9)
    stored.put(key, "new")

    give(client, token)

    assert client("get", key=key, level="SESSION")["value"] == "new"
    assert [getattr(entry, raised) < 10**9 for entry in token_of(client).entries] == [True]


@packages
@pytest.mark.parametrize("writes_first", [False, True])
def test_a_token_of_another_cluster_is_refused(driver, client, key, writes_first):
    """A new client cannot tell yet, so its first SESSION read fails. It keeps what it has seen itself."""
    client("put", key=key, value="v")
    token, new = token_of(client), driver.connect(namespace="shop")
    assert refusal(give, new, types_pb2.Token(entries=token.entries)) == "BAD_TOKEN"
    token.cluster_id = "another"
    assert refusal(give, client, token) == "BAD_TOKEN"
    give(new, token)
    if writes_first:
        new("put", key=key, value="v")
    assert refusal(new, "get", key=key, level="SESSION") == "BAD_TOKEN"
    assert len(token_of(new).entries) == writes_first
    assert new("get", key=key, level="SESSION")["value"] == "v"


def test_a_token_keeps_the_latest_of_each_range(client, key):
    """Whatever the order in which it hears of splits and merges."""
    client("put", key=key, value="v")
    token, rng, latest = token_of(client), random.Random(1), {}
    for step in range(60):
        low, high = sorted(rng.sample(range(1, 12), 2))
        seen = (1000 + step // 8 + rng.randrange(3), rng.randrange(1, 50))
        del token.entries[:]
        token.entries.add(start=bytes([low]), end=bytes([high]), group=seen[0], index=seen[1])
        give(client, token)
        latest |= {place: max(seen, latest.get(place, seen)) for place in range(low, high)}
        entries = token_of(client).entries
        for place, expected in latest.items():
            assert max((e.group, e.index) for e in entries if e.start <= bytes([place]) < e.end) == expected
    assert len(entries) <= 20


@packages
def test_other_services_are_reached_on_the_channel(client):
    """With the tenant's token, so without the shard of `default`."""
    assert client("shards") == 16 + 1 + 3 + 1


@packages
def test_a_stub_on_the_channel_works_in_the_namespace_of_the_client(client, stored, key):
    stored.put(key, "in the shop")
    assert client("stub_get", key=key) == "in the shop"


# ---- device settings ----


@pytest.fixture
def fleet(driver):
    client = driver.connect(namespace="fleet")
    yield client
    client("close")


def test_device_settings_are_updated_and_deleted_under_a_condition(fleet, cluster, key):
    assert fleet("device_get", device=key) is None
    assert (
        fleet("device_update", device=key, desired='{"mode": "eco", "é": [1]}', if_version=0)["version"] == 1
    )
    assert (
        refusal(fleet, "device_update", device=key, desired='{"mode": "x"}', if_version=0)
        == "CONDITION_FAILED"
    )
    assert fleet("device_update", device=key, desired='{"mode": null}', if_version=1)["version"] == 2

    with cluster.connect(cluster.token, namespace="fleet") as judge:
        assert judge.devices.get(key).desired == {"é": [1]}
    for level in LEVELS:
        found = fleet("device_get", device=key, **level)
        assert (json.loads(found["desired"]), found["version"]) == ({"é": [1]}, 2)
    assert refusal(fleet, "device_delete", device=key, if_version=1) == "CONDITION_FAILED"
    assert [fleet("device_delete", device=key) for _ in range(2)] == [True, False]


@packages
def test_a_delete_without_conditions_reaches_a_device_that_is_not_cached(cluster, fleet, key):
    assert fleet("device_delete", device=key) is False
    assert fleet("device_delete", device=f"{key}-kept", if_version=1) is False

    with cluster.connect(cluster.token, namespace="fleet") as judge:
        assert [judge.devices.sync(name).full for name in (key, f"{key}-kept")] == [True, False]


@packages
def test_a_device_is_deleted_without_the_right_to_read(name, start, cluster, key):
    token = cluster.user(f"writer-{name}", "write -n fleet")
    driver = start(name, cluster.endpoints, **cluster.tenant | {"HOLDFAST_TOKEN": token})
    writer = driver.connect(namespace="fleet")
    writer("device_update", device=key, desired='{"mode": "eco"}')

    assert refusal(writer, "device_get", device=key) == "PERMISSION_DENIED"
    assert refusal(writer, "device_delete", device=key, if_version=2) == "CONDITION_FAILED"
    assert [writer("device_delete", device=key) for _ in range(2)] == [True, False]
    writer("close")


@packages
def test_a_device_keeps_the_newest_version_of_its_row(fleet, key):
    def stored():
        desired = fleet("device_get_desired", device=key, level="SESSION")
        return json.loads(desired), fleet("device_get", device=key).get("row_version", "")

    assert fleet("device_get_desired", device=key) is None
    fleet("device_update", device=key, desired='{"a": 1}')
    assert stored() == ({"a": 1}, "")
    for version, desired in (("0", {"b": 2}), (str(2**60 + 1), {})):
        assert not fleet("device_update_row", device=key, desired=json.dumps(desired), row_version=version)
        assert stored() == (desired, version)
    assert fleet("device_update_row", device=key, desired='{"late": 1}', row_version=str(2**60))
    assert stored() == ({}, str(2**60 + 1))


@packages
def test_a_live_row_brings_its_labels_and_a_reset_removes_an_own_value(cluster, fleet, key):
    assert not fleet("device_empty_row", device=key, value='{"site": "oslo"}', row_version="2")
    assert fleet("device_empty_row", device=key, value='{"site": "late"}', row_version="1")
    fleet("device_update", device=key, desired='{"net": {"mtu": 1}, "a": 1}')

    assert fleet("device_reset", device=key, value="net/mtu") == 3

    with cluster.connect(cluster.token, namespace="fleet") as judge:
        found = judge.devices.get(key)
    assert (found.desired, found.labels, found.row_deleted) == ({"a": 1}, {"site": "oslo"}, False)


@pytest.fixture(scope="module")
def layered(cluster):
    """Gives the device `mixed` a value from each source, and returns its API token.

    The device `mixed-full` has no room for a default.
    """
    below = Group("all", {"tz": "UTC", "hz": 50, "dim": 1, "net": {"mtu": 1500}}, prefix="mixed")
    site = Group("oslo", {"tz": "CET"}, labels={"site": "layered"}, priority=1)
    with cluster.connect(cluster.token, namespace="fleet") as judge:
        devices = judge.devices
        judge.groups.apply([below, site])
        devices.update("mixed", reported={"fan": 3})
        devices.update("mixed", {"dim": 2, "hz": None, "a/b": [1]}, labels={"site": "layered"})
        judge.groups.apply([Group("gone", {"fan": 9}, prefix="mix")], canary="100%")
        devices.sync("mixed")
        judge.groups.delete("gone")
        devices.sync("mixed")
        devices.update("mixed-full", {f"n{number}": 0 for number in range(1000)})
        judge.rollouts.start("boost", {"gain": 2}, devices=["mixed"])
        admin = environment(cluster.endpoints) | variables(cluster.tls._asdict())
        with subprocess.Popen([*CLI, "worker"], env=admin | {"HOLDFAST_TOKEN": cluster.token}) as worker:
            try:
                eventually(lambda: "gain" in devices.get("mixed").desired, "the rollout has written")
            finally:
                worker.kill()
    return cluster.user("mixed", "device -n fleet")


def test_a_device_says_where_each_value_comes_from(fleet, layered):
    expected = {
        "tz": ["group", "oslo"],
        "/net/mtu": ["group", "all"],
        "dim": ["own", ""],
        "a~1b": ["own", ""],
        "gain": ["rollout", "boost"],
        "fan": ["fallback", ""],
        "hz": ["unset", ""],
        "absent": None,
    }

    found = fleet("device_sources", device="mixed", paths=[*expected])

    assert dict(zip(expected, found["sources"], strict=True)) == expected
    assert found["rollouts"] == {"/gain": "boost", "/tz": ANY, "/net/mtu": ANY}
    assert (found["unset"], found["fallbacks"]) == (["/hz"], ["/fan"])
    assert {path: rest for path, *rest in found["defaults"]} == {
        "/tz": ["CET", "oslo", ANY, True, ""],
        "/net/mtu": [1500, "all", ANY, True, ""],
        "/dim": [1, "all", ANY, False, ""],
        "/hz": [50, "all", ANY, False, ""],
    }
    assert fleet("device_sources", device="missing", paths=[]) is None


def test_a_withheld_default_has_a_reason_and_is_selected(fleet, layered):
    found = fleet("device_sources", device="mixed-full", paths=["tz"])

    assert found["sources"] == [None]
    assert {(applies, "1000" in problem) for *_, applies, problem in found["defaults"]} == {(False, True)}
    assert [*fleet("device_list", prefix="mixed", default_problems=True)] == ["mixed-full"]


def test_a_source_that_is_hidden_is_unknown(name, start, cluster, fleet, layered):
    """A narrower view leaves it out, and a device may not learn its groups."""
    driver = start(name, cluster.endpoints, **cluster.tenant | {"HOLDFAST_TOKEN": layered})
    for client, view in ((fleet, {"is_narrow": True}), (driver.connect(namespace="fleet"), {})):
        found = client("device_sources", device="mixed", paths=["tz", "dim", "fan"], **view)
        assert found.pop("sources") == [["unknown", ""]] * 3
        assert not any(found.values())


def test_a_watch_of_a_device_resumes_with_what_was_missed(fleet, key):
    fleet("device_update", device=key, desired='{"a": 1}')
    first = fleet.send("device_watch", device=key)
    eventually(lambda: first.events, "the settings")
    fleet("device_update", device=key, desired='{"b": 2}')

    resumed = fleet.send("device_watch", device=key, since=first.events[0]["point"])

    eventually(lambda: len(first.events) == 2 and resumed.events, "the change")
    shown = [(event["kind"], json.loads(event["value"])) for event in (*first.events, *resumed.events)]
    assert shown == [("FULL", {"a": 1}), ("PATCH", {"b": 2}), ("PATCH", {"b": 2})]


# ---- bad arguments, limits and rights ----


def test_a_bad_argument_is_refused_and_changes_nothing(driver, client, stored, key):
    """No bad time to live becomes "never", and no empty prefix "everything"."""
    before = stored.put(key, "1", ttl_ms=HOUR).revision
    for op, fields in (
        *(
            (op, {**f, "ttl_ms": ttl})
            for op, f in writes_with_ttl(key).items()
            for ttl in (0, -1, 0.5, 10**12)
        ),
        ("delete_prefix", {"prefix": ""}),
        ("delete", {"key": ""}),
        ("get", {"key": ""}),
        ("get", {"key": "k" * 1025}),
        ("get", {"key": key, "level": "BOUNDED", "bound_ms": 0}),
        ("get", {"key": key, "level": "BOUNDED", "bound_ms": 2**32 + 5}),
        ("get_many", {"keys": [key, ""]}),
        ("put", {"key": key, "value": "x" * (2**20 + 1)}),
        ("put", {"key": key, "value": "x" * 5 * 2**20}),
        ("put", {"key": key, "value": "x", "if_absent": True, "if_present": True}),
    ):
        assert refusal(client, op, **fields) == "INVALID", (op, str(fields)[:200])
    assert stored.get(key).revision == before
    assert stored.get(key).ttl_ms
    for settings in ({"endpoints": "127.0.0.1:port"}, {"endpoints": ","}, {"timeout_ms": -1}):
        assert refusal(driver.connect, **settings) == "INVALID", settings


def test_a_limit_slows_calls_and_fails_none(driver, key):
    """Rows too."""
    client = driver.connect(namespace="slow")
    answers = [client.send("increment", key=key, by="1") for _ in range(40)]
    client("put_many", items={f"{key}{number}": "v" for number in range(5)})
    assert client("get_many", keys=[f"{key}{number}" for number in range(5)]) == ["v"] * 5
    assert sorted(int(answer.result()) for answer in answers) == [*range(1, 41)]


def test_a_tenant_gets_only_what_it_has_a_right_to(driver):
    """A refused row is neither absent nor stored."""
    default, narrow = driver.connect(), driver.connect(namespace="ordered")
    for op, fields in (
        ("get", {"key": "a"}),
        ("put", {"key": "a", "value": "v"}),
        ("watch", {"prefix": "a"}),
    ):
        assert refusal(default, op, **fields) == "PERMISSION_DENIED"
    for op, fields in (("put_many", {"items": dict.fromkeys("anz", "v")}), ("get_many", {"keys": [*"anz"]})):
        with pytest.raises(Failed, match="PERMISSION_DENIED"):
            narrow(op, **fields)
    assert narrow("delete_prefix", prefix="a")["count"] == 1


def test_the_file_of_the_token_is_read_again(name, installed, cluster, tmp_path):
    """And a node of another CA is not trusted."""
    ca, token = tmp_path / "ca.crt", tmp_path / "token"
    ca.write_bytes(Certificates(tmp_path / "other").authority.bundle.read_bytes())
    token.write_text(cluster.user(f"stranger-{name}") + "\n")
    given = {"HOLDFAST_TLS_CA": str(ca), "HOLDFAST_TOKEN": "", "HOLDFAST_TOKEN_FILE": str(token)}
    with Driver(installed(name).driver, cluster.endpoints, **cluster.tenant | given) as driver:
        assert refusal(driver.connect(1000, namespace="shop"), "get", key="k") != "PERMISSION_DENIED"
        ca.write_bytes(Path(cluster.tls.ca).read_bytes())
        client = driver.connect(namespace="shop")
        assert refusal(client, "get", key="k") in {"PERMISSION_DENIED", "UNKNOWN_NAMESPACE"}
        token.write_text(cluster.tenant["HOLDFAST_TOKEN"])
        cluster.run(f"user delete stranger-{name}")
        eventually(lambda: not client.send("get", key="k").exception(), "the new token is used")


def test_tls_checks_the_host(name, installed, driver, cluster):
    """The same node is refused under a name that its certificate does not have, unless that is replaced."""
    alias = cluster.endpoints.replace("127.0.0.1", "localhost")
    assert refusal(driver.connect(1000, endpoints=alias, namespace="shop"), "get", key="k")
    with Driver(
        installed(name).driver, alias, **cluster.tenant, HOLDFAST_TLS_SERVER_NAME="127.0.0.1"
    ) as told:
        assert told.connect(namespace="shop")("get", key="k") is None


def test_a_write_that_reached_no_node_is_refused(driver):
    """The error names the address."""
    nowhere = f"127.0.0.1:{free_ports(1)[0]}"
    with pytest.raises(Failed, match=f"(?s)REFUSED.*{nowhere}"):
        driver.connect(500, endpoints=nowhere)("put", key="k", value="v")


# ---- without TLS ----


def shifted_by(file):
    """The variables of a process whose wall clock is off by what the file says."""
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    if library is None:
        pytest.skip("not installed: apt-get install libfaketime")
    shift(file, "+0")
    flags = {
        "NO_CACHE": "1",
        "DONT_FAKE_MONOTONIC": "1",
        "FORCE_MONOTONIC_FIX": "0",
        "TIMESTAMP_FILE": str(file),
    }
    return {"LD_PRELOAD": str(library), "NO_FAKE_STAT": "1"} | {f"FAKETIME_{k}": v for k, v in flags.items()}


def shift(file, offset):
    file.with_suffix(".new").write_text(offset)
    file.with_suffix(".new").replace(file)


@packages
def test_the_program_of_the_readme_runs(name, installed, plain):
    """In a project of its own."""
    _, program, prints = installed(name)
    with subprocess.Popen(
        program, stdout=subprocess.PIPE, text=True, env=environment(plain.endpoints)
    ) as process:
        try:
            assert any(re.search(prints, line) for line in process.stdout)
        finally:
            process.kill()


@packages
def test_renew_tells_whether_the_key_exists(client, stored, key):
    assert client("renew", key=key, ttl_ms=HOUR) is False
    stored.put(key, "v")
    assert client("renew", key=key, ttl_ms=HOUR) is True
    assert stored.get(key).ttl_ms


@packages
def test_another_client_resumes_a_watch_from_its_point(driver, client, stored, key):
    has_caught_up = lambda watch: watch.events and watch.events[-1]["kind"] == "CAUGHT_UP"
    stored.put(f"{key}seen", "1")
    earlier = driver.connect(namespace="shop")
    first = earlier.send("watch", prefix=key)
    eventually(lambda: has_caught_up(first), "the snapshot")
    earlier("close")
    stored.put(f"{key}missed", "2")
    second = client.send("watch", prefix=key, point=first.events[-1]["point"])
    eventually(lambda: has_caught_up(second), "the missed change")
    assert [(event["kind"], event["key"]) for event in second.events[:-1]] == [("PUT", f"{key}missed")]


def test_a_stub_with_the_service_config_waits_out_a_limit(name, start, plain, key):
    """Without its retry policy, many of these calls fail. A repeat under a key gets the first answer."""
    stub = start(name, plain.endpoints).connect_bare(plain.endpoints)
    calls = [{"key": key, "namespace": "slow", "idempotency_key": f"call-{number}"} for number in range(60)]
    first = stub("bare_increment", **calls[0])
    answers = [stub.send("bare_increment", **call) for call in calls]
    assert answers[0].result() == first
    assert sorted(int(answer.result()) for answer in answers) == [*range(1, 61)]


def test_a_write_without_an_answer_is_unknown(name, start, plain, key):
    """It waits in the socket of a frozen node."""
    client = start(name, plain.endpoints).connect(1500)
    eventually(lambda: not client.send("put", key=key, value="1").exception(), "the client is connected")
    plain.nodes[1].signal(signal.SIGSTOP)
    try:
        items = {f"{key}other": "1"}  # a write of the same key may wait for the first, and is then never sent
        answers = client.send("increment", key=key, by="1"), client.send("put_many", items=items)
        assert [answer.exception(60).outcome for answer in answers] == ["UNKNOWN"] * 2
    finally:
        plain.nodes[1].signal(signal.SIGCONT)


@packages
def test_a_cancelled_write_is_unknown_only_if_it_was_sent(name, start, plain, key):
    """The caller does not wait for the timeout, and the client stays usable."""
    client = start(name, plain.endpoints).connect(300_000)
    client("put", key=key, value="1")
    assert refusal(client, "cancelled_put", key=key, value="2", after_ms=0) == "STOPPED"
    assert client("get", key=key)["value"] == "1"
    plain.nodes[1].signal(signal.SIGSTOP)
    try:
        assert (
            client.send("cancelled_put", key=key, value="3", after_ms=800).exception(60).outcome == "UNKNOWN"
        )
    finally:
        plain.nodes[1].signal(signal.SIGCONT)
    client("put", key=key, value="4")


def test_a_watch_outlasts_a_silent_node(installed, start, plain, key):
    """Each package leaves the call after at most 8 s. Its user sees nothing of that."""
    drivers = {name: start(name, plain.endpoints) for name in commands(installed, chosen(*PACKAGES))}
    watches = {name: driver.connect().send("watch", key=key) for name, driver in drivers.items()}
    eventually(lambda: all(len(watch.events) == 2 for watch in watches.values()), "the snapshots")
    plain.nodes[1].signal(signal.SIGSTOP)
    try:
        wait(watches.values(), timeout=9)
    finally:
        plain.nodes[1].signal(signal.SIGCONT)
    assert {name: watch.exception() for name, watch in watches.items() if watch.done()} == {}
    with holdfast.connect_blocking(plain.endpoints, timeout_s=60) as judge:
        judge.put(key, "v")
        eventually(lambda: all(w.events[-1]["kind"] == "PUT" for w in watches.values()), "the change")
    for name, watch in watches.items():
        assert [event["kind"] for event in watch.events] == ["START_OVER", "CAUGHT_UP", "PUT"], name


@pytest.mark.parametrize("name", chosen("python", "node", "java"))  # Go reads the clock without libc
def test_the_clock_of_a_client_may_jump(name, installed, plain, tmp_path, key):
    """In both directions."""
    with Driver(installed(name).driver, plain.endpoints, **shifted_by(tmp_path / "clock")) as driver:
        client = driver.connect()
        for count, offset in enumerate(("+0", "+5h", "-5h"), 1):
            shift(tmp_path / "clock", offset)
            assert client("increment", key=key, by="1") == str(count)


@pytest.fixture(scope="module")
def shifted(tmp_path_factory):
    home = tmp_path_factory.mktemp("shifted")
    with running(home, nodes=1, environment=shifted_by(home / "clock")) as started:
        started.hours = itertools.count(1)
        yield started


@packages
def test_a_client_may_sleep_for_an_hour(name, start, plain, shifted, key):
    """To a machine that was suspended, the cluster's time has jumped. The SDK's clock counts such a time."""
    client = start(name, plain.endpoints).connect(endpoints=shifted.endpoints)
    with holdfast.connect_blocking(shifted.endpoints, timeout_s=60) as judge:
        for op, fields in (("put_many", {"items": {key: "1"}}), ("increment", {"key": key, "by": "1"})):
            client("put", key="alarm", value="", ttl_ms=HOUR // 2)
            shift(shifted.home / "clock", f"+{next(shifted.hours)}h")
            eventually(lambda: not judge.get("alarm").found, "the hour has passed")
            client(op, **fields)
        assert judge.get(key).value == b"2"


# ---- releases ----


@packages
def test_the_upgrade_steps_name_each_break_of_a_package(installed, name):
    """It is in this file because the installation has compiled what the description needs."""
    installed(name)
    then = record.read(record.package_part(name))

    upgrade_steps.require_named(broken(then, package_surface.PACKAGES[name](ROOT)))
