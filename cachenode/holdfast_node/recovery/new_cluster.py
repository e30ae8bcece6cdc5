"""Computes the first state of the placement group that a recovery creates, without side effects.

Invariants:
- Every counter jumps beyond what the lost nodes could have assigned, so no id is used twice.
- No plan is open. A lost node remains, marked as gone, only if a kept shard names it.
- The permissions and the groups of devices are the newest that any survivor has.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from operator import attrgetter
from types import MappingProxyType
from typing import NamedTuple

from holdfast._shared.documents.groups import Groups
from holdfast._shared.floor import LEVEL_MIN
from holdfast.shardmap import Shard as MapEntry
from holdfast.units import Units

from holdfast_node.access import gaps
from holdfast_node.access.table import RECOVERED, AccessTable
from holdfast_node.cache.encoding.commands import policy_of
from holdfast_node.cache.policy import Eviction, Policy
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL
from holdfast_node.namespace_limits import Limits
from holdfast_node.placement.cluster import PLACEMENT_NAMESPACE, Namespace, Node, StoredShard
from holdfast_node.placement.codec import read
from holdfast_node.placement.nodes import NODE_ID_MAX
from holdfast_node.placement.state import PlacementState
from holdfast_node.recovery.outcome import Outcome
from holdfast_node.v1 import recovery_pb2 as pb

JUMP = 1_000_000
"""How far epochs, versions, group ids and plan ids jump. A busy planner assigns about ten a second."""
NODE_JUMP = 100
REVISION_JUMP = 10**9
"""How far revisions jump if the wall clock is behind those of an earlier restore or recovery."""


class NewCluster(NamedTuple):
    """The cluster that a recovery creates.

    Attributes:
        state: The state of the new placement group.
        groups: A new group id for each range in `Outcome.rebuilt`.
        revision: The revision for the keys of those groups.
    """

    state: PlacementState
    groups: list[int]
    revision: int


def newest_permissions(outcome: Outcome) -> AccessTable | None:
    """Returns the newest access table that any survivor has, or None if none has a copy."""
    tables = [
        AccessTable(s.access_version, dict(s.access)) for s in outcome.surveys.values() if s.access_version
    ]
    if outcome.known.state.epoch:
        tables.append(outcome.known.state.access)
    return max(tables, key=lambda table: table.version, default=None)


def active_level(outcome: Outcome) -> int:
    """Returns the feature level that was active before the recovery."""
    return max(outcome.known.state.level, outcome.known.metadata.level)


def new_cluster(
    outcome: Outcome, attempt: pb.RecoveryAttempt, coordinator: int,
    device_groups: Mapping[str, Groups] = MappingProxyType({}),
) -> NewCluster:  # fmt: skip
    """Builds the placement state of the recovered cluster.

    The placement group, and any range without a surviving replica, start on the coordinator.
    """
    old, state = outcome.known.state, PlacementState()
    seen = (old.epoch, old.next_group, outcome.known.metadata.map.epoch, *_groups(outcome))
    first = max(seen) + JUMP
    groups = [first + 1 + number for number in range(len(outcome.rebuilt))]
    state.epoch, state.next_plan, state.next_group = first, first + 1, first + 1 + len(groups)
    state.level, state.incarnation = max(active_level(outcome), LEVEL_MIN), attempt.incarnation
    state.planning, state.ended = old.planning, old.ended
    state.placement = StoredShard(first, PLACEMENT_NAMESPACE, b"", b"", (coordinator,), first, first)

    permissions = newest_permissions(outcome) or AccessTable()
    finished_attempt = pb.RecoveryAttempt(finished=True)
    finished_attempt.MergeFrom(attempt)
    state.access = AccessTable(
        permissions.version + JUMP, {**permissions.rows, RECOVERED: finished_attempt.SerializeToString()}
    )

    shards = [(entry, entry.group, tuple(r.node for r in entry.replicas)) for entry in outcome.kept]
    for group, (entry, source, _) in zip(groups, outcome.rebuilt, strict=True):
        shards.append((entry, group, (coordinator if source is None else source.node,)))
    free_cuts = {(shard.namespace, shard.start) for shard in old.shards.values() if not shard.kept}
    for entry, group, replicas in shards:
        start, end = entry.range
        is_kept = (
            bool(start) and (entry.namespace, start) not in free_cuts
        )  # an operator may have asked for it
        # With a plan of 0, the controller would create missing replicas empty.
        state.shards[group] = StoredShard(
            group, entry.namespace, start, end, replicas, first, first, kept=is_kept
        )
        if entry.namespace not in state.namespaces:
            state.namespaces[entry.namespace] = _namespace(outcome, entry)

    state.access = _with_gaps(state, outcome)
    if state.level >= SAFE_DEFAULTS_LEVEL:
        _carry_groups(state, outcome, device_groups)

    named = {node for shard in state.shards.values() for node in shard.replicas}
    state.nodes = {number: _node(outcome, number) for number in sorted(named | outcome.surveys.keys())}
    state.next_node = min(max(old.next_node, *state.nodes, *attempt.lost) + NODE_JUMP, NODE_ID_MAX + 1)
    highest = max((each.status.revision for each in outcome.held), default=0)
    return NewCluster(state, groups, max(attempt.incarnation, highest + REVISION_JUMP))


def _carry_groups(state: PlacementState, outcome: Outcome, newest: Mapping[str, Groups]) -> None:
    """Gives the namespaces their groups, with revisions above any that a node or a shard may have."""
    known = outcome.known
    seen = [known.state.groups_revision, *known.metadata.groups_revisions.values()]
    state.groups_revision = max([*seen, *(groups.revision for groups in newest.values())]) + JUMP
    for name in sorted(state.namespaces.keys() & newest.keys()):
        state.groups_revision += 1
        rules = tuple(replace(rule, revision=state.groups_revision) for rule in newest[name].rules)
        state.groups[name] = Groups(rules, state.groups_revision, newest[name].is_adopted)


def _with_gaps(state: PlacementState, outcome: Outcome) -> AccessTable:
    """Returns the access table with the consumers whose queues may have lost changes."""
    names = {each.entry.namespace for each in outcome.rebuilt if not each.has_majority}
    existing = [each for space in state.namespaces.values() for each in space.consumers]
    lost = [each for name in sorted(names) for each in state.namespaces[name].consumers]
    table = state.access.changed(gaps.with_gaps(state.access, existing, lost)) if lost else state.access
    return AccessTable(state.access.version, table.rows)


def _groups(outcome: Outcome) -> list[int]:
    return [
        *(entry.group for entry in outcome.known.shards.shards),
        *(each.entry.group for each in outcome.held),
    ]


def _node(outcome: Outcome, number: int) -> Node:
    stored, survey = outcome.known.state.nodes.get(number), outcome.surveys.get(number)
    if survey is None:
        address = outcome.known.addresses().get(number, "")
        return (stored or Node(number, address))._replace(gone=True)
    own = read(Node, survey.node)
    zone = next((node.zone for node in outcome.known.metadata.nodes if node.id == number), own.zone)
    if stored is None:
        return own._replace(zone=zone)
    zone = stored.zone if outcome.known.is_state_newest else zone
    return stored._replace(
        address=own.address,
        http=own.http,
        zone=zone,
        incarnation=own.incarnation,
        expected=False,
        peer_port=own.peer_port,
    )


def _namespace(outcome: Outcome, entry: MapEntry) -> Namespace:
    """Returns a namespace's newest settings, from the placement state, the metadata or a replica."""
    known, name = outcome.known, entry.namespace
    space = known.state.namespaces.get(name)
    published = next((each for each in known.metadata.namespaces if each.name == name), None)
    if published is not None and not (space is not None and known.is_state_newest):
        old, space = space or Namespace(name), published
        if not published.replicas:
            space = space._replace(
                replicas=old.replicas, unit_parts=old.unit_parts, unit_separator=old.unit_separator
            )
    policies = [policy_of(each.status.policy) for each in outcome.held if each.entry.namespace == name]
    newest = max(policies, key=attrgetter("epoch"), default=Policy())
    if space is None:
        policy = max(policies, default=Policy())
        space = Namespace(name, eviction=Eviction.NOEVICT, limits=Limits(*policy.limit))
        space = _with_shared_settings(space, newest)
        if not policy.limit.bytes:  # otherwise the shard's budget is only its share of the limit
            space = space._replace(budget_bytes=policy.budget_bytes)
    elif newest.epoch > max(known.state.epoch, known.metadata.map.epoch):
        space = _with_policy(space, newest)
    units = entry.units or Units(space.unit_parts, space.unit_separator, hashed=False)
    rules = space.device_rules._replace(is_adopted=False)  # a rebuilt shard may lack deleted versions
    space = space._replace(mirror=space.mirror.after_loss(), device_rules=rules)
    return space._replace(unit_parts=units.parts, unit_separator=units.separator, hashed=units.hashed)


def _with_shared_settings(space: Namespace, policy: Policy) -> Namespace:
    """Applies the settings that each shard has exactly as its namespace does."""
    return space._replace(consumers=policy.consumers, mirror=policy.mirror, device_rules=policy.device_rules)


def _with_policy(space: Namespace, policy: Policy) -> Namespace:
    """Applies the settings that are in a shard's log but that no survivor has received as metadata."""
    space = _with_shared_settings(space, policy)._replace(eviction=policy.eviction)
    if policy.eviction is Eviction.EXPIRING:
        space = space.expiring()
    if policy.mirror.is_copy:  # its shards have neither the budget nor the limits of their namespace
        return space
    limits = space.limits._replace(bytes=policy.limit.bytes, keys=policy.limit.keys)
    # A slice or the memory of the nodes may have lowered the shard's budget.
    budget_bytes = space.budget_bytes if limits.bytes else max(space.budget_bytes, policy.budget_bytes)
    return space._replace(limits=limits, budget_bytes=budget_bytes)
