"""The fake of `holdfast.testing` gives the same results, errors, revisions and events as a real node.

More seeds: FAKE_SEEDS=100 make test-all ARGS=tests/integration/test_fake.py
"""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
import os
import reprlib
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import holdfast
import pytest
from holdfast import Compare, Event, EventKind, HoldfastError, Mark, MarkKind, Step, WatchPoint
from holdfast.client import shard_of
from holdfast.devices._results import Section
from holdfast.patterns import Cached, Lock, PatternError, RateLimit, Semaphore
from holdfast.testing import FakeClient

from tests.integration.process_cluster import running
from tests.integration.random_calls import HOUR_MS, INT64_MAX, MIB, SCHEMA, RandomCalls, call
from tests.integration.secured_cluster import command
from tests.unit.holdfast.scenarios import SCENARIOS

pytestmark = pytest.mark.slow

SEEDS = int(os.environ.get("FAKE_SEEDS", "3"))
CALLS_A_SEED = 300
NAMES = (f"space-{number}" for number in itertools.count())
SHORT = reprlib.Repr()
SHORT.maxlevel, SHORT.maxother, SHORT.maxtuple, SHORT.maxdict = 8, 300, 12, 12


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("fake"), nodes=1) as started:
        yield started


def comparable(value):
    """The value without what must differ: exact times, and the names of nodes and clusters."""
    if isinstance(value, HoldfastError):
        details = ("reason", "outcome", "field", "revision", "oldest_revision")
        return type(value), *(getattr(value, name) for name in details)
    if isinstance(value, PatternError):
        return type(value)
    if isinstance(value, bytes) and value.startswith(b"\xffD"):
        return "a device document"
    if isinstance(value, Section):
        return repr(dict(value)), value.revision, {path: at.revision for path, at in value.stamps.items()}
    if dataclasses.is_dataclass(value) or hasattr(value, "_asdict"):
        fields = value._asdict() if isinstance(value, tuple) else vars(value)
        return {name: _FIELDS.get(name, comparable)(field) for name, field in fields.items()}
    return [comparable(each) for each in value] if isinstance(value, list | tuple) else value


_FIELDS = {
    "ttl_ms": lambda ms: ms and ("hours", round(ms / HOUR_MS)),
    "deadline_ms": lambda ms: ms and ("hours", round((ms - 1000 * time.time()) / HOUR_MS)),
    "retry_after_s": lambda seconds: round(seconds / 3600),
    "served": lambda served: (served.level, served.age_ms is None),
    "point": lambda point: point.partition(".")[0],  # the revision; the rest depends on the time
    "created_ms": bool,
    "heard_ms": bool,
}


class Side:
    """Makes calls with one client. Points of watches and devices are valid only for their own side."""

    def __init__(self, client):
        self.client = client
        self._since = {}

    async def answer(self, method, args, options):
        try:
            own = getattr(self, "_" + method.replace(".", "_"), None)
            owner = self.client.devices if method.startswith("devices.") else self.client
            made = (own or getattr(owner, method.removeprefix("devices.")))(*args, **options)
            return comparable(
                [each async for each in made] if isinstance(made, AsyncIterator) else await made
            )
        except (HoldfastError, PatternError) as error:
            return comparable(error)

    async def _watch(self, prefix, back, *, or_snapshot=False, point=None, **options):
        """Everything up to a last put. point: changes of the point at which the watch resumes."""
        last = (await self.client.put(prefix + b"last", "")).revision
        group, items = shard_of(self.client, "a").group, []
        since = () if back is None else WatchPoint(group, max(0, last - back))._replace(**point or {})
        or_snapshot |= back is None
        watch = self.client.watch(prefix=prefix, from_=since, or_snapshot=or_snapshot, **options)
        async with watch, asyncio.timeout(self.client.timeout_s):
            async for item in watch:
                items.append(item)
                is_last = isinstance(item, Event) and item.kind is EventKind.PUT and item.revision == last
                if is_last or (isinstance(item, Mark) and item.kind is MarkKind.CAUGHT_UP):
                    break
        return items, [point.revision for point in watch.points]

    async def _expire(self, key):
        async with self.client.watch(prefix=key, or_snapshot=True, with_previous=True) as watch:
            await anext(watch), await anext(watch)
            await self.client.put(key, "brief", ttl_ms=10)
            if isinstance(self.client, FakeClient):
                self.client.advance(10)
            return await anext(watch), await anext(watch)

    async def _devices_sync(self, device, **options):
        changes = await self.client.devices.sync(device, self._since.get(device), **options)
        self._since[device] = changes.point
        return changes

    async def _devices_watch(self, device):
        async with self.client.devices.watch(device) as watch:
            return await anext(watch)

    async def _patterns(self, name):
        if name == "cached":
            cached = Cached(self.client, prefix="c/", load=str, ttl=3600, cache_timeout=30)
            return [(await cached.fetch(1)).source for _ in range(2)]
        if name == "limit":
            limit = RateLimit(self.client, prefix="r/", limit=2, per=3600, cache_timeout=30)
            return [await limit.take() for _ in range(3)]
        held = (
            Lock(self.client, "l", ttl=3600) if name == "lock" else Semaphore(self.client, "s", 1, ttl=3600)
        )
        async with held.hold() as lease:
            with pytest.raises(PatternError) as second:
                await held.hold(wait=0).__aenter__()
            return lease.token, second.value


class Pair:
    """A node and the fake, with the same history."""

    def __init__(self, node, fake):
        self._sides = Side(node), Side(fake)
        self._node, self.fake = node, fake

    async def check(self, made):
        if self._node._backend.seen.claims:  # after an answer without a token, the next read is linearizable
            await self._node.get("any key")
        of_node, of_fake = [await side.answer(*made) for side in self._sides]
        if of_node != of_fake:  # pytest would take minutes to explain a difference between large values
            shown = map(SHORT.repr, (tuple(made), of_node, of_fake))
            pytest.fail("{}\nnode: {}\nfake: {}".format(*shown), pytrace=False)


