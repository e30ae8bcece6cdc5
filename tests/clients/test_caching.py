"""Get-or-load, markers and near caches in every package. The database and the Python SDK judge them."""

from __future__ import annotations

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from holdfast._shared.cached_values import ABSENT, LOADING, RESERVED, UNCLAIMED
from holdfast.patterns import BlockingCached

from tests.clients import near
from tests.clients.database import BROKEN, confirm_all
from tests.clients.driving import PACKAGES, PATIENT_MS, Failed, chosen, commands, frozen, plant, refusal
from tests.integration.process_cluster import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

packages = pytest.mark.parametrize("name", chosen(*PACKAGES))
HOUR = 3_600_000
FROM_MEMORY = {"level": "BOUNDED", "bound_ms": HOUR}


@pytest.fixture
def connect(driver):
    """Connects a client that does not mistake a busy machine for an outage."""
    clients = []

    def connected(*, at=driver, **settings):
        clients.append(at.connect(**{"namespace": "shop", "outage_timeout_ms": PATIENT_MS} | settings))
        return clients[-1]

    yield connected
    for client in clients:
        client("close")


@pytest.fixture
def cache(connect, database, key):
    def created(client=None, **settings):
        client = client or connect()
        client("cache", prefix=key, ttl_ms=HOUR, url=database.url, **settings)
        return client

    return created


def read(client, key="1"):
    return client("get_or_load", keys=[key])[0]


# ---- get-or-load ----


@packages
def test_many_callers_in_several_clients_cause_one_load(cache, database, stored, key):
    database.rows["1"] = 7
    with database.held():
        answers = [cache().send("get_or_load", keys=["1"] * 100) for _ in range(3)]
        database.await_reads(1)
    assert [answer.result(60) for answer in answers] == [[7] * 100] * 3
    assert database.reads == {"1": 1}
    assert json.loads(stored.get(f"{key}1").value) == {"version": 7}


@packages
def test_a_slow_load_keeps_its_claim(cache, database, stored, key):
    database.rows["1"] = 1
    with database.held():
        answers = [cache().send("get_or_load", keys=["1"]) for _ in range(2)]
        database.await_reads(1)
        stored.put(f"{key}alarm", "", ttl_ms=3500)
        eventually(lambda: not stored.get(f"{key}alarm").found, "a claim's time has passed")
    assert ([answer.result(60) for answer in answers], database.reads["1"]) == ([[1], [1]], 1)


@packages
def test_absence_is_cached_but_a_failure_is_not(cache, database, stored, key):
    client = cache(absent_ttl_ms=HOUR)
    assert (read(client), read(client), database.reads["1"]) == (None, None, 1)
    database.rows["2"] = BROKEN
    with pytest.raises(Failed, match="500"):
        read(client, "2")
    assert not stored.get(f"{key}2").found
    database.rows |= {"1": 1, "2": 2}
    client("invalidate")
    assert client("get_or_load", keys=["1", "2"]) == [1, 2]


@packages
def test_a_package_and_python_respect_each_others_claims(cache, database, stored, key):
    client, answers = cache(), []

    def load(row):
        answers.append(client.send("get_or_load", keys=[row]))
        assert client("get", key=key + row) is None
        return {"version": 5}

    python = BlockingCached(stored, prefix=key, load=load, ttl=3600, cache_timeout=60)
    assert (python.get("1"), answers[0].result(60), database.reads) == ({"version": 5}, [5], {})
    database.rows["2"] = 6
    with ThreadPoolExecutor() as pool, database.held():
        client.send("get_or_load", keys=["2"])
        database.await_reads(1)
        waiting = pool.submit(python.get, "2")
    assert waiting.result() == {"version": 6}


@packages
def test_an_undecodable_value_is_replaced_but_a_format_of_python_is_left_alone(cache, database, stored, key):
    stored.put_many({f"{key}1": "{not json", f"{key}2": RESERVED + b"tagged:[]"})
    client, database.rows = cache(), {"1": 1, "2": 2}
    assert (read(client), read(client), database.reads["1"]) == (1, 1, 1)
    assert (read(client, "2"), stored.get(f"{key}2").value) == (2, RESERVED + b"tagged:[]")


@packages
def test_an_outage_bypasses_the_cache_and_invalidations_follow(
    cache, connect, cluster, database, stored, key
):
    client = cache(connect(timeout_ms=2000, outage_timeout_ms=300), max_bypass_loads=2)
    database.rows = dict.fromkeys("123456", 1)
    eventually(lambda: read(client) and b"version" in (stored.get(f"{key}1").value or b""), "a cached row")
    database.rows["1"] = 2
    database.reads.clear()
    with frozen(cluster):
        with database.held():
            answer = client.send("get_or_load", keys=[*"123456"])
            database.await_reads(2)
            assert client.send("invalidate", key="1").exception(60).reason == "PENDING"
            assert database.reads.total() == 2
        assert answer.result(60) == [2, 1, 1, 1, 1, 1]
    eventually(lambda: not stored.get(f"{key}1").found, "the invalidation arrives")
    eventually(lambda: read(client) == 2 and stored.get(f"{key}1").found, "the cache is used again")


