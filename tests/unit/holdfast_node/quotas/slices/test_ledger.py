"""holdfast_node.quotas.slices.ledger in whole nodes, with late, lost and repeated orders, and new leaders."""

from __future__ import annotations

import random
from functools import partial
from typing import Any

import pytest
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.node.placement_agent import PlacementAgent
from holdfast_node.placement.node_messages import SliceOrder, TransferOrder
from holdfast_node.quotas.slices.holder import WAIT_TIMEOUT

from tests.unit.holdfast_node.quotas.slices.limited import BUSY, FULL, OK, Limited
from tests.unit.holdfast_node.scripted import put

pytestmark = pytest.mark.slow

LIMIT = 300


class Unreliable(Limited):
    """Three shards that never evict. `delays` says when the copies of each order arrive."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.delays = lambda _: [0.0]
        deliver = PlacementAgent._pass_to_shard

        def delayed(agent: PlacementAgent, order: SliceOrder) -> None:
            for delay in self.delays(order):
                agent._driver.call_later(delay, partial(deliver, agent, order))

        patch.setattr(PlacementAgent, "_pass_to_shard", delayed)
        super().__init__(("b", "c"), eviction="noevict", max_keys=LIMIT)
        self.shard_groups = [row.group for row in self.rows()]
        self.until(lambda: self.slices() == LIMIT)
        self.sent = 0

    def newest(self, group: int) -> Any:
        return max((node.shard(group) for node in self.on()), key=lambda shard: shard.group.applied_index)

    def slices(self) -> int:
        return sum(self.newest(group).state.policy.slice.keys for group in self.shard_groups)

    def rest(self, seconds: float) -> None:
        assert not self.world.run_until(lambda: self.slices() > LIMIT, seconds), "the slices exceed the limit"

    def hand_over(self, group: int) -> None:
        """Makes the next node the leader of a group."""
        for node in self.on():
            node.core.agent.execute(TransferOrder(group, node.number % 3 + 1))

    def offer(self, shard_number: int, count: int, told: list[Any]) -> None:
        """Sends new keys. `told` receives their errors, the keys stored or under way, and the time taken."""
        shard, began = self.newest(self.shard_groups[shard_number]), self.world.now
        shard = next((s for n in self.on() if (s := n.shard(shard.entry.group)).is_leader), shard)
        keys = [b"%c%05d" % (b"abc"[shard_number], self.written + i) for i in range(count)]
        self.written += count
        self.sent += count
        data = [put(key, stamp_ms=shard.stamp_ms()).SerializeToString() for key in keys]

        def done(results: Any, _: int) -> None:
            errors = [each.error for each in results] if isinstance(results, list) else []
            told.append((set(errors), self.sent, self.world.now - began))
            self.sent -= len(errors) - errors.count(OK)

        shard.write(b"", 0, data, list(map(decode_operation, data)), shard.clock.monotonic() + 60, done)


@pytest.mark.parametrize("seed", [0, 1, 2, 3, 28])
def test_the_limit_holds_and_is_usable_whatever_happens_to_orders(seed, monkeypatch):
    """The slices never exceed it, no write is refused for good below it, and none waits without bound."""
    cluster, chance, told = Unreliable(monkeypatch), random.Random(seed), []
    cluster.delays = lambda _: [chance.choice((0, 0, 0.3, 2, 4)) for _ in range(chance.choice((0, 1, 1, 2)))]
    for _ in range(25):
        if chance.random() < 0.3:
            cluster.hand_over(
                chance.choice([*cluster.shard_groups, cluster.on()[0].core.placement.entry.group])
            )
        cluster.offer(chance.choice((0, 0, 1, 2)), chance.choice((1, 5, 60)), told)
        cluster.rest(chance.choice((0, 0.05, 0.7, 2)))
    cluster.delays = lambda _: [0.0]
    cluster.rest(5)

    assert len(told) == 25
    assert all(sent > LIMIT for errors, sent, _ in told if FULL in errors)
    assert max(seconds for _, _, seconds in told) < 3 * WAIT_TIMEOUT
    cluster.load("c", LIMIT)
    assert sum(cluster.counts()) == LIMIT


@pytest.mark.parametrize("has_new_leader", [False, True])
def test_room_of_a_late_order_is_not_given_twice(has_new_leader, monkeypatch):
    """Neither by the placement leader that has sent it, nor by the next."""
    cluster, told = Unreliable(monkeypatch), []
    first = cluster.shard_groups[0]
    cluster.delays = lambda order: [6.0 if order.group == first else 0.0]
    cluster.offer(0, 250, told)
    cluster.rest(0.3)
    cluster.delays = lambda order: [] if order.group == first and not has_new_leader else [0.0]
    if has_new_leader:
        cluster.hand_over(cluster.conducting().core.placement.entry.group)
    cluster.rest(3)

    cluster.offer(1, 250, told)

    cluster.rest(6)
    assert len(told) == 2


def test_unused_room_of_a_shard_without_a_leader_makes_no_namespace_full(monkeypatch):
    """The others get what is left, and beyond that their callers are told to try again."""
    cluster = Unreliable(monkeypatch)
    for node in cluster.on():
        holder = node.shard(cluster.shard_groups[0]).slices
        holder.reports = lambda reports=holder.reports: (each._replace(leads=False) for each in reports())
    cluster.rest(1)

    assert cluster.load("b", 250) == {OK: 200, BUSY: 50}