def new_namespace(cluster, *, evicts=False):
    name = next(NAMES)
    command(cluster, f"namespace create {name} {'' if evicts else '--noevict'}")
    return name


@asynccontextmanager
async def pair_in(cluster, namespace, **options):
    fake = FakeClient(namespace=namespace, now_ms=round(1000 * time.time()), **options)
    async with fake, holdfast.connect(cluster.endpoints, namespace=namespace, timeout_s=30) as node:
        yield Pair(node, fake)


def check_all(cluster, calls, **options):
    namespace = new_namespace(cluster, **options)

    async def run():
        async with pair_in(cluster, namespace, **options) as pair:
            for made in calls:
                await pair.check(made)

    asyncio.run(run())


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.__name__)
def test_every_scenario_of_a_client_holds_for_a_node(cluster, scenario):
    """tests/unit/holdfast/test_testing.py runs the same scenarios with the fake."""

    async def run():
        async with holdfast.connect(cluster.endpoints, timeout_s=30) as client:
            await client.delete_range(all_keys=True)
            await scenario(client)

    asyncio.run(run())


@pytest.mark.parametrize("seed", range(SEEDS))
def test_random_calls_get_the_same_answers(cluster, seed):
    """At the end both have the same keys."""
    namespace, calls = new_namespace(cluster), RandomCalls(seed)

    async def run():
        async with pair_in(cluster, namespace) as pair:
            for _ in range(CALLS_A_SEED):
                await pair.check(calls.next())
                calls.revisions = {
                    key: record.revision for key, record in pair.fake.backend.store.keys.items()
                }
            await pair.check(call("scan"))

    asyncio.run(run())


def keys(count):
    """By transactions: `put_many` promises no order, so its revisions may differ."""
    steps = [Step.put(b"k/%04d" % number, b"") for number in range(count)]
    return [call("txn", [], steps[first : first + 100]) for first in range(0, count, 100)]


PATTERNS = [call("patterns", name) for name in ("lock", "semaphore", "limit", "cached")]
LIMITS = {
    "stored numbers beyond int64": [
        made
        for number in (INT64_MAX, INT64_MAX + 1, -INT64_MAX - 1, -INT64_MAX - 2)
        for by in (1, -1)
        for made in (call("put", "n", str(number)), call("increment", "n", by))
    ],
    "a minimum above the maximum": [
        call("increment", "n", minimum=1, maximum=0),
        call("txn", [], [Step.get("n")], [Step.get("n"), Step.increment("n", minimum=1, maximum=0)]),
    ],
    "a refused step": [
        call("txn", [], [Step.put("k", "v"), Step.increment("k")]),
        call("txn", [Compare.exists("k")], [], [Step.put("k", "v", if_present=True)]),
    ],
    "the bytes of a transaction": [
        call("txn", [], [Step.put("k", b"v" * size)] * count)
        for size, count in ((MIB - 28, 1), (MIB - 27, 1), (MIB, 1), (MIB, 2), (MIB, 5))
    ],
    "the answer of a transaction": [
        call("put", "k", b"v" * MIB),
        call("txn", [], [Step.get("k")] * 15),
        call("txn", [], [Step.put("other", ""), *[Step.get("k")] * 16]),
        call("get", "other"),
    ],
    "the bytes of a page": [
        *(call("put", key, b"v" * (MIB // 2)) for key in "abc"),
        call("scan_page"),
        call("scan_page", keys_only=True),
        call("get_many", list("abcabc")),
    ],
    "cursors outside the range": [
        call("scan_page", start="b", end="c", from_=cursor) for cursor in (b"a", b"c", b"d", b"b" * 1025)
    ],
    "the keys of a range": [
        *keys(1000),
        call("delete_range", prefix="k/", atomic=True),
        *keys(1001),
        call("delete_range", prefix="k/", atomic=True),
        call("delete_range", prefix="k/"),
        call("put", "revision", ""),
    ],
    "a point in the future": [call("watch", b"", -5, or_snapshot=flag) for flag in (False, True)],
    "a point of another group or cluster": [
        call("watch", b"", 1, point=point, or_snapshot=flag)
        for point in ({"group": 1}, {"group": 10_000}, {"cluster_id": "other"})
        for flag in (False, True)
    ],
    "expiry": [call("expire", b"k"), call("get", "k"), call("put", "k", "v", if_absent=True)],
    "a schema": [
        call("devices.set_schema", SCHEMA),
        *(call("devices.update", "d", {"x": value}) for value in ("1", 1)),
        call("devices.list"),
        call("devices.list", where="desired/x>0"),
        call("devices.count", by="desired/x", where="reported/x!=1"),
    ],
    "a device that is created again": [call(f"devices.{name}", "d") for name in ("sync", "delete", "sync")],
    "patterns": PATTERNS,
    "a closed client": [call("aclose"), call("get", "k"), call("scan"), call("devices.get", "d")],
}


@pytest.mark.parametrize("name", LIMITS)
def test_calls_at_a_limit_get_the_same_answers(cluster, name):
    """These cases are too rare or too slow for the random calls."""
    check_all(cluster, LIMITS[name])


def test_a_namespace_that_evicts_refuses_the_same_calls(cluster):
    """Locks, semaphores, rate limits and devices are refused. A cache works."""
    devices = [call("devices.update", "d", {}), call("devices.watch", "d"), call("devices.get_schema")]
    check_all(cluster, [*PATTERNS, *devices], evicts=True)
