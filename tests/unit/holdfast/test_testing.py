"""The fake behaves like the real client, and fails when the test asks for it."""

import asyncio
import inspect
import threading

import pytest
from holdfast import (
    BlockingClient,
    BusyError,
    ClientUnusableError,
    EventKind,
    InvalidError,
    Mark,
    NoQuorumError,
    Outcome,
    Reason,
    RefusedError,
    UnknownOutcomeError,
)
from holdfast.testing import FakeBlockingClient, FakeClient

from tests.unit.holdfast.scenarios import SCENARIOS


@pytest.mark.slow
@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda s: s.__name__)
def test_the_fake_passes_all_client_scenarios(scenario):
    async def run():
        async with FakeClient() as client:
            await scenario(client)

    asyncio.run(run())


def test_a_refusal_comes_once_and_changes_nothing():
    """fail_next refuses the next call of that method only."""

    async def run():
        client = FakeClient()
        client.fail_next("put", Reason.BUSY)
        with pytest.raises(BusyError):
            await client.put("k", "1")
        before = await client.get("k")
        await client.put("k", "2")
        return before.found, (await client.get("k")).value

    assert asyncio.run(run()) == (False, b"2")


@pytest.mark.parametrize("happened", [True, False])
def test_an_unknown_outcome_may_or_may_not_have_happened(happened):
    """`happened` decides what the caller cannot know."""

    async def run():
        client = FakeClient()
        client.fail_next("increment", Outcome.UNKNOWN, happened=happened)
        with pytest.raises(UnknownOutcomeError):
            await client.increment("n")
        return (await client.get("n")).found

    assert asyncio.run(run()) is happened


def test_several_calls_can_fail():
    """After `times` failures the method works again. "scan" includes scan_page."""

    async def run():
        client = FakeClient()
        client.fail_next("scan", Reason.NO_QUORUM, times=2)
        for _ in range(2):
            with pytest.raises(NoQuorumError):
                await client.scan_page()
        return await client.scan_page()

    assert asyncio.run(run()).items == ()


def test_impossible_failures_cannot_be_injected():
    """A refused operation that happened, or an unknown method, is the test's own mistake."""
    client = FakeClient()

    with pytest.raises(ValueError, match="no effect"):
        client.fail_next("put", Reason.BUSY, happened=True)
    with pytest.raises(ValueError, match="no method"):
        client.fail_next("putt", Reason.BUSY)


def test_time_passes_with_advance():
    """A key expires then and not earlier, and watches receive EXPIRED."""

    async def run():
        client = FakeClient()
        async with client.watch() as watch:
            await client.put("k", "v", ttl_ms=100)
            client.advance(99)
            early = (await client.get("k")).found
            client.advance(1)
            late = (await client.get("k")).found
            await anext(watch)
            return early, late, (await anext(watch)).kind

    assert asyncio.run(run()) == (True, False, EventKind.EXPIRED)


def test_evict_removes_the_key_with_an_eviction_event():
    async def run():
        client = FakeClient()
        async with client.watch(with_previous=True) as watch:
            await client.put("k", "v")
            client.evict("k")
            await anext(watch)
            event = await anext(watch)
            return event.kind, event.previous

    assert asyncio.run(run()) == (EventKind.EVICTED, b"v")


def test_a_compacted_watch_fails_or_starts_with_a_snapshot():
    """After `compact` an old point raises COMPACTED, unless the watch has `or_snapshot`."""

    async def run():
        client = FakeClient()
        watch = client.watch()
        await client.put("k", "1")
        await anext(watch)
        points = watch.points
        await client.put("k", "2")
        client.compact()
        with pytest.raises(RefusedError) as caught:
            await anext(client.watch(from_=points))
        fresh = client.watch(from_=points, or_snapshot=True)
        return caught.value.reason, [await anext(fresh) for _ in range(3)]

    reason, (begin, event, end) = asyncio.run(run())
    assert reason is Reason.COMPACTED
    assert isinstance(begin, Mark)
    assert isinstance(end, Mark)
    assert (event.kind, event.value) == (EventKind.SNAPSHOT, b"2")


def test_an_operation_does_not_look_at_every_key():
    """A test of a program with many keys ends: keys are looked through when one expires, not at each call."""

    class Keys(dict):
        looks = 0

        def items(self):
            self.looks += 1
            return super().items()

    async def run():
        async with FakeClient() as client:
            keys = client.backend.store.keys = Keys()
            await client.put("short", "v", ttl=1)
            await client.put_many({f"k{n}": "v" for n in range(100)}, ttl=60)
            looks = keys.looks
            client.advance(1_000)
            return looks, (await client.get("short")).found, (await client.get("k0")).found

    assert asyncio.run(run()) == (1, False, True)


def public_signatures(kind):
    """Name -> signature of every public method, name -> None for a property."""
    members = inspect.getmembers(kind, lambda member: not inspect.isclass(member))
    return {
        name: inspect.signature(member) if callable(member) else None
        for name, member in members
        if not name.startswith("_")
    }


def test_the_blocking_fake_has_the_methods_of_the_blocking_client_and_of_the_fake():
    """With the same arguments. What the fake adds to its client is the same for both."""
    blocking, fake = public_signatures(BlockingClient), public_signatures(FakeBlockingClient)
    added = {name: fake[name] for name in fake.keys() - blocking.keys()}

    assert {name: fake[name] for name in blocking} == blocking
    assert added.keys() == {"fail_next", "advance", "evict", "compact"}
    assert added == {name: public_signatures(FakeClient)[name] for name in added}


def test_the_blocking_fake_reports_changes_and_injected_failures():
    """Iterators, watches, the clock and failures, from ordinary code."""
    with FakeBlockingClient() as client:
        client.put("a", "1", ttl=1)
        with client.watch() as changes:
            client.put("b", "2")
            client.advance(1000)
            client.evict("b")
            kinds = [changes.next().kind for _ in range(3)]
            points = changes.points
        client.fail_next("put", Outcome.UNKNOWN, happened=True)
        with pytest.raises(UnknownOutcomeError):
            client.put("c", "3")
        client.compact()

        assert kinds == [EventKind.PUT, EventKind.EXPIRED, EventKind.EVICTED]
        assert [item.value for item in client.scan()] == [b"3"]
        with pytest.raises(RefusedError, match="history"):
            client.watch(from_=points).next()
    with pytest.raises(ClientUnusableError, match="closed"):
        client.advance(1)


def test_the_blocking_fake_serves_threads_and_code_inside_an_event_loop():
    """Its work happens on a loop of its own."""

    async def run():
        with FakeBlockingClient() as client:
            await asyncio.gather(*(asyncio.to_thread(client.increment, "n") for _ in range(8)))
            return client.get("n").value

    assert asyncio.run(run()) == b"8"


def test_a_blocking_fake_with_a_wrong_argument_leaves_no_thread():
    """The check happens on the thread that it starts."""
    with pytest.raises(InvalidError):
        FakeBlockingClient(namespace="not a name")

    assert "holdfast" not in {thread.name for thread in threading.enumerate()}
