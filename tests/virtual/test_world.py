"""A virtual world fails a run with an unobserved error, and ends processes as a kernel does."""

import asyncio
import logging
import time

import holdfast
import pytest
from holdfast._shared import system

from tests.virtual import cluster, world

pytestmark = pytest.mark.slow


def test_a_leaked_task_fails_the_test_that_leaked_it():
    async def forgotten():
        await asyncio.Event().wait()

    async def scenario(_):
        return asyncio.create_task(forgotten())

    with pytest.raises(AssertionError, match=r"left tasks behind:\n.* in forgotten"):
        world.run(scenario)


def test_a_test_that_hangs_is_told_where_it_waits():
    async def answer():
        await asyncio.Event().wait()

    async def scenario(_):
        await answer()

    with pytest.raises(AssertionError, match=r"(?s)has not ended.* in scenario.* in answer"):
        world.run(scenario)


async def _fail():
    raise ZeroDivisionError


@pytest.mark.parametrize(
    "mistake",
    [
        lambda loop: loop.call_soon(lambda: 1 / 0),
        lambda loop: loop.create_task(_fail()),
        lambda loop: logging.getLogger("node").error("failed", exc_info=ZeroDivisionError()),
    ],
    ids=["callback", "task", "log"],
)
def test_an_exception_that_no_caller_gets_fails_the_run(mistake):
    async def scenario(place):
        mistake(place.start_process(1))
        await asyncio.sleep(1)

    with pytest.raises(AssertionError, match="ZeroDivisionError"):
        world.run(scenario)


def test_the_real_clock_and_entropy_return_after_a_run():
    async def scenario(_):
        return system.random_bytes(16), system.wall()

    assert world.run(scenario, seed=1) == world.run(scenario, seed=1) != world.run(scenario, seed=2)
    assert system.wall is time.time
    assert system.random_bytes(16) != system.random_bytes(16)


def test_a_paused_process_runs_nothing_until_it_is_resumed():
    async def scenario(place):
        ran_at = []
        place.start_process(1).call_later(1, lambda: ran_at.append(place.now))
        place.pause(1)
        await asyncio.sleep(5)
        resumed_at = place.now
        place.resume(1)
        await asyncio.sleep(1)
        return ran_at, resumed_at

    ran_at, resumed_at = world.run(scenario)

    assert ran_at == [resumed_at]


@pytest.mark.parametrize(("ending", "event"), [("kill", "crashed"), ("stop", "was stopped")])
def test_a_killed_node_leaves_the_files_of_a_crash(ending, event):
    """Its tasks are unwound, and would record an orderly stop. The next process tells which it has found."""

    async def scenario(place):
        async with cluster.running(place, 1) as nodes:
            node = nodes.nodes[1]
            async with holdfast.connect(nodes.endpoints) as client:
                await client.put("key", "value")
                if ending == "kill":
                    node.kill()
                else:
                    await node.stop()
                await nodes.start()
                return (await client.get("key")).value, (node.spec.data / "events").read_bytes()

    value, events = world.run(scenario)

    assert value == b"value"
    assert [each for each in ("crashed", "was stopped") if f"node 1 {each}".encode() in events] == [event]
