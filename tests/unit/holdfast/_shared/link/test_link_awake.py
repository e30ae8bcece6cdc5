"""Timeouts that do not count the time in which this process did not run."""

import asyncio

import holdfast
import pytest
from holdfast._shared.link import link

from tests import counted_time
from tests.unit.holdfast.scripted_node import ScriptedCluster
from tests.waiting import waiting_until


def test_a_wait_ends_after_its_limit():
    """The awaited task is cancelled."""

    async def run():
        never = asyncio.get_running_loop().create_future()

        async def wait():
            await never

        with pytest.raises(TimeoutError):
            await link.within_running_time(2.0, wait())
        await asyncio.sleep(0)
        return asyncio.get_running_loop().time(), never.cancelled()

    assert counted_time.run(run()) == (pytest.approx(2.0), True)


def test_a_program_that_blocks_its_loop_blames_no_node(monkeypatch):
    """It connects to the leader, although every timer was due before the connection was complete."""
    monkeypatch.setattr(link, "CONNECT_S", 0.25)

    async def run():
        cluster = ScriptedCluster(2)
        cluster.groups[0].leader = 2
        async with cluster, holdfast.connect(cluster.endpoints[:1]) as client:
            streams = client._backend.streams.by_address
            call = asyncio.ensure_future(client.put("k", "v"))
            async with waiting_until("a stream connects"):
                while not any(each.is_connecting for each in streams.values()):  # noqa: ASYNC110 - there is no event to wait for
                    await asyncio.sleep(0)
            (dialling,) = [each for each in streams.values() if each.is_connecting]
            busy_until = asyncio.get_running_loop().time() + 0.3  # longer than a connection may take
            while asyncio.get_running_loop().time() < busy_until:
                pass  # the program's own work
            await call  # the other node may have forwarded it
            async with waiting_until("the stream is welcomed or given up"):
                while dialling in streams.values() and not dialling.was_welcomed:  # noqa: ASYNC110 - as above
                    await asyncio.sleep(0)
            return dialling.was_welcomed

    assert asyncio.run(run())
