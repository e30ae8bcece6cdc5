"""A mirror that has no room for a page."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from holdfast.errors import Reason, error
from holdfast.keys import KeyRange
from holdfast_worker.mirror import pages as module
from holdfast_worker.mirror.pages import Pace, Pages

from tests.virtual.world import run


def page(name, start, following):
    places = KeyRange(start, following)
    return SimpleNamespace(
        message=name, changes=[name], start=start, places=places, next=following, asked_at=0, complete_ms=1
    )


def test_a_full_mirror_gets_the_deletions_behind_a_page_that_does_not_fit():
    """They are in the same range, which hands out one page at a time."""
    queue = {b"": page("puts", b"", b"z"), b"z": page("deletions", b"z", b"")}
    applied, confirmed = [], []

    async def apply(taken, _asked_ms):
        if taken.message == "puts" and "deletions" not in applied:
            raise error(Reason.OUT_OF_SPACE, "full")
        applied.append(taken.message)
        return 1

    async def follow(_consumer, handle, **_):
        await handle(queue[b""])

    async def take(_consumer, start):
        return queue[start]

    async def confirm(taken):
        confirmed.append(taken.message)

    async def status():
        return SimpleNamespace(clock_ms=1)

    changes = SimpleNamespace(follow=follow, take=take, confirm=confirm)
    source = SimpleNamespace(client=SimpleNamespace(changes=changes))
    pages = Pages(source, SimpleNamespace(apply=apply, status=status), None)
    asyncio.run(asyncio.wait_for(pages.follow(Pace(0, 0)), 10))

    assert (applied, confirmed, pages.problems) == (["deletions", "puts"], ["deletions"], {})


def test_an_outage_during_a_sweep_does_not_postpone_the_next_one_for_long(monkeypatch):
    async def scenario(_world):
        clock, sweeps = asyncio.get_running_loop().time, asyncio.Queue()
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=clock))

        async def apply(*_):
            raise error(Reason.OUT_OF_SPACE, "full")

        async def take(_consumer, start):
            sweeps.put_nowait(clock())
            await asyncio.sleep(20)
            raise error(Reason.DEADLINE, "the shard is down")

        source = SimpleNamespace(client=SimpleNamespace(changes=SimpleNamespace(take=take)))
        pages = Pages(source, SimpleNamespace(apply=apply), None)
        task = asyncio.create_task(pages._apply_with_retries(page("puts", b"", b"")))
        first, second = await sweeps.get(), await sweeps.get()
        task.cancel()
        return second - first - 20

    assert 29 < run(scenario) < 33