@packages
def test_a_rate_limit_is_not_treated_as_an_outage(cache, connect, database):
    database.rows["1"] = 1
    read(cache(connect(namespace="slow")))
    client = cache(connect(namespace="slow", outage_timeout_ms=1000))
    client("get", key="connected")
    assert (client("get_or_load", keys=["1"] * 80), database.reads["1"]) == ([1] * 80, 1)


@packages
def test_write_behind_gets_writes_but_no_loaded_values(name, cache, connect, cluster, database, stored, key):
    client, unaware = cache(write_behind=True), cache(connect(timeout_ms=1500, outage_timeout_ms=100))
    eventually(lambda: not unaware.send("get", key=key).exception(), "the client is connected")
    assert refusal(client, "cache_set", key="1", version=1) == "UNKNOWN_CONSUMER"
    stored.changes.create(name, prefix=key, stores=True)
    eventually(lambda: not client.send("cache_set", key="set", version=3).exception(), "the job is known")
    database.rows = {"loaded": 1, "removed": 1}
    assert client("get_or_load", keys=["loaded", "set"]) == [1, 3]
    client("cache_remove", key="removed")
    client("put", key=f"{key}copy", value="1", cached=True)
    client("remove", key=f"{key}uncached")

    assert refusal(read, unaware, "removed") == "DEADLINE"
    with frozen(cluster):
        refusal(read, unaware, "loaded")
    assert database.reads == {"loaded": 1}
    waiting = client.send("get_or_load", keys=["removed"])
    del database.rows["removed"]
    assert confirm_all(stored, name) == {f"{key}{row}".encode() for row in ("set", "removed", "uncached")}
    assert waiting.result(60) == [None]


# ---- markers ----


@packages
@pytest.mark.parametrize("marker", [LOADING, UNCLAIMED, ABSENT], ids=["loading", "unclaimed", "absent"])
def test_no_read_shows_a_marker(client, stored, key, marker):
    stored.put_many({f"{key}1": marker, f"{key}2": "v"})
    assert client("get", key=f"{key}1") is None
    assert client("get_many", keys=[f"{key}1", f"{key}2"]) == [None, "v"]
    assert client("scan", prefix=key) == [[f"{key}2", "v"]]
    assert client("txn", compares=[], then=[{"op": "get", "key": f"{key}1"}])["values"] == [None]
    watch = client.send("watch", prefix=key)
    eventually(lambda: len(watch.events) >= 3, "the snapshot")
    stored.put(f"{key}2", marker)
    eventually(lambda: len(watch.events) >= 4, "the change")
    assert [event["kind"] for event in watch.events] == ["START_OVER", "SNAPSHOT", "CAUGHT_UP", "DELETED"]


@packages
def test_a_key_that_seems_missing_can_be_created(client, stored, key):
    step = {"op": "put", "key": key, "value": "1"}
    for op, fields in (
        ("compare_and_set", {"key": key, "revision": "0", "value": "1"}),
        ("put", {"key": key, "if_absent": True, "value": "1"}),
        ("increment", {"key": key, "by": "1"}),
        ("txn", {"compares": [{"key": key, "exists": False}], "then": [step]}),
    ):
        stored.put(key, LOADING, ttl_ms=HOUR)
        assert client("get", key=key) is None
        client(op, **fields)
        assert stored.get(key).value == b"1", op


# ---- near caches ----


def warm(client, cluster, op, **fields):
    """Reads until the answer comes from memory, which a frozen node proves. Returns that answer."""

    def is_hit():
        client(op, **fields)
        with frozen(cluster):
            answer = client.send(op, **fields)
            return bool(wait([answer], 0.3).done)

    eventually(is_hit, "a hit in the near cache")
    return client(op, **fields)


@pytest.mark.parametrize("receive_values", [False, True])
def test_a_near_cache_follows_changes_and_its_own_writes(connect, cluster, stored, key, receive_values):
    client = connect(near={"prefixes": [key], "receive_values": receive_values})
    get = lambda: (client("get", key=key, **FROM_MEMORY) or {}).get("value")
    assert warm(client, cluster, "get", key=key, **FROM_MEMORY) is None
    for op, fields, value in (
        ("put", {"key": key, "value": "1"}, "1"),
        ("put", {"key": key, "value": "2"}, "2"),
        ("increment", {"key": key, "by": "1"}, "3"),
        ("txn", {"compares": [], "then": [{"op": "put", "key": key, "value": "4"}]}, "4"),
        ("delete_prefix", {"prefix": key}, None),
        ("put_many", {"items": {key: "5"}}, "5"),
        ("delete", {"key": key}, None),
    ):
        client(op, **fields)
        assert get() == value, op
        warm(client, cluster, "get", key=key, **FROM_MEMORY)
    for value in "67":
        stored.put(key, value)
        assert client("get", key=key, level="LINEARIZABLE")["value"] == value
        eventually(lambda value=value: get() == value, "the change arrives")


