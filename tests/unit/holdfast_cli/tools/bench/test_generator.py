"""holdfast_cli.tools.bench.generator: callers over a client (the SDK's fake) and their counts."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from holdfast.errors import OutOfSpaceError, Reason
from holdfast.testing import FakeClient
from holdfast.types import Level, Outcome
from holdfast_cli.tools.bench.counts import Counts, Failure
from holdfast_cli.tools.bench.generator import Generator
from holdfast_cli.tools.bench.plan import Plan

from tests.unit.holdfast_cli.benches import plan


def ran(made: Plan, prepare: Callable[[FakeClient], Any] = lambda _: None) -> tuple[Counts, FakeClient]:
    """Fills and measures. Returns the sum of all counts, and the client."""
    whole = Counts()

    async def work() -> FakeClient:
        client = FakeClient()
        generator = Generator(client, made, whole.merge)
        if made.fills:
            await generator.fill(lambda _: None)
        prepare(client)
        await generator.run()
        return client

    return whole, asyncio.run(work())


def held(client: FakeClient) -> list[bytes]:
    async def work() -> list[bytes]:
        return [item.key async for item in client.scan(prefix="")]

    return asyncio.run(work())


@pytest.mark.parametrize("rate", [None, 5000.0])
def test_exactly_total_operations_are_made(rate: float | None) -> None:
    """Both in a closed and an open loop. Reads find the keys that were filled."""
    whole, client = ran(plan(total=300, callers=7, rate=rate))

    assert (whole.all_latencies().count, whole.error_count(), whole.not_begun) == (300, 0, 0)
    assert set(whole.latencies) == {"put", "get"}
    assert whole.found == sum(whole.served.values()) == whole.latencies["get"].count
    assert held(client) == [plan().key(n) for n in range(10)]


def test_every_kind_of_operation_has_its_effect() -> None:
    """Deletes remove the keys, and increments use separate keys."""
    whole, client = ran(plan(weights={"delete": 1, "increment": 1}, total=400))

    assert {kind for kind, seen in whole.latencies.items() if seen.count} == {"delete", "increment"}
    assert set(held(client)) <= {plan().counter(n) for n in range(10)}
    assert whole.error_count() == 0


def test_errors_are_counted_and_do_not_end_the_load() -> None:
    """By operation, reason and outcome. Failed operations have no latency."""

    def prepare(client: FakeClient) -> None:
        client.fail_next("put", Reason.BUSY, times=3)
        client.fail_next("get", Outcome.UNKNOWN)

    whole, _ = ran(plan(total=200), prepare)

    assert whole.failed[Failure("put", "BUSY", "refused")] == 3
    assert whole.error_count() == 4
    assert whole.all_latencies().count == 196


def test_reads_use_the_level_of_the_plan() -> None:
    """A named level, a bound, or the client's default."""
    for fields, level in (
        ({"level": "ANY"}, Level.ANY),
        ({"bound_ms": 500, "or_linearizable": True}, Level.BOUNDED),
        ({}, Level.LINEARIZABLE),
    ):
        whole, _ = ran(plan(weights={"get": 1}, **fields))
        assert {served for _, served in whole.served} == {level}


def test_a_generator_that_is_stopped_first_does_nothing() -> None:
    async def work() -> list[bytes]:
        client, reported = FakeClient(), Counts()
        generator = Generator(client, plan(rate=100.0, seconds=60.0, warmup_s=60.0), reported.merge)
        generator.stop()
        await generator.fill(lambda _: None)
        await generator.run()
        assert reported.all_latencies().count == 0
        return [item.key async for item in client.scan(prefix="")]

    assert asyncio.run(work()) == []


@pytest.mark.parametrize("rate", [None, 1000.0])
def test_stop_ends_the_load_early(rate: float | None) -> None:
    """The counts until then are reported."""

    reported: list[Counts] = []

    async def work() -> None:
        some = asyncio.Event()
        generator = Generator(Slow(some), plan(rate=rate, seconds=600.0, total=None), reported.append)
        running = asyncio.ensure_future(generator.run())
        await some.wait()
        generator.stop()
        await running

    asyncio.run(work())
    assert sum(counts.all_latencies().count for counts in reported) > 0
    assert all(counts.seconds > 0 for counts in reported)


class Slow(FakeClient):
    """Yields to the event loop before it answers, and sets an event at the first put."""

    def __init__(self, asked: asyncio.Event) -> None:
        super().__init__()
        self._asked = asked

    async def put(self, *arguments: Any, **options: Any) -> Any:
        await asyncio.sleep(0)
        self._asked.set()
        return await super().put(*arguments, **options)


def test_a_failed_fill_raises() -> None:
    """The first error ends the fill: a bench with missing keys would measure something else."""

    async def work() -> None:
        client = FakeClient()
        client.fail_next("put", Reason.OUT_OF_SPACE)
        await Generator(client, plan(), lambda _: None).fill(lambda _: None)

    with pytest.raises(OutOfSpaceError):
        asyncio.run(work())
