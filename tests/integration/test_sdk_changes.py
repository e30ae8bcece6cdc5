"""`client.changes`, and the patterns beside a consumer that stores. Most tests also run on the fake."""

from __future__ import annotations

import asyncio
import dataclasses
import datetime as dt
import gc
import json
import re
import threading
from contextlib import closing

import holdfast
import pytest
from click.testing import CliRunner
from holdfast import EventKind, HoldfastError, Reason, Step
from holdfast._shared.cached_values import LOADING
from holdfast.patterns import BadValueError, BlockingCached, Cached, Lock, NotStoredError, RateLimit
from holdfast.patterns._caching import caching
from holdfast.testing import FakeBlockingClient
from holdfast_cli.app import root

from tests.hashed_keys import hashed
from tests.integration.process_cluster import ROOT, ProcessCluster, eventually
from tests.integration.secured_cluster import command

pytestmark = pytest.mark.slow

PUT, DELETED = EventKind.PUT, EventKind.DELETED


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with closing(ProcessCluster(tmp_path_factory.mktemp("sdk-changes"))) as started:
        started.start(init=True)
        command(started, "plan pause merge balance split-by-load")
        command(started, "namespace create shop --noevict")
        yield started


@pytest.fixture
def real(cluster):
    with holdfast.connect_blocking(cluster.endpoints, namespace="shop", timeout_s=60) as client:
        yield client
        for consumer in client.changes.list():
            client.changes.drop(consumer.name, discard=True)
        client.delete_range(all_keys=True)


@pytest.fixture(params=["nodes", "fake"])
def client(request):
    if request.param == "nodes":
        yield request.getfixturevalue("real")
    else:
        with FakeBlockingClient() as fake:
            yield fake


def storing(client, prefix=""):
    """Creates the consumer `db`, and waits until the client has been told of it."""
    client.changes.create("db", prefix=prefix, stores=True)
    eventually(lambda: client._client._backend.stored_prefixes(client.namespace), "the news of the consumer")


def drained(client, name="db", refusing=(), **how):
    """Confirms one round, and returns its changes."""
    found = {}

    def handle(page):
        found.update((change.key.decode(), change.value) for change in page.changes)
        return {change.key: "too long" for change in page.changes if change.key.decode() in refusing}

    client.changes.follow(name, handle, once=True, **how)
    return found


def reason_of(call, *arguments, **named):
    with pytest.raises(HoldfastError) as raised:
        call(*arguments, **named)
    return raised.value.reason


# ---- consumers ----


def test_a_consumer_gets_a_copy_and_then_the_latest_change_of_each_key(client):
    """Pages are smaller than the copy, so that some are read ahead."""
    client.put_many({f"a/{n}": "old" for n in range(25)} | {"b": "other"})
    client.changes.create("c", prefix="a/", copies=True)
    assert client.changes.take("c").changes[0].copied
    assert drained(client, "c", limit=10) == {f"a/{n}": b"old" for n in range(25)}

    client.put("a/1", "new")
    client.put("a/1", "newest")
    client.delete("a/2")
    page = client.changes.take("c")
    assert [change[:3] for change in page.changes] == [(PUT, b"a/1", b"newest"), (DELETED, b"a/2", None)]
    client.put("a/2", "again")
    assert client.changes.confirm(page) == 1
    assert drained(client, "c") == {"a/2": b"again"}
    assert drained(client, "c") == {}


def marks(client, **how):
    page = client.changes.take("db", **how)
    return {
        each.key.decode(): (each.value, bool(each.removed_at), each.counted_from) for each in page.changes
    }


def test_a_write_is_marked_until_the_removal_before_it_is_confirmed(client):
    """Also within a transaction, after a refusal, and if the key changes while its page is applied."""
    storing(client)
    client.remove("a")
    client.put("a", "1")
    client.txn(then=[Step.remove("b"), Step.put("b", "1")])
    drained(client, refusing="a")
    assert marks(client, refused=True) == {"a": (b"1", True, None)}
    client.put("a", "2")
    client.txn(then=[Step.remove("b"), Step.put("b", "2")])
    assert marks(client) == dict.fromkeys("ab", (b"2", True, None))

    page = client.changes.take("db")
    client.put("a", "3")
    client.changes.confirm(page)
    assert marks(client) == {"a": (b"3", False, None)}


