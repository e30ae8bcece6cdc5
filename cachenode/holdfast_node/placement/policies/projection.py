"""The cluster as it will be once all open plans and this round's proposals are done.

A projection lasts one round. Each policy records its proposals in it, so the next policy sees their effect.

Invariants:
- No two proposals of a round change one shard, and none changes a shard of an open plan.
- Open plans and proposals together stay within plans_max. A plan for the placement group does not count,
  because all others depend on it.
- A node gets another copy only while its incoming copies would take no more than a second at the configured
  rate, and only if it has the memory and the disk space.
- Plans that wait for a node that is down leave one plan free. That node's replicas may have to wait for a new
  host, and could not move to it otherwise.
- No move gives a host the majority of a shard. The policies choose by that rule, and `move` checks it.

The policies' own modules decide which changes are useful.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import NamedTuple

from holdfast_node.limits import KEPT_SHARE, KEY_MEMORY_BYTES
from holdfast_node.placement.cluster import Node, PlannerRule, StoredShard
from holdfast_node.placement.content import Content
from holdfast_node.placement.plan import Kind, Part, Phase, Plan, Shape
from holdfast_node.placement.plans import why_cordons_forbid
from holdfast_node.placement.policies.disk_space import disk_obstacle
from holdfast_node.placement.policies.reported_loads import (
    NO_MEMORY,
    ROUNDS,
    Loads,
    PlannerMemory,
    ShardLoad,
    Trial,
)
from holdfast_node.placement.policies.topology import Topology

SHARD_BYTES = 64 * 1024
"""A fixed size added to each shard, so that empty shards are distributed too."""
ROOMY = 0.7
"""The share of a node's key memory that an optional move may fill."""


class Proposal(NamedTuple):
    """What a policy proposes: a plan (`shape`), or a leadership transfer (`transfer_...`)."""

    policy: PlannerRule
    why: str
    shape: Shape | None = None
    transfer_group: int = 0
    transfer_to: int = 0


class Obstacle(NamedTuple):
    """Why a change does not happen now. If `is_lasting`, that may not end until an operator acts."""

    text: str
    is_lasting: bool = True


class ProjectedShard(NamedTuple):
    """A shard or the placement group as it will be once all open and proposed plans are done.

    Attributes:
        stored: The shard as it is in the current map.
        replicas: The future replicas.
        load: The reported load, or None if the leader has not reported yet.
        leader: The future leader, or 0 if unknown.
        is_taken: Whether an open plan or a proposal changes the shard.
        is_settling: Whether the plan that created the shard is still in RETIRE. Such a shard may only be
            moved away from lost nodes.
    """

    stored: StoredShard
    replicas: tuple[int, ...]
    load: ShardLoad | None
    leader: int
    is_taken: bool
    is_settling: bool

    @property
    def name(self) -> str:
        """The shard's name for use in messages."""
        return "the placement group" if self.stored.is_placement else f"shard {self.stored.group}"

    @property
    def size(self) -> int:
        return SHARD_BYTES + (self.load.bytes if self.load is not None else 0)

    @property
    def memory_bytes(self) -> int:
        """The estimated memory use of each of the shard's replicas."""
        if self.load is None:
            return 0
        keys = self.load.keys + sum(queue.keys + queue.refused for queue in self.load.queues)
        return self.load.memory_bytes or self.load.bytes_with_queues + keys * KEY_MEMORY_BYTES

    @property
    def ops_per_s(self) -> int:
        return self.load.ops_per_s if self.load is not None else 0

    @property
    def may_be_planned(self) -> bool:
        """Whether the shard is available for a split, merge or move: it is served and in no other plan."""
        return not self.is_taken and not self.is_settling and self.is_served

    @property
    def is_served(self) -> bool:
        """Whether the shard has a leader with a majority."""
        return self.load is not None and self.load.has_quorum and self.leader != 0


