"""Seeded histories of clusters with several nodes on a host, judged without the product's rule."""

from __future__ import annotations

import itertools
import random
from collections import Counter
from collections.abc import Collection

import pytest
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.placement import commands as c
from holdfast_node.placement.admin_plans import AdminPlanner
from holdfast_node.placement.cluster import Namespace, Refusal
from holdfast_node.placement.content import Answer
from holdfast_node.placement.node_messages import MemoryReport
from holdfast_node.placement.plan import Phase, Shape
from holdfast_node.placement.policies.node_choice import new_namespace
from holdfast_node.placement.policies.reported_loads import NodeLoad, ShardLoad

from tests.placement_world import World, on_hosts

pytestmark = pytest.mark.slow

MIB = 1 << 20
LOST = NodeLoad(down_ms=600_000)
NEARLY_FULL = NodeLoad(
    memory=MemoryReport(limit_bytes=2000 * MIB, keys_bytes=900 * MIB, keys_bytes_max=1000 * MIB)
)

# ---- the oracle ----------------------------------------------------------------------------------------


def host(world: World, node: int) -> str:
    return world.state.nodes[node].address.split(":")[0]


def nodes_on(world: World, name: str) -> list[int]:
    return [node for node in world.state.members() if host(world, node) == name]


def has_three_hosts(world: World) -> bool:
    return len({host(world, node.id) for node in world.state.members().values() if not node.draining}) >= 3


def shares(world: World, replicas: Collection[int]) -> Counter[str]:
    return Counter(host(world, node) for node in replicas)


def ruler(world: World, replicas: Collection[int]) -> str | None:
    """The host that could acknowledge a write alone."""
    rulers = [name for name, count in shares(world, replicas).items() if 2 * count > len(replicas) >= 3]
    return rulers[0] if rulers else None


def check_change(world: World, before: Collection[int], after: Collection[int]) -> None:
    """A host has the majority afterwards only if one had it before, and it is not worse."""
    if not has_three_hosts(world) or ruler(world, after) is None:
        return
    old, new = shares(world, before), shares(world, after)
    assert ruler(world, before) is not None, f"{old} became {new}"
    assert max(new.values()) <= max(old.values()), f"{old} became {new}"
    if ruler(world, after) != ruler(world, before):
        assert sorted(new.values(), reverse=True) < sorted(old.values(), reverse=True), f"{old} became {new}"


# ---- histories -----------------------------------------------------------------------------------------


