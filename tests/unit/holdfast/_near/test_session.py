"""The reads by which a near cache keeps its keys from being evicted."""

import asyncio
import math

import holdfast
from holdfast import NearCache, Reason
from holdfast._near import session
from holdfast._near.entries import Entry

from tests.unit.holdfast.scripted_node import ScriptedCluster, refusal


def test_its_own_reads_give_way_to_a_limit(monkeypatch):
    """They would use up the rate that the program needs. They return when they are answered again."""
    monkeypatch.setattr(session, "MAINTENANCE_INTERVAL_S", math.inf)
    monkeypatch.setattr(session, "TOUCH_S", 30)

    async def run():
        async with (
            ScriptedCluster() as cluster,
            holdfast.connect(cluster.endpoints, timeout_s=30, near_cache=NearCache()) as client,
        ):
            near, reading = client._backend, await client.get("k")

            async def reads_of_a_round():
                for key in (b"%d" % n for n in range(100)):
                    near.entries.add(key, Entry(key, reading._replace(value=bytes(4000)), 0, None))
                    near.entries.served.add(key)
                near._touch()
                return len(await asyncio.gather(*near._reads.values(), return_exceptions=True))

            busy = refusal(Reason.BUSY, field="limits.operations_per_s", retry_after_ms=60_000)
            cluster.nodes[0].script = lambda _: busy
            throttled = [await reads_of_a_round() for _ in range(4)]
            cluster.nodes[0].script = lambda _: None
            return throttled, [await reads_of_a_round() for _ in range(30)]

    throttled, free = asyncio.run(run())
    assert (throttled, free[-1]) == ([59, 8, 1, 1], 59)
