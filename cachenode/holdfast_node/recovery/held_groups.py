"""Finds the groups of devices that a survivor's replicas hold.

Together they may be larger than a message. So a survey has only their revisions, and the coordinator fetches
the newest copy of each namespace's groups by itself.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from holdfast._shared.documents.groups import Groups
from holdfast_raft.consensus.group import Group

from holdfast_node.cache.encoding.commands import UPDATE_GROUPS, UnknownEntryError, decode_entry
from holdfast_node.node.replica import LocalReplica
from holdfast_node.placement.replica import PlacementReplica
from holdfast_node.placement.state import PlacementState
from holdfast_node.shard.shard import Shard

ByNamespace = Mapping[str, Groups]


def whole_placement(replica: PlacementReplica, group: Group) -> PlacementState:
    """Returns a copy of the state after the whole log. Raises UnknownEntryError."""
    state = PlacementState()
    replica.state.copy_into(state)
    for index, term, data in () if group.stopped else group.entries_after(group.applied_index):
        state.apply_entry(data, (index, term))
    return state


def held_by(replica: LocalReplica, group: Group) -> ByNamespace:
    """Returns a replica's groups after its whole log, which a rebuild applies too."""
    if group.stopped:
        return {}
    try:
        if isinstance(replica, PlacementReplica):
            return whole_placement(replica, group).groups
        assert isinstance(replica, Shard), "a replica is of a shard or of the placement group"
        groups = replica.state.groups
        for _, _, data in group.entries_after(group.applied_index):
            if data[0] == UPDATE_GROUPS and (update := decode_entry(data).groups) is not None:
                groups = update.applied_to(groups)
    except UnknownEntryError:  # the survey reports the replica as stopped
        return {}
    return {replica.entry.namespace: groups}


def newest(copies: Iterable[ByNamespace]) -> dict[str, Groups]:
    """Returns the copy of each namespace that has the highest revision, if it has any."""
    every = sorted((each for copy in copies for each in copy.items()), key=lambda each: each[1].revision)
    return {name: groups for name, groups in every if groups.revision}