class History:
    """A cluster to which things happen. Every plan is checked in each round in which it is open."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.world = on_hosts("a", (1,))
        self.world.state.level = LEVEL_MAX
        self.incarnations = itertools.count(5000)
        self.has_zones = self.rng.random() < 0.4
        for name in "abcde"[: self.rng.randint(2, 5)]:
            for _ in range(self.rng.randint(1, 3)):
                self.join(name)
            self.round()

    def join(self, name: str, address: str = "") -> None:
        incarnation = next(self.incarnations)
        zone = self.rng.choice("xyz") if self.has_zones else ""
        joined = self.world.state.apply(
            c.JoinNode(address or f"{name}:{incarnation}", incarnation, zone=zone, program_level=LEVEL_MAX)
        )
        assert isinstance(joined, Answer), joined
        self.world.nodes[joined.node.id] = NodeLoad()

    def create(self) -> None:
        world = self.world
        space = Namespace(f"n{next(self.incarnations)}", replicas=self.rng.randint(1, 7), hashed=True)
        command = new_namespace(world.state, world.loads, world.now_ms, space, self.rng.choice([1, 2, None]))
        if isinstance(command, Refusal) or len(world.shards) > 8:
            return
        for part in command.shards:
            check_change(world, (), part.replicas)
        world.state.apply(command)
        for row in world.state.shards_of(space.name):
            size = self.rng.choice([0, 50, 300]) * MIB
            middle = row.start.ljust(7, b"\0") + b"\1"
            world.shards[row.group] = ShardLoad(row.replicas[0], bytes=size, middle=middle)
            world.state.shards[row.group] = row._replace(kept=False)  # so that it can be merged

    def move_by_hand(self) -> None:
        world = self.world
        row = self.rng.choice([world.state.placement, *world.state.shards.values()])
        members = list(world.state.members())
        nodes = self.rng.sample(members, min(len(members), self.rng.choice([3, 3, 4, 5])))
        shape = AdminPlanner(world.state, world.loads, world.now_ms).move(row.group, nodes)
        if isinstance(shape, Shape):
            check_change(world, row.replicas, nodes)
            world.state.apply(c.StartPlan(shape, "", world.now_ms))
        elif "on host" in shape.message:
            assert has_three_hosts(world), shape.message
            assert ruler(world, nodes), shape.message

    def happen(self) -> None:
        world, rng = self.world, self.rng
        node = rng.choice(list(world.state.members()))
        some = rng.choice([[node], nodes_on(world, host(world, node))])
        match rng.choice(
            ["load", "load", "drain", "return", "cordon", "disk", "join", "create", "count", "move"]
        ):
            case "load":
                load = rng.choice([LOST, LOST, NEARLY_FULL, NodeLoad(disk_full=True)])
                world.nodes.update(dict.fromkeys(some, load))
            case "drain":
                self.set_nodes(some, draining=True)
            case "cordon":
                self.set_nodes(some, cordoned_until_ms=2 * world.now_ms)
            case "return":
                self.bring_back(some)
            case "disk":
                world.nodes[node] = LOST
                self.join("", world.state.nodes[node].address)
            case "join":
                self.join(rng.choice("abcde"))
            case "create":
                self.create()
            case "count":
                name = rng.choice(sorted(world.state.namespaces))
                world.state.apply(c.SetNamespace(name, replicas=rng.randint(1, 7)))
            case "move":
                self.move_by_hand()

    def set_nodes(self, nodes: Collection[int], **settings: int) -> None:
        for node in nodes:
            self.world.state.apply(c.SetNode(node, **settings))

    def bring_back(self, nodes: Collection[int]) -> None:
        self.set_nodes(nodes, draining=False, cordoned_until_ms=0)
        self.world.nodes.update(dict.fromkeys(nodes, NodeLoad()))

    def round(self, finishing: float = 0.6) -> bool:
        """One round of the planner, after which some plans stay open. False: nothing is left to do."""
        world = self.world
        planned = world.propose()
        for number, why in planned.cancels:
            world.state.apply(c.CancelPlan(number, why, world.now_ms))
            world.state.apply(c.Advance(number, Phase.CANCELLING, Phase.CANCELLED, world.now_ms))
        for proposal in planned.proposals:
            world.carry_out(proposal)
        plans = list(world.state.plans.values())
        for plan in plans:
            for target in plan.targets:
                check_change(world, plan.sources[0].replicas, target.replicas)
        for plan in sorted(plans, key=lambda plan: not plan.namespace):
            if self.rng.random() < finishing:
                world.finish(plan)
        return bool(planned.proposals or planned.cancels or plans)


@pytest.mark.parametrize("seed", range(40))
def test_no_host_gains_a_majority_and_none_keeps_one(seed):
    """Whatever happens. Once all nodes are back, the planner ends, and no host has a majority."""
    history = History(seed)
    world = history.world
    history.create()
    for _ in range(25):
        history.happen()
        history.round()

    history.bring_back(list(world.state.members()))
    assert not all(history.round(finishing=1) for _ in range(300)), "the planner does not end"
    for row in (world.state.placement, *world.state.shards.values()):
        has_lost_data = any(world.state.nodes[node].gone for node in row.replicas)
        if has_three_hosts(world) and not has_lost_data:
            assert ruler(world, row.replicas) is None, shares(world, row.replicas)


# ---- beside a cluster with one node on each host -------------------------------------------------------


def settled(sizes: Collection[int]) -> World:
    """Three hosts or more, and a shard of three replicas."""
    hosts = "".join(name * size for name, size in zip("abcd", sizes, strict=False))
    world = on_hosts(hosts, tuple(hosts.index(name) + 1 for name in "abc"))
    world.run()
    return world


def outcome(world: World, troubles: dict[str, str]) -> list[object]:
    """For each group: how many replicas it has on troubled hosts, and how many on each of the others."""
    for name, trouble in troubles.items():
        for node in nodes_on(world, name):
            if trouble == "cordoned":
                world.state.apply(c.SetNode(node, cordoned_until_ms=2 * world.now_ms))
            else:
                world.nodes[node] = LOST if trouble == "lost" else NodeLoad(disk_full=True)
    world.run()
    created = new_namespace(world.state, world.loads, world.now_ms, Namespace("new"))
    placement = world.state.placement.replicas  # it grows with the nodes, so it cannot be compared
    assert 2 * max(shares(world, placement).values()) < len(placement)
    groups = [row.replicas for row in world.state.shards.values()]
    groups += [()] if isinstance(created, Refusal) else [part.replicas for part in created.shards]
    return [sorted(shares(world, replicas).items()) for replicas in groups]


@pytest.mark.parametrize("trouble", ["lost", "cordoned", "full"])
def test_without_another_host_it_acts_as_with_one_node_on_each(trouble):
    """Replicas wait for the third host, and a new namespace gets a replica there or is refused."""
    for sizes in itertools.product((1, 2, 3), repeat=3):
        for name in "abc":
            troubles = {name: trouble}
            assert outcome(settled(sizes), troubles) == outcome(settled((1, 1, 1)), troubles), (sizes, name)


def test_a_replica_is_replaced_whenever_a_place_exists():
    """All sets of nodes are tried. So the rule makes nothing wait without need."""
    for seed in range(300):
        rng = random.Random(seed)
        hosts = "abc" + "".join(rng.choices("abcd", k=rng.randint(2, 6)))
        nodes = range(1, len(hosts) + 1)
        present = tuple(rng.sample(nodes, rng.randint(3, 5)))
        world = on_hosts(hosts, present, replicas=len(present))
        lost = {
            present[-1],
            *rng.sample(
                [node for node in nodes if node not in present], rng.randint(0, len(nodes) - len(present))
            ),
        }
        world.nodes.update(dict.fromkeys(lost, LOST))
        free = [node for node in nodes if node not in lost and node not in present]
        has_place = any(ruler(world, (*present[:-1], node)) is None for node in free)

        moves = [
            each.shape for each in world.propose().proposals if each.shape and each.shape.sources == (2,)
        ]
        replaced = [move.targets[0].replicas for move in moves if present[-1] not in move.targets[0].replicas]

        if has_place:
            assert [ruler(world, replicas) for replicas in replaced] == [None], seed
        elif ruler(world, present) is None:
            assert not replaced, seed
