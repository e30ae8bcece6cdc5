"""The state machine of the placement group.

`apply` is total and deterministic. It answers an invalid command with a `Refusal`, and a refused command
changes nothing. Only an entry that cannot be decoded raises an error, which stops the replica. The invariants
of content.py hold, and a state restored from a snapshot behaves like the original under every further
command.

The rules for the commands are in nodes.py, namespaces.py, group_rules.py, plans.py and group_handover.py.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from holdfast.errors import Reason
from holdfast.token import FIRST_INCARNATION

from holdfast_node.access.table import FIRST_PERMISSIONS, awaiting_restore
from holdfast_node.cache.seal import Abort, Seal
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL
from holdfast_node.placement import group_handover, group_rules, namespaces, nodes, plans
from holdfast_node.placement.cluster import REPLICAS_DEFAULT, Refusal, ids
from holdfast_node.placement.commands import (
    AddNode,
    Advance,
    Bootstrap,
    CancelPlan,
    ChangeAccess,
    Command,
    CreateNamespace,
    DeleteNamespace,
    EditGroups,
    JoinNode,
    QueueMerge,
    RaiseLevel,
    RemoveNode,
    SetGroups,
    SetNamespace,
    SetNode,
    SetPlanning,
    StartPlan,
    decode,
)
from holdfast_node.placement.content import Answer, Content, Result
from holdfast_node.placement.image import Builder, Image
from holdfast_node.placement.plan import Part

__all__ = ["REPLICAS_DEFAULT", "PlacementState"]


class PlacementState(Content):
    """The placement group's content, with methods to apply commands and take snapshots."""

    def apply_entry(self, data: bytes, position: tuple[int, int] = (0, 0)) -> Result:
        """Decodes and applies a log entry at `position` (index, term), or raises UnknownEntryError."""
        return self.apply(decode(data), position)

    def apply(self, command: Command, position: tuple[int, int] = (0, 0)) -> Result:
        """Applies a command, or returns a Refusal and changes nothing. A Seal records its log `position`."""
        if not self.epoch and not isinstance(command, Bootstrap):
            return Refusal(
                Reason.CONDITION_FAILED,
                "the cluster has no map yet: wait until its first nodes have started and created one",
            )
        if isinstance(command, Seal):
            return group_handover.seal(self, command, position)
        if isinstance(command, Abort):
            return group_handover.abort(self, command)
        return self._moved() or _RULES[type(command)](self, command)

    def _moved(self) -> Refusal | None:
        """Returns a NOT_LEADER refusal if the state is sealed, so that the caller asks the new group."""
        if self.sealed is None:
            return None
        target = self.sealed.targets[0]
        return Refusal(
            Reason.NOT_LEADER,
            f"the placement group has moved: ask nodes {ids(target.replicas)}",
        )

    def preview(self, command: Command) -> Result:
        """Returns the result that `apply` would give now, without changing anything."""
        return self._copy().apply(command)

    def after(self, command: Command) -> PlacementState:
        """Returns the state that `apply` would leave now, without changing this one."""
        state = self._copy()
        state.apply(command)
        return state

    def _copy(self) -> PlacementState:
        state = PlacementState()
        self.copy_into(state)
        return state

    def cut(self, start: bytes, end: bytes, source: int) -> PlacementState:  # noqa: ARG002 - part of ReplicaState
        """Derives the first state of the new placement group from this sealed state.

        It is the same on every replica and at any later time, because a sealed state does not change.
        """
        state = self._copy()
        group_handover.begin_successor(state)
        return state

    def builder(self) -> Builder:
        """Returns a builder that reads a snapshot. Pass it to `restored` to get the state."""
        return Builder()

    def free(self, count: int) -> bool:  # noqa: ARG002 - part of ReplicaState
        """Does nothing: this state is small enough to be freed in one step."""
        return False

    def freeze(self) -> Image:
        """Returns an image of the current state, which later commands do not change."""
        return Image(self)

    @staticmethod
    def restored(builder: Builder) -> PlacementState:
        """Returns the placement state that `builder` has restored from a snapshot."""
        state = PlacementState()
        builder.content.copy_into(state)
        return state

    def digest(self) -> str:
        """Returns a digest of the whole state. Equal states have equal digests."""
        *_, digest = self.freeze().digest_steps()
        return digest

    def __repr__(self) -> str:
        return (
            f"<PlacementState epoch {self.epoch}, {len(self.nodes)} nodes, {len(self.shards)} shards,"
            f" {len(self.plans)} plans{', sealed' if self.sealed else ''}>"
        )


