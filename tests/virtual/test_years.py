"""A cluster runs for five years, by jumps of all wall clocks and monotonic clocks.

Node 1 is never restarted, so it shows what a process accumulates. In turns, node 2 is down during a jump, and
node 3 loses power. HOLDFAST_TEST_STEPS sets the number of jumps, a multiple of five.
"""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from itertools import pairwise

import pytest
from holdfast_node.access import changes
from holdfast_node.placement import content
from holdfast_node.status.events import event_list

from tests.virtual import world as virtual
from tests.virtual.census import table_sizes
from tests.virtual.scenarios import SEED, ScenarioCluster
from tests.virtual.years import DAY_S, Years

pytestmark = pytest.mark.slow

STEPS = int(os.environ.get("HOLDFAST_TEST_STEPS", "5"))
STEP_S = 1827 * DAY_S // STEPS
STEPS_A_YEAR = STEPS // 5
ACCESS_ROWS_MAX = 12
MAY_GROW = {
    "Wal._logs": "the tombstone of a replica is kept for ever, so that its id is never used again",
    "Journal.commands": "the logs stay below the size at which a snapshot trims them",
    "Journal.terms": "as above",
    "EventLog.newest": "the history stays below its limit",
    "EventLog._blocks": "as above",
    "History.closed": "it levels off at LINEAGE_GROUPS_MAX ancestors, which takes more than five merges",
}


async def live_through_a_step(years: Years, step: int) -> None:
    cluster = years.cluster
    has_outage = step % 2 == 0
    await years.reshape(step)
    if has_outage:
        cluster.nodes[2].kill()
    else:
        cluster.nodes[3].lose_power()
        cluster.nodes[3].start()
        await cluster.all_ready()
    await years.write(step)
    await years.back_up()
    cluster.world.skip(STEP_S)
    await asyncio.sleep(1.5)
    await years.check_data()
    await years.look_at(1)
    if has_outage:
        cluster.nodes[2].start()
    await cluster.all_ready()
    await years.look_at(2)
    await cluster.verify()


def files_of(cluster: ScenarioCluster) -> Counter[str]:
    nodes = cluster.nodes.values()
    return Counter(
        {
            "WAL and snapshot files": sum(len(node.disk.durable_names("")) for node in nodes),
            "other files": sum(len(list(node.spec.data.rglob("*"))) for node in nodes),
        }
    )


@pytest.mark.timeout(120 * STEPS)
def test_after_five_years_the_data_is_right_and_nothing_has_piled_up(monkeypatch, contexts):
    """Three limits are lowered, so that the run reaches them."""
    monkeypatch.setattr(changes, "ROWS_MAX", ACCESS_ROWS_MAX)
    monkeypatch.setattr(content, "ENDED_MAX", 4)
    monkeypatch.setattr(event_list, "EVENTS_MAX", 20)
    monkeypatch.setattr(virtual, "LIMIT_S", 60.0 * STEPS)
    sizes: list[Counter[str]] = []

    async def scenario(world) -> Counter[str]:
        async with ScenarioCluster(world, [1, 2, 3], (), "") as cluster:
            await cluster.start(init=True)
            await cluster.admin.pause_planner()
            (veteran,) = [context for context in contexts if context.node == 1]
            years = Years(cluster)
            await years.begin()
            for step in range(STEPS):
                await live_through_a_step(years, step)
                if (step + 1) % STEPS_A_YEAR == 0:
                    sizes.append(table_sizes(veteran) + files_of(cluster))
            assert len(veteran.authorizer.table.rows) == ACCESS_ROWS_MAX
            return years.counts + files_of(cluster)

    counts = virtual.run(scenario, SEED)

    grown = {
        name: [year[name] for year in sizes]
        for name in sizes[-1]
        if all(earlier[name] < later[name] for earlier, later in pairwise(sizes))
    }
    print(f"{STEPS} jumps, {dict(counts)}, {len(sizes[-1])} tables. Growing, by year: {grown}")  # noqa: T201
    assert {name: found for name, found in grown.items() if name not in MAY_GROW} == {}