def test_a_near_cache_holds_the_settings_of_devices(connect, cluster, key):
    client, other = connect(namespace="fleet", near={"prefixes": [key]}), connect(namespace="fleet")
    request = {"device": f"{key}lamp", **FROM_MEMORY}
    get = lambda: json.loads(client("device_get_desired", **request) or "null")
    assert warm(client, cluster, "device_get_desired", **request) is None
    client("device_update", device=request["device"], desired='{"n": 1}')
    assert get() == {"n": 1}
    warm(client, cluster, "device_get_desired", **request)
    other("device_update", device=request["device"], desired='{"n": 2}')
    eventually(lambda: get() == {"n": 2}, "the change arrives")
    client("device_delete", device=request["device"])
    assert get() is None


def is_in_memory(client, cluster, **request):
    with frozen(cluster):
        return bool(wait([client.send("device_get_desired", **request)], 2).done)


def test_the_reports_of_others_leave_settings_in_memory_but_not_the_version(connect, cluster, key):
    client, other = connect(namespace="fleet", near={"prefixes": [key]}), connect(namespace="fleet")
    request = {"device": f"{key}lamp", **FROM_MEMORY}
    other("device_update", device=request["device"], desired='{"n": 1}')
    warm(client, cluster, "device_get_desired", **request)
    warm(client, cluster, "device_get", **request)

    version = other("device_report", device=request["device"], value='{"n": 1}')
    eventually(lambda: client("device_get", **request)["version"] == version, "the report arrives")

    assert is_in_memory(client, cluster, **request)


@packages
def test_an_own_report_leaves_settings_in_memory(connect, cluster, key):
    client = connect(namespace="fleet", near={"prefixes": [key]})
    request = {"device": f"{key}lamp", **FROM_MEMORY}
    client("device_update", device=request["device"], desired='{"n": 1}')
    warm(client, cluster, "device_get_desired", **request)

    for number in range(2):
        client("device_report", device=request["device"], value=json.dumps({"n": number}))

    assert is_in_memory(client, cluster, **request)


@packages
def test_get_or_load_uses_the_near_cache(cache, connect, cluster, database, key):
    assert refusal(cache, max_staleness_ms=HOUR) == "INVALID"
    client = cache(connect(near={"prefixes": [key]}), max_staleness_ms=HOUR)
    database.rows["1"] = 1
    assert warm(client, cluster, "get_or_load", keys=["1"]) == [1]
    database.rows["1"] = 2
    client("invalidate", key="1")
    assert (read(client), database.reads["1"]) == (2, 2)


def test_a_revocation_empties_the_near_cache(name, start, connect, cluster, stored, key):
    token = cluster.user(f"reader-{name}", f"read -n shop --prefix {key}")
    driver = start(name, cluster.endpoints, **cluster.tenant | {"HOLDFAST_TOKEN": token})
    client = connect(at=driver, near={"prefixes": [key]})
    stored.put(key, "secret")
    assert warm(client, cluster, "get", key=key, **FROM_MEMORY)["value"] == "secret"
    cluster.run(f"role revoke reader-{name} read -n shop --prefix {key}")
    stored.put("alarm", "", ttl_ms=near.BOUND_MS)
    eventually(lambda: not stored.get("alarm").found, "the bound has passed")
    assert refusal(client, "get", key=key, level="BOUNDED", bound_ms=near.BOUND_MS) == "PERMISSION_DENIED"
    eventually(lambda: client.send("get", key=key, **FROM_MEMORY).exception(), "even old hits have ended")


def test_no_hit_is_too_old(installed, tmp_path):
    drivers = commands(installed, chosen("python", *PACKAGES))

    verdicts = asyncio.run(near.check(tmp_path / "cluster", drivers, {}))

    assert {name: verdicts[name].problems for name in drivers} == {name: [] for name in drivers}


@pytest.mark.extended
def test_the_same_run_finds_a_cache_that_ignores_its_proof(installed, tmp_path):
    names = commands(installed, chosen("python", *PACKAGES))
    planted = {name: plant(name, installed(name), tmp_path) for name in names}

    verdicts = asyncio.run(near.check(tmp_path / "cluster", {}, planted))

    assert all(verdicts[f"planted {name}"].problems for name in names)