def test_a_counter_says_where_it_began_unless_its_row_is_known(client):
    """One that has left the cache continues from its queued write."""
    client.put("older", "7")
    storing(client)
    client.put("stored", "20")
    drained(client)
    client.put("queued", "500")
    client.delete("queued")
    for key in ("older", "stored", "queued", "new", "new", "set"):
        client.increment(key)
    client.put("set", "9")

    assert marks(client) == {
        "older": (b"8", False, 7), "stored": (b"21", False, None), "queued": (b"501", False, None),
        "new": (b"2", False, 0), "set": (b"9", False, None),
    }  # fmt: skip


def test_a_discarded_write_is_never_taken_for_its_row(client):
    """Neither by `wait` nor by the next increment. Nor is a write that was dropped with its queue."""
    storing(client)
    client.put("dropped", "1")
    client.changes.drop("db", discard=True)
    storing(client)
    client.increment("n")
    drained(client, refusing="n")
    client.changes.confirm(client.changes.take("db", refused=True), discard=True)

    assert reason_of(client.changes.wait, "dropped") is Reason.UNKNOWN_CONSUMER
    assert reason_of(client.changes.wait, "n") is Reason.NOT_STORED
    client.increment("n")
    assert marks(client) == {"n": (b"2", False, 1)}
    drained(client)
    client.changes.wait("n")


def test_a_second_reader_waits_until_the_first_has_ended(client):
    """The leases are so long that only their release lets it go on."""
    client.changes.create("c")
    client.put("k", "old")
    applied = []

    def read(handle):
        client.changes.follow("c", handle, once=True, lease_s=600)

    def apply(page):
        applied.extend(change.value for change in page.changes)

    def slowly(page):
        client.put("k", "new")
        second.start()
        second.join(0.5)
        apply(page)

    second = threading.Thread(target=read, args=(apply,), daemon=True)
    read(slowly)
    second.join(60)
    assert applied == [b"old", b"new"]


def test_a_slow_reader_keeps_its_lease_and_a_frozen_one_learns_of_its_loss(cluster):
    """Its page is in the second shard, and that is split meanwhile. The frozen one confirms nothing."""
    command(cluster, "namespace create leased")

    def split(key):
        line = f"shard split {command(cluster, 'shard list -n leased')[-1]['group']} --at {key} --wait"
        eventually(lambda: "error" not in command(cluster, line, None), line)

    async def handle(page):
        await asyncio.to_thread(split, "p")
        with pytest.raises(HoldfastError, match="is being read by"):
            await asyncio.to_thread(other.changes.take, "c", start=b"p", timeout_s=6)
        with pytest.raises(ZeroDivisionError):  # this call blocks the loop that renews
            other.changes.follow("c", lambda page: 1 / 0)

    async def read():
        async with holdfast.connect(cluster.endpoints, namespace="leased", timeout_s=60) as first:
            await first.changes.follow("c", handle, lease_s=4)

    with holdfast.connect_blocking(cluster.endpoints, namespace="leased", timeout_s=60) as other:
        split("g")
        other.changes.create("c")
        other.put("x", "1")
        with pytest.raises(HoldfastError, match="another reader has taken over"):
            asyncio.run(read())
        assert drained(other, "c") == {"x": b"1"}


def test_no_reader_takes_the_changes_of_write_behind(real):
    """`wait` would call them stored."""
    real.changes.create("write-behind.users", stores=True)
    with pytest.raises(HoldfastError, match="belongs to a job"):
        drained(real, "write-behind.users")


