"""Watches deliver every change once and in order, even when nodes fail."""

from __future__ import annotations

import asyncio

import pytest
from holdfast.errors import DeadlineError, HoldfastError, Reason
from holdfast.types import Event, EventKind, MarkKind

from tests.virtual.scenarios import paused, with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow

KEYS = 5
NOTICED_S = 10.0  # the keepalive of a channel takes 15 s
# More than the change history that a shard keeps (limits.py, HISTORY_BYTES_DEFAULT = 32 MiB).
COMPACTING_PUTS, COMPACTING_VALUE = 36, b"v" * 1_000_000


class Numbers:
    """Writes the numbers 0, 1, 2, ... in order to a few keys. All below `written` are acknowledged."""

    def __init__(self, client):
        self.written = 0
        self.is_enough = False
        self._client = client

    async def write(self, count):
        for _ in range(count):
            await self._client.put(f"n/{self.written % KEYS}", str(self.written))
            self.written += 1

    async def write_until_enough(self):
        while not self.is_enough:
            await self.write(1)
            await asyncio.sleep(0.01)

    async def grow_by(self, count):
        wanted = self.written + count
        await until(lambda: self.written >= wanted, f"{wanted} numbers are written")


async def started(watch, numbers):
    """Writes until a new watch delivers its first event. Returns the number that must come next."""
    first = asyncio.ensure_future(anext(watch))
    while not first.done():
        await numbers.write(1)
    return int(first.result().value) + 1


async def taken(watch, count):
    """The next events of a watch. No mark is among them."""
    async with asyncio.timeout(60):
        events = [await anext(watch) for _ in range(count)]
    assert all(isinstance(event, Event) for event in events), events
    return events


async def check_numbers(watch, first, end):
    events = await taken(watch, end - first)
    assert [int(event.value) for event in events] == list(range(first, end))
    assert all(event.kind is EventKind.PUT for event in events)
    revisions = [event.revision for event in events]
    assert revisions == sorted(set(revisions)), "revisions grow strictly"


@with_cluster()
async def test_a_watch_survives_a_crash_of_the_leader_and_of_its_node(cluster):
    """It delivers every change once and in order, while the two are killed in turn under load."""
    client = await cluster.client()
    numbers = Numbers(client)

    async def lose(number):
        cluster.nodes[number].kill()
        await numbers.grow_by(20)
        await cluster.start()

    async with client.watch(prefix="n/") as watch:
        first = await started(watch, numbers)
        writing = asyncio.create_task(numbers.write_until_enough())
        await numbers.grow_by(20)
        await lose(await cluster.leader())
        await lose(watch.parts[0].node)
        numbers.is_enough = True
        await writing
        await check_numbers(watch, first, numbers.written)


@with_cluster()
async def test_a_watch_moves_away_from_a_suspended_node(cluster):
    """Long before the channel detects the failure or the watch misses its progress marks."""
    numbers, watching = Numbers(await cluster.client()), await cluster.client()
    async with watching.watch(prefix="n/") as watch:
        first = await started(watch, numbers)
        frozen = cluster.nodes[watch.parts[0].node]
        with paused(frozen):
            async with asyncio.timeout(NOTICED_S):
                await numbers.write(5)
                await check_numbers(watch, first, numbers.written)
        assert watch.parts[0].node != frozen.number


@with_cluster()
async def test_a_watch_resumes_at_the_points_of_another(cluster):
    """It is in another client, and continues after the last event that the earlier watch delivered."""
    client, other = await cluster.client(), await cluster.client()
    numbers = Numbers(client)
    async with client.watch(prefix="n/") as watch:
        first = await started(watch, numbers)
        await numbers.write(20)
        await check_numbers(watch, first, first + 10)
        points = watch.points
    await numbers.write(10)
    async with other.watch(prefix="n/", from_=points) as resumed:
        await check_numbers(resumed, first + 10, numbers.written)


@with_cluster()
async def test_a_watch_has_every_write_from_the_start_of_its_block(cluster):
    """Its client is still connecting, while the writer's connection is ready."""
    writer = await cluster.client()
    await writer.put("other", "")
    async with (await cluster.client()).watch(prefix="k") as watch:
        await writer.put("k", "first")
        assert (await taken(watch, 1))[0].value == b"first"


@with_cluster(1)
async def test_a_watch_that_cannot_begin_fails_after_the_timeout(cluster):
    client = await cluster.client()
    with paused(cluster.nodes[1]), pytest.raises(DeadlineError, match="could start the watch"):
        async with client.watch():
            pass


@with_cluster()
async def test_each_change_has_its_kind(cluster):
    """Put, touch, delete and expiry are distinct events, with the previous value."""
    client = await cluster.client()
    async with client.watch(prefix="c/", or_snapshot=True, with_previous=True) as watch:
        assert [(await anext(watch)).kind for _ in range(2)] == [MarkKind.SNAPSHOT_BEGINS, MarkKind.CAUGHT_UP]
        await client.put("c/k", "1")
        await client.touch("c/k", ttl=60)
        await client.put("c/k", "2")
        await client.delete("c/k")
        await client.put("c/k", "3", ttl_ms=50)
        events = await taken(watch, 6)
    put, touched = EventKind.PUT, EventKind.TOUCHED
    assert [event.kind for event in events] == [put, touched, put, EventKind.DELETED, put, EventKind.EXPIRED]
    assert [event.previous for event in events] == [None, b"1", b"1", b"2", None, b"3"]


@with_cluster(1)
async def test_a_watch_from_a_trimmed_point_gets_an_error_or_a_snapshot(cluster):
    client = await cluster.client()
    numbers = Numbers(client)
    async with client.watch(prefix="n/") as watch:
        await started(watch, numbers)
        points = watch.points
    for _ in range(COMPACTING_PUTS):
        await client.put("big", COMPACTING_VALUE)
    await numbers.write(KEYS)

    refusal = await check_that_it_starts_over(client, numbers, points)
    assert refusal.oldest_revision > points[0].revision


@with_cluster(1)
async def test_a_watch_point_of_a_rebuilt_cluster_gives_a_snapshot(cluster):
    """The cluster was rebuilt under its old name, and its revisions are lower than the point."""
    async with await cluster.client() as client, client.watch(prefix="n/") as watch:
        numbers = Numbers(client)
        first = await started(watch, numbers)
        await numbers.write(10 * KEYS)
        await check_numbers(watch, first, numbers.written)
        points = watch.points
    cluster.wipe(cluster.nodes[1])
    await cluster.start(init=True)
    client = await cluster.client()
    numbers = Numbers(client)
    await numbers.write(KEYS)

    await check_that_it_starts_over(client, numbers, points)


async def check_that_it_starts_over(client, numbers, points):
    """With `or_snapshot` the keys come between marks, then every change. Returns the error without it."""
    async with client.watch(prefix="n/", from_=points) as watch:
        with pytest.raises(HoldfastError) as refusal:
            await taken(watch, 1)
    assert refusal.value.reason is Reason.COMPACTED

    async with client.watch(prefix="n/", from_=points, or_snapshot=True) as watch:
        assert (await anext(watch)).kind is MarkKind.SNAPSHOT_BEGINS
        snapshot = await taken(watch, KEYS)
        assert (await anext(watch)).kind is MarkKind.CAUGHT_UP
        assert {event.kind for event in snapshot} == {EventKind.SNAPSHOT}
        end = numbers.written
        held = {event.key.decode(): int(event.value) for event in snapshot}
        assert held == {f"n/{n % KEYS}": n for n in range(end - KEYS, end)}
        await numbers.write(20)
        await check_numbers(watch, end, numbers.written)
    return refusal.value