class ProjectedCluster:
    """The future cluster that the policies read and add their proposals to during one round.

    Attributes:
        proposals: What the policies have proposed so far.
        idle: Why the policies do no more, as text for the operator.
        obstacles: What holds up the most urgent change of each group that has to wait.
        merge_obstacles: What holds up each queued merge, by plan.
        shards: The projected shards, by group.
        hosts: The rule that every choice of replicas obeys.
        placement: The placement group, which has replicas but neither keys nor load.
        recent: The loads of the last rounds, including this one.
        earlier_trials, trials: The trials inherited from the last round, and the trials passed to the next.
    """

    def __init__(
        self, content: Content, loads: Loads, now_ms: int, memory: PlannerMemory = NO_MEMORY
    ) -> None:
        self.content = content
        self.loads = loads
        self.recent = (*memory.recent, loads)[-ROUNDS:]
        self.earlier_trials = memory.trials
        self.trials: list[Trial] = []
        self.now_ms = now_ms
        self.planning = content.planning
        self.hosts = content.host_rule()
        self.proposals: list[Proposal] = []
        self.idle: list[str] = []
        self.obstacles: dict[int, Obstacle] = {}
        self.merge_obstacles: dict[int, Obstacle] = {}
        self.slots = content.planning.plans_max - len(content.plans)
        self.incoming: dict[int, list[int]] = {}
        self._coming_memory: Counter[int] = Counter()  # the memory of incoming copies, by node
        self.shards: dict[int, ProjectedShard] = {}
        taken = {source.group for plan in content.plans.values() for source in plan.sources}
        settling = {target.group for plan in content.plans.values() for target in plan.targets}
        for stored in (content.placement, *content.shards.values()):
            group, load = stored.group, loads.shards.get(stored.group)
            leader = load.leader if load is not None else 0
            self._put(
                ProjectedShard(stored, stored.replicas, load, leader, group in taken, group in settling)
            )
        for plan in content.plans.values():
            if plan.phase in (Phase.PREPARE, Phase.SEAL):
                self._expect(plan)

    def _expect(self, plan: Plan) -> None:
        size = sum(self._shard(source.group).size for source in plan.sources)
        for node, _ in plan.newcomers():
            self.incoming.setdefault(node, []).append(size)
        if plan.kind is Kind.MOVE:
            self._moved(plan.sources[0].group, plan.targets[0].replicas)

    def _moved(self, group: int, replicas: tuple[int, ...]) -> None:
        shard = self._shard(group)
        self._coming_memory.update(dict.fromkeys(set(replicas) - set(shard.replicas), shard.memory_bytes))
        leader = shard.leader if shard.leader in replicas else replicas[0]
        self._put(shard._replace(replicas=replicas, leader=leader))

    def _shard(self, group: int) -> ProjectedShard:
        return self.placement if group == self.content.placement.group else self.shards[group]

    def _put(self, shard: ProjectedShard) -> None:
        if shard.stored.is_placement:
            self.placement = shard
        else:
            self.shards[shard.stored.group] = shard

    # ---- proposals -------------------------------------------------------------------------------------

    def move(self, policy: PlannerRule, group: int, replicas: Iterable[int], why: str) -> Obstacle | None:
        """Proposes to move a shard or the placement group to the given nodes, or returns why it must wait."""
        shard = self._shard(group)
        wanted = _led_by(shard.leader, tuple(replicas))
        stored = shard.stored
        assert self.hosts.allows(stored.replicas, wanted), "policies ask the host rule first"
        part = Part(stored.start, stored.end, wanted)
        if obstacle := self._propose(policy, why, Kind.MOVE, (group,), (part,)):
            return obstacle
        for node in set(wanted) - set(stored.replicas):
            self.incoming.setdefault(node, []).append(shard.size)
        self._moved(group, wanted)
        return None

    def split(self, policy: PlannerRule, group: int, key: bytes, right_leader: int, why: str) -> None:
        """Proposes a split at `key`. `right_leader` should lead the right part."""
        shard = self.shards[group]
        stored = shard.stored
        left = Part(stored.start, key, _led_by(shard.leader, stored.replicas))
        right = Part(key, stored.end, _led_by(right_leader, stored.replicas))
        self._propose(policy, why, Kind.SPLIT, (group,), (left, right))

    def merge(self, policy: PlannerRule, left: int, right: int, why: str) -> Obstacle | None:
        """Proposes to merge two adjacent shards, or returns why the merge must wait."""
        one, two = self.shards[left], self.shards[right]
        part = Part(one.stored.start, two.stored.end, _led_by(one.leader, one.stored.replicas))
        return self._propose(policy, why, Kind.MERGE, (left, right), (part,))

    def transfer(self, policy: PlannerRule, group: int, to_node: int, why: str) -> None:
        """Proposes a leadership transfer, which needs no plan."""
        shard = self.shards[group]
        self.shards[group] = shard._replace(leader=to_node, is_taken=True)
        self.proposals.append(Proposal(policy, why, transfer_group=group, transfer_to=to_node))

    def keep(self, group: int) -> None:
        """Excludes a shard from further proposals of this round."""
        self.shards[group] = self.shards[group]._replace(is_taken=True)

    def _propose(
        self, policy: PlannerRule, why: str, kind: Kind, sources: tuple[int, ...], parts: tuple[Part, ...]
    ) -> Obstacle | None:
        """Records a proposal, or returns why it must wait, for example for disk space.

        Either way, no other policy tries these shards in this round.
        """
        is_placement = sources == (self.content.placement.group,)
        assert self.slots > 0 or is_placement, "policies check is_full first"
        for group in sources:
            self._put(self._shard(group)._replace(is_taken=True))
        shape = Shape(kind, sources, parts, self.content.epoch)
        earlier = [each.shape for each in self.proposals if each.shape]
        if obstacle := self._shape_obstacle(shape, earlier):
            self.explain_idle(policy, obstacle.text)
            for group in sources:
                self.hold_up(group, obstacle)
            return obstacle
        for group in sources:
            self.obstacles.pop(group, None)
        self.slots -= 1
        self.proposals.append(Proposal(policy, why, shape))
        return None

    def _shape_obstacle(self, shape: Shape, earlier: list[Shape]) -> Obstacle | None:
        if why := why_cordons_forbid(self.content, shape, self.now_ms):
            return Obstacle(f"{why}: end a cordon with `holdfast node uncordon`")
        if why := disk_obstacle(self.content, self.loads, shape, earlier):
            if earlier or self.content.plans:  # they free space when they end
                return Obstacle(why, is_lasting=False)
            return Obstacle(f"{why}: delete keys, or enlarge the disk")
        is_placement = shape.sources == (self.content.placement.group,)
        if not is_placement and self._blocks_replacements(shape.targets, earlier):
            down = [node for node in sorted(shape.targets[0].replicas) if self.loads.node(node).down_ms]
            return Obstacle(
                f"a plan for shard {shape.sources[0]} would wait for node {down[0]}, which is down, and the"
                " last free plan is kept for replacements"
            )
        return None

    def _blocks_replacements(self, parts: tuple[Part, ...], earlier: list[Shape]) -> bool:
        """Returns whether this plan would leave every plan slot waiting for nodes that are down."""
        if not self.awaits_node(parts[0].replicas):
            return False
        others = [each.targets[0].replicas for each in self.content.plans.values()]
        others += [each.targets[0].replicas for each in earlier]
        return sum(map(self.awaits_node, others)) >= max(1, self.planning.plans_max - 1)

    def explain_idle(self, policy: PlannerRule, why: str) -> None:
        """Records for the operator why a planner policy proposes no further changes."""
        self.idle.append(f"{policy.name.lower()}: {why}")

    def hold_up(self, group: int, obstacle: Obstacle) -> None:
        """Records why a change of the group waits, unless a more urgent policy has done so."""
        self.obstacles.setdefault(group, obstacle)

    def is_full(self, policy: PlannerRule, shard: ProjectedShard | None = None) -> bool:
        """Returns whether the plan limit rules out another plan for `shard`, and records why if so."""
        obstacle = self.limit_obstacle(shard)
        if obstacle is None:
            return False
        self.explain_idle(policy, obstacle.text)
        if shard is not None:
            self.hold_up(shard.stored.group, obstacle)
        return True

    def limit_obstacle(self, shard: ProjectedShard | None = None) -> Obstacle | None:
        """Returns why the plan limit rules out another plan for `shard`, or None if it does not."""
        if self.slots > 0 or (shard is not None and shard.stored.is_placement):
            return None
        why = f"{self.planning.plans_max} plans are open or proposed, which is the limit"
        plans = self.content.plans.values()
        if sum(self.awaits_node(plan.targets[0].replicas) for plan in plans) < self.planning.plans_max:
            return Obstacle(why, is_lasting=False)
        command = f"holdfast plan limits --plans-max {len(plans) + 1}"
        return Obstacle(f"{why}. They wait for nodes that are down: start these, or run `{command}`")

    # ---- queries ---------------------------------------------------------------------------------------

    @cached_property
    def topology(self) -> Topology:
        """The topology of the nodes, computed from the shards as they are at first use."""
        return Topology(self.content.nodes, self.loads, (shard.replicas for shard in self.shards.values()))

    def is_up(self, node: int) -> bool:
        return self.loads.node(node).is_up

    def awaits_node(self, replicas: Iterable[int]) -> bool:
        """Returns whether a plan for these nodes could stay open for long.

        That happens if one of them is down, and the host rule may prevent its replacement.
        """
        return self.hosts.applies and any(self.loads.node(node).down_ms for node in replicas)

    def unknown(self) -> list[int]:
        """Returns the members that are not yet known to be up or down."""
        return [node for node in sorted(self.content.members()) if self.loads.node(node).down_ms is None]

    def participants(self) -> list[Node]:
        """Returns the nodes that should hold a share of the data."""
        return [
            node
            for _, node in sorted(self.content.members().items())
            if self.is_up(node.id) and not node.why_no_replica(self.now_ms)
        ]

    def with_disk_space(self) -> list[Node]:
        """Returns the nodes of `participants` whose disk is not full, slow or unusable."""
        return [node for node in self.participants() if not self.loads.node(node.id).disk_full]

    def takers(self, shard: ProjectedShard) -> list[Node]:
        """Returns the nodes that can copy the shard now."""
        nodes = (node for _, node in sorted(self.content.nodes.items()))
        return [node for node in nodes if self.taker_obstacle(node, shard) is None]

    def taker_obstacle(self, node: Node, shard: ProjectedShard) -> Obstacle | None:
        """Returns why the node cannot copy the shard now, or None if it can.

        The placement group is small, so it waits neither for room nor for other copies.
        """
        load, name = self.loads.node(node.id), f"node {node.id}"
        if why := node.why_no_replica(self.now_ms):
            return Obstacle(f"{name} {why}")
        if load.down_ms is None:
            return Obstacle(f"{name} has sent no report yet", is_lasting=False)
        if load.down_ms:
            return Obstacle(f"{name} is down: start it")
        if load.disk_full:
            return Obstacle(f"{name} has a full disk, or one that hangs: repair that")
        return None if shard.stored.is_placement else self._room_obstacle(node.id, shard)

    def _room_obstacle(self, node: int, shard: ProjectedShard) -> Obstacle | None:
        """Returns why the node has no room for a replica now, assuming that its caches evict."""
        memory, name = self.loads.node(node).memory, f"node {node}"
        if memory.disk is not None and not memory.disk.fits(shard.size, sum(self.incoming.get(node, ()))):
            return Obstacle(f"{name} has too little disk space: enlarge its disk, or delete keys")
        wanted = memory.kept_bytes + self._coming_memory[node] + shard.memory_bytes
        if memory.limit_bytes and wanted > KEPT_SHARE * memory.keys_bytes_max:
            return Obstacle(f"{name} has too little memory: give it more, or delete keys")
        if not self.may_take(node, shard.size):
            return Obstacle(f"{name} is busy with other copies", is_lasting=False)
        return None

    def stays_roomy(self, node: int, shard: ProjectedShard) -> bool:
        """Returns whether the node would still have plenty of memory with a replica of the shard."""
        memory = self.loads.node(node).memory
        wanted = memory.keys_bytes + self._coming_memory[node] + shard.memory_bytes
        return not memory.limit_bytes or wanted <= ROOMY * memory.keys_bytes_max

    def may_take(self, node: int, size: int) -> bool:
        """Returns whether the node can copy `size` more bytes now."""
        coming = self.incoming.get(node, ())
        return not coming or sum(coming) + size <= self.planning.copy_bytes_per_s

    def held(self) -> dict[int, int]:
        """Returns the bytes that each node will hold."""
        held = dict.fromkeys(self.content.nodes, 0)
        for shard in self.shards.values():
            for node in shard.replicas:
                held[node] += shard.size
        return held

    def held_in_memory(self) -> dict[int, int]:
        """Like `held`, but for the memory that the shards take after compression."""
        held = dict.fromkeys(self.content.nodes, 0)
        for shard in self.shards.values():
            for node in shard.replicas:
                held[node] += SHARD_BYTES + shard.memory_bytes
        return held

    def everything(self) -> Iterator[ProjectedShard]:
        """Yields the placement group, on which all other plans depend, and then the shards by group."""
        yield self.placement
        yield from self.ordered()

    def ordered(self) -> Iterator[ProjectedShard]:
        """Yields the shards by group. Proposals may be added during the iteration."""
        for group in sorted(self.shards):
            yield self.shards[group]


def _led_by(leader: int, replicas: tuple[int, ...]) -> tuple[int, ...]:
    """Reorders the replicas to put the leader first, if it is one of them."""
    if leader not in replicas:
        return replicas
    return (leader, *(node for node in replicas if node != leader))