def test_a_page_whose_handler_raises_stays_in_the_queue(client):
    """The caller gets the exception itself. So does one who refuses a key that the page does not have."""
    client.changes.create("c")
    client.put("k", "v")

    with pytest.raises(ZeroDivisionError):
        client.changes.follow("c", lambda page: 1 / 0)
    with pytest.raises(holdfast.InvalidError, match="not a key of the page"):
        client.changes.follow("c", lambda page: {"K": "a mistake"})
    assert drained(client, "c") == {"k": b"v"}


@pytest.mark.parametrize(
    ("settings", "field"),
    [
        ({"name": "Search Index"}, "name"),
        ({"name": "c", "prefix": "p" * 1025}, "prefix"),
        ({"name": "c", "starts_over": True}, "starts_over"),
        ({"name": "c", "starts_over": True, "copies": True, "stores": True}, "starts_over"),
    ],
)
def test_a_bad_setting_of_a_consumer_is_named(client, settings, field):
    """The fake refuses what nodes refuse."""
    with pytest.raises(holdfast.InvalidError, match=field):
        client.changes.create(**settings)


def test_a_consumer_that_is_created_again_keeps_its_size(client):
    """A program creates its consumer at each start, also after an operator has raised the size."""
    client.changes.create("c", bytes_max=200 << 20)
    client.changes.create("c")

    assert [each.bytes_max for each in client.changes.list()] == [200 << 20]


def test_a_consumer_has_the_incarnation_of_its_cluster(client):
    created, (listed,) = client.changes.create("c"), client.changes.list()

    assert created.incarnation == listed.incarnation == client.changes.take(created).incarnation
    assert reason_of(client.changes.take, created._replace(incarnation=7)) is Reason.BAD_TOKEN


def test_errors_of_a_consumer_that_stores_name_their_cause(client):
    """A late wait names the key, a wrong result the handler, and a transaction the write that it hides."""
    storing(client)
    client.put("k", "v")

    with pytest.raises(holdfast.DeadlineError, match=f"{hashed('k')} is not known to be stored"):
        client.changes.wait("k", timeout_s=0.2)
    with pytest.raises(holdfast.InvalidError, match="the result of `handle`"):
        client.changes.follow("db", lambda page: True)
    assert reason_of(client.txn, [], [Step.put("t", "v"), Step.delete("t")]) is Reason.INVALID
    assert drained(client) == {"k": b"v"}


def test_closing_the_client_ends_its_follow(client, caplog):
    """That is how another thread stops a consumer. Nothing is logged."""
    own = FakeBlockingClient() if isinstance(client, FakeBlockingClient) else None
    own = own or holdfast.connect_blocking(client._client._backend.streams.endpoints, namespace="shop")
    own.changes.create("c")
    closer = threading.Timer(0.1, own.close)  # most likely while `follow` waits

    with pytest.raises(holdfast.ClientUnusableError):
        own.changes.follow("c", print, on_round=lambda _: closer.ident or closer.start(), wait_s=10)
    closer.join()
    gc.collect()
    assert "never retrieved" not in caplog.text


def test_a_consumer_that_was_dropped_and_created_again_is_not_followed(client):
    """The changes in between would be missing."""
    first = client.changes.create("c")
    client.put("k", "v")
    assert reason_of(client.changes.drop, "c") is Reason.CONDITION_FAILED
    client.changes.drop("c", discard=True)
    client.changes.create("c")

    assert reason_of(client.changes.follow, first, print) is Reason.UNKNOWN_CONSUMER


def test_only_a_removal_deletes_a_row(client):
    """Also in a transaction, for an absent key, and for a device."""
    client.put_many({"deleted": "v", "removed": "v"})
    client.devices.update("lamp", {"on": True})
    storing(client)

    client.delete("deleted")
    assert client.remove("removed")
    assert not client.remove("absent")
    client.txn([], [Step.remove("step")])
    client.devices.delete("lamp")

    assert drained(client) == dict.fromkeys(["removed", "absent", "step", "lamp"])


def test_deleting_a_device_that_is_not_cached_removes_its_row(client):
    storing(client)

    for _ in range(2):  # the second one finds a tombstone
        assert not client.devices.delete("lamp")
        assert drained(client) == {"lamp": None}
    assert client.devices.get("lamp") is None
    assert client.devices.sync("lamp").full