def _bootstrap(content: Content, c: Bootstrap) -> Result:
    """Initializes the cluster's nodes, namespaces and shards, or refuses and changes nothing."""
    if content.epoch:
        return Answer(content.epoch, "the cluster already has a map", changed=False)
    first = Content()
    first.nodes = {node.id: node for node in c.nodes}
    refusal = _bootstrap_refusal(first, c)
    if refusal is not None:
        return refusal
    content.level, content.incarnation = c.level, c.incarnation
    content.nodes = first.nodes
    content.namespaces = {namespace.name: namespace for namespace in c.namespaces}
    for namespace in c.namespaces:
        content.begin_groups(namespace.name, is_adopted=True)
    content.shards = {shard.group: shard._replace(epoch=1, plan=0) for shard in c.shards}
    content.placement = content.placement._replace(replicas=c.replicas, epoch=1)
    content.next_node = max(content.nodes) + 1
    content.next_group = max((content.next_group - 1, *content.shards)) + 1
    if c.has_rights:
        content.access = content.access.changed(FIRST_PERMISSIONS)
    if c.awaits_restore:
        content.access = content.access.changed(awaiting_restore(founder_only=c.has_rights))
        # The counters start above anything that the lost cluster's clients have seen, because some clients do
        # not know about incarnations.
        content.epoch = content.next_plan = c.incarnation // 1_000_000
        content.next_group += content.epoch
    return Answer(content.step_epoch(), "the cluster has its first map")


def _bootstrap_refusal(first: Content, c: Bootstrap) -> Refusal | None:
    named = {namespace.name for namespace in c.namespaces}
    groups = {shard.group for shard in c.shards} - {first.placement.group}
    good = (
        c.nodes
        and 0 not in first.nodes
        and c.replicas
        and set(c.replicas) <= set(first.nodes)
        and len(groups) == len(c.shards)
        and {shard.namespace for shard in c.shards} == named
    )
    if not good:
        return Refusal(
            Reason.INVALID, "the first map is incomplete or contains a node, namespace or group twice"
        )
    for namespace in c.namespaces:
        shards = sorted(
            (shard for shard in c.shards if shard.namespace == namespace.name), key=lambda shard: shard.start
        )
        parts = tuple(Part(shard.start, shard.end, shard.replicas) for shard in shards)
        refusal = namespaces.creation_refusal(first, namespace, parts)
        if refusal is not None:
            return refusal
    return None


def _raise_level(content: Content, c: RaiseLevel) -> Result:
    if c.level <= content.level:
        return Answer(content.epoch, changed=False)
    missing = sorted(content.members().keys() - c.nodes)
    if missing:
        return Refusal(
            Reason.CONDITION_FAILED, f"nodes {ids(missing)} have joined in the meantime: finalize again"
        )
    if content.level < SAFE_DEFAULTS_LEVEL <= c.level:
        content.namespaces.update(
            {name: each.with_safe_default() for name, each in content.namespaces.items()}
        )
    content.level = c.level
    content.incarnation = content.incarnation or FIRST_INCARNATION
    return Answer(content.step_epoch())


def _change_access(content: Content, c: ChangeAccess) -> Result:
    if c.version != content.access.version:
        return Refusal(Reason.BUSY, "users or roles were changed at the same time: try again")
    content.access = content.access.changed(dict(c.rows))
    return Answer(content.epoch)


def _set_planning(content: Content, c: SetPlanning) -> Result:
    limits = {name: value for name, value in c.limits._asdict().items() if name != "paused" and value}
    paused = content.planning.paused.difference(c.resume).union(c.pause)
    planning = content.planning._replace(paused=paused, **limits)
    refusal = planning.refusal()
    if refusal is not None:
        return refusal
    changed, splits_by_size = planning != content.planning, content.splits_by_size()
    content.planning = planning
    if content.splits_by_size() != splits_by_size:
        content.step_epoch()
    return Answer(content.epoch, changed=changed, planning=planning)


_RULES: dict[type, Callable[[Any, Any], Result]] = {
    Bootstrap: _bootstrap,
    JoinNode: nodes.join,
    AddNode: nodes.add,
    SetNode: nodes.set_node,
    RemoveNode: nodes.remove,
    CreateNamespace: namespaces.create,
    SetNamespace: namespaces.set_namespace,
    DeleteNamespace: namespaces.delete,
    EditGroups: group_rules.edit,
    SetGroups: group_rules.set_all,
    StartPlan: plans.start,
    QueueMerge: plans.queue_merge,
    Advance: plans.advance,
    CancelPlan: plans.cancel,
    SetPlanning: _set_planning,
    RaiseLevel: _raise_level,
    ChangeAccess: _change_access,
}