def test_a_wait_ends_with_the_outcome_of_the_write(client):
    """It is stored, refused, still queued, or of a key that nobody stores."""
    storing(client, "a/")
    good, bad = client.put("a/good", "v"), client.put("a/bad", "v")
    assert reason_of(client.changes.wait, "a/good", good.revision, timeout_s=0.2) is Reason.DEADLINE
    assert reason_of(client.changes.wait, "b") is Reason.UNKNOWN_CONSUMER

    drained(client, refusing={"a/bad"})
    client.changes.wait("a/good", good.revision)
    with pytest.raises(holdfast.RefusedError, match="too long"):
        client.changes.wait("a/bad", bad.revision)
    assert drained(client) == {}
    assert drained(client, refused=True) == {"a/bad": b"v"}
    client.changes.wait("a/bad", bad.revision)


# ---- patterns ----


@dataclasses.dataclass
class Order:
    total: int
    day: dt.date


def test_nothing_that_patterns_write_reaches_a_consumer_that_stores(client, cluster, tmp_path):
    """Its prefix covers all keys. The client was connected before the consumer existed."""
    cache = BlockingCached(
        client, prefix="c/", ttl=60, load=lambda key: f"row {key}", tags=lambda key: ["t"], cache_timeout=30
    )
    storing(client)

    async def guard(inner):
        async with Lock(inner, "job").hold():
            assert await RateLimit(inner, prefix="calls", limit=5, per=60, cache_timeout=30).take("alice")

    assert cache.get_many([1, 2]) == ["row 1", "row 2"]
    with pytest.raises(holdfast.InvalidError, match="write_behind"):
        cache.set(3, "set")
    assert [cache.fetch(key).source for key in (1, 2)] == ["cluster"] * 2
    cache.invalidate(1)
    cache.invalidate_tags("t")
    cache.invalidate_all()
    client.run(guard)
    (rows := tmp_path / "rows.jsonl").write_text('{"key": "warm", "value": "v"}')
    assert command(cluster, f"warm --file {rows} --ttl 1m -n shop")["added"] == 1

    assert drained(client) == {}


def test_a_cache_writes_plain_json_and_removes_rows(client):
    """A hit has the loader's type again. A value that would lose its type is refused."""

    def load(key) -> Order | None:
        raise AssertionError("all are hits")

    orders = BlockingCached(client, prefix="o/", ttl=60, load=load, write_behind=True, cache_timeout=30)
    order = Order(5, dt.date(2030, 1, 2))
    assert reason_of(orders.set, 1, order) is Reason.UNKNOWN_CONSUMER
    storing(client, "o/")

    orders.set(1, order, ttl=30)
    orders.remove(2)
    assert orders.get(1) == order
    with pytest.raises(BadValueError, match="return type"):
        BlockingCached(client, prefix="o/", ttl=60, write_behind=True, cache_timeout=30).set(3, order)
    orders.invalidate(1)

    assert drained(client) == {"o/1": b'{"total":5,"day":"2030-01-02"}', "o/2": None}


@pytest.mark.parametrize("change", ["write", "removal", "refresh"])
def test_a_load_waits_for_the_change_that_is_queued(client, change):
    """The row is old until the consumer has run. The cache does not know of write-behind by an option."""
    table, loaded = {"1": "old"}, []
    storing(client, "o/")

    async def load(key):
        loaded.append(table.get(key))
        return loaded[-1]

    async def scenario(inner):
        cache = Cached(inner, prefix="o/", ttl=0.05, stale_for=600, load=load, cache_timeout=30)
        await (inner.remove("o/1") if change == "removal" else inner.put("o/1", '"new"', ttl=600))
        if change == "write":
            await cache.invalidate("1")  # as an eviction or an expiry
        is_waiting, wait = asyncio.Event(), type(inner.changes).wait

        async def observed(*arguments, **named):
            is_waiting.set()
            await wait(*arguments, **named)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(type(inner.changes), "wait", observed)
            getting = asyncio.create_task(cache.get("1"))
            await asyncio.wait_for(is_waiting.wait(), 30)
        table["1"] = None if change == "removal" else "new"
        await inner.changes.follow("db", lambda page: None, once=True)
        value = await getting
        await cache.settled()
        return value

    assert client.run(scenario) == table["1"]
    assert loaded == [table["1"]]


def test_a_key_whose_write_was_refused_is_loaded_but_not_cached(client):
    """An operator may still have the write tried again."""
    storing(client, "o/")
    cache = BlockingCached(
        client, prefix="o/", ttl=60, load=lambda key: "old", write_behind=True, cache_timeout=30
    )
    cache.set(1, "bad")
    drained(client, refusing={"o/1"})
    assert cache.get(1) == "bad"
    cache.invalidate(1)

    assert (cache.get(1), client.get("o/1").value) == ("old", None)
    cache.set(1, "good")
    assert cache.get(1) == "good"


def test_a_cache_with_write_behind_fails_without_its_cluster():
    """It neither drops a write nor reads the database, although it has never been told of a consumer."""
    with holdfast.connect_blocking("127.0.0.1:1", wait=False, timeout_s=0.2) as lost:
        cache = BlockingCached(lost, prefix="o/", ttl=60, load=lambda key: "old", write_behind=True)
        with pytest.raises(holdfast.RefusedError):
            cache.set(1, "new")
        with pytest.raises(NotStoredError):
            cache.get(1)


def test_the_marker_of_an_older_sdk_is_refused(real):
    """It has no flag. Without a marker that SDK stores nothing, so no loaded row is written back."""
    storing(real)

    with pytest.raises(holdfast.RefusedError, match="SDK"):
        real.compare_and_set("k", 0, LOADING)


def test_a_client_without_a_stream_takes_any_key_for_stored(real):
    """It cannot have heard of a consumer that was created meanwhile."""

    async def write(inner):
        session = inner._backend
        session._stored = {}
        ended = [stream.ended.wait() for stream in session.streams.by_address.values()]
        for stream in session.streams.by_address.values():
            stream.abandon("the test has ended it")
            stream.ready = False
        await caching(inner).put("k", "v")
        await asyncio.gather(*ended)

    storing(real)
    real.run(write)

    assert drained(real) == {}


# ---- the command line ----


def test_the_command_line_prints_and_confirms_changes(cluster, real):
    """Without --confirm they stay. A --wait that fails does not say that nothing was changed."""

    def read(*flags):
        words = ["consumer", "read", "db", "-n", "shop", "-o", "json", "--endpoints", cluster.endpoints]
        lines = CliRunner().invoke(root, [*words, *flags], catch_exceptions=False).stdout.splitlines()
        return [(each["event"], each["key"], each.get("value")) for each in map(json.loads, lines)]

    assert command(cluster, "consumer create db --prefix a/ --stores -n shop")["stores"]
    assert [each["name"] for each in command(cluster, "consumer list -n shop")] == ["db"]
    command(cluster, "put a/1 v -n shop")
    command(cluster, "del a/2 --remove -n shop")
    assert "changed in the cluster" in command(cluster, "put b v --wait -n shop", 1)["error"]
    command(cluster, "del --prefix a/ --remove -n shop", 2)
    command(cluster, "consumer read write-behind.users --confirm", 2)

    assert read() == read("--confirm") == [("PUT", "a/1", "v"), ("DELETED", "a/2", None)]
    assert read() == []
    assert command(cluster, "consumer drop db --discard -n shop")["dropped"]


def test_the_program_of_the_guide_works(cluster, capsys):
    """The first block of docs/guide/changes.md."""
    program = re.findall("```python\n(.*?)```", (ROOT / "docs/guide/changes.md").read_text(), re.DOTALL)[0]
    exec(program.replace("127.0.0.1:7400", cluster.endpoints), {})

    assert "PUT b'order/7'" in capsys.readouterr().out
