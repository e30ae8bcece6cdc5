"""Decides what a recovery does, as a pure function of the surveys of the nodes that answer.

The map is made from what nodes hold, because the placement group's replicas may lag behind a split. For each
key the group with the highest id wins, because every split, merge and move assigns a higher id. Of a group's
replicas the one with the most recent log wins, as in an election.

Invariants:
- The shards that are kept and the ranges that are rebuilt cover every namespace exactly once.
- A shard is kept only if it needs no plan to continue: it has a majority, every surviving member has its
  replica, and none of their logs has a Seal.
- A rebuilt range is reported as complete only up to a time that its source replica can prove.
"""

from __future__ import annotations

import hashlib
from bisect import bisect_left
from collections.abc import Container, Iterator, Mapping
from itertools import groupby
from typing import NamedTuple

from holdfast._shared.protocol.shard_messages import shard_of
from holdfast.keys import KeyRange
from holdfast.shardmap import Shard as MapEntry
from holdfast.shardmap import ShardMap

from holdfast_node.placement import node_messages
from holdfast_node.placement.cluster import PLACEMENT_NAMESPACE
from holdfast_node.placement.content import Content
from holdfast_node.placement.image import Builder
from holdfast_node.placement.node_messages import ClusterMetadata
from holdfast_node.v1 import recovery_pb2 as pb

Surveys = Mapping[int, pb.RecoverySurvey]
"""The surveys, by node id."""


class Held(NamedTuple):
    """A surviving replica, as its node reported it in a recovery survey."""

    node: int
    entry: MapEntry
    status: pb.SurvivingReplica


class Known(NamedTuple):
    """The newest metadata and placement state that the surveyed nodes have.

    `state` is empty if none of them has a replica of the placement group.
    """

    metadata: ClusterMetadata
    state: Content

    @property
    def is_state_newest(self) -> bool:
        return self.state.epoch >= self.metadata.map.epoch

    def addresses(self) -> dict[int, str]:
        """Returns the addresses of the members."""
        if self.is_state_newest:
            return self.state.addresses()
        return {node.id: node.address for node in self.metadata.nodes}

    @property
    def shards(self) -> ShardMap:
        return self.state.shard_map() if self.is_state_newest else self.metadata.map


class Rebuilt(NamedTuple):
    """A key range that a recovery rebuilds as a new Raft group.

    Attributes:
        entry: The range. The entry's group and replicas are meaningless.
        source: The replica from which to rebuild, or None if none has survived.
        has_majority: Whether the source's group has a majority, so that nothing is lost.
    """

    entry: MapEntry
    source: Held | None
    has_majority: bool = False


class Outcome(NamedTuple):
    """What a recovery would do: the nodes it gives up, and the shards it keeps or rebuilds.

    Attributes:
        surveys: The surveys of the survivors only.
        held: All replicas on the survivors.
    """

    known: Known
    surveys: Surveys
    lost: frozenset[int]
    held: list[Held]
    kept: list[MapEntry]
    rebuilt: list[Rebuilt]
    is_placement_lost: bool

    @property
    def unfinished(self) -> list[pb.RecoveryAttempt]:
        """The recovery attempts that survivors have begun but not finished."""
        attempts = (survey.attempt for survey in self.surveys.values())
        return [attempt for attempt in attempts if attempt.incarnation and not attempt.finished]

    def plan_id(self) -> str:
        """Returns the id of the recovery plan, or '' if there is nothing to recover.

        The id changes if different nodes or different writes would be lost.
        """
        if any(self.lost <= set(attempt.lost) for attempt in self.unfinished):
            return max(self.unfinished, key=lambda attempt: attempt.incarnation).plan
        losses = [
            (*each.entry[:2], each.source and (each.source.entry.group, *_log_end(each.source)))
            for each in self.rebuilt
            if not each.has_majority
        ]
        if not (self.unfinished or (self.lost and (losses or self.is_placement_lost))):
            return ""
        epoch = max(self.known.state.epoch, self.known.metadata.map.epoch) if self.is_placement_lost else 0
        fingerprint = self.known.metadata.incarnation, sorted(self.lost), losses, epoch
        return hashlib.sha256(repr(fingerprint).encode()).hexdigest()[:8]

    def holders_of_groups(self) -> dict[str, int]:
        """Returns for each namespace the survivor that has its newest groups of devices."""
        copies = (
            (revision, name, node)
            for node, survey in self.surveys.items()
            for name, revision in survey.groups_revisions.items()
        )
        return {name: node for _, name, node in sorted(copies)}

    def to_close(self) -> set[int]:
        """Returns the groups that the recovery does not keep, and must therefore stop for good."""
        return {each.entry.group for each in self.held} - {entry.group for entry in self.kept}


def known_by(surveys: Surveys) -> Known:
    """Extracts the newest metadata and placement state from the surveys.

    Raises node_messages.UnreadableMessage or CorruptImageError if they cannot be decoded.
    """
    versions = (node_messages.decode(survey.metadata) for survey in surveys.values())
    metadata = max(
        (each for each in versions if isinstance(each, ClusterMetadata)),
        key=lambda each: (each.map.epoch, len(each.namespaces)),  # a node that has just joined knows none
    )
    builder = Builder()
    states = [each for each in _held(surveys) if each.status.chunks]
    if states:
        for chunk in max(states, key=lambda each: (each.entry.group, _log_end(each))).status.chunks:
            builder.feed(chunk)
    return Known(metadata, builder.content)


def given_up(surveys: Surveys) -> set[int]:
    """Returns the nodes that an earlier attempt declared lost. They stay lost even if they answer."""
    return {node for survey in surveys.values() for node in survey.attempt.lost}


def decide(answers: Surveys, running: Container[int] = ()) -> Outcome:
    """Decides which nodes are lost, which shards are kept, and which ranges are rebuilt.

    `running` lists the groups that were not closed before the current attempt.
    """
    banned = given_up(answers)
    known = known_by({node: survey for node, survey in answers.items() if node not in banned} or answers)
    members = known.addresses().keys()
    surveys = {node: survey for node, survey in answers.items() if node in members - banned}
    held = _held(surveys)
    groups: dict[int, list[Held]] = {}
    for each in held:
        groups.setdefault(each.entry.group, []).append(each)
    # An earlier attempt may have given the keys of these groups to a node that is now lost.
    ended = {each.entry.group for each in held if each.status.closed and each.entry.group not in running}
    groups = {n: replicas for n, replicas in groups.items() if n in ended or not _is_deleted(replicas, known)}
    # Members can be missing from all metadata: those that have just joined, and those that are gone.
    named = {replica.node for entry in known.shards.shards for replica in entry.replicas}
    named.update(known.state.placement.replicas if known.is_state_newest else known.metadata.placement)
    best = [max(replicas, key=_rank) for replicas in groups.values()]
    kept, rebuilt = [], []
    for newest in _namespaces(known, held):
        sources = [s for s in best if (s.entry.namespace, s.entry.units) == (newest.namespace, newest.units)]
        for keys, source in _winners(sources):
            replicas = groups[source.entry.group] if source is not None else []
            named.update(replica.node for each in replicas for replica in each.entry.replicas)
            if source is not None and keys == source.entry.range and _is_settled(replicas, surveys):
                kept.append(source.entry)
                continue
            has_run = source is not None and source.entry.group not in ended
            is_whole = has_run and _has_majority(replicas) and not _is_replaced(replicas, keys, surveys)
            rebuilt.append(Rebuilt(newest._replace(range=keys), source, is_whole))
    lost = frozenset((members | named) - surveys.keys())
    is_placement_lost = not _has_majority(groups.get(_placement_group(known, held), []))
    return Outcome(known, surveys, lost, held, kept, rebuilt, is_placement_lost)


def _is_deleted(replicas: list[Held], known: Known) -> bool:
    """Returns whether the map has replaced an unsealed group, meaning its namespace was recreated."""
    entry = replicas[0].entry
    is_outdated = any(e.group > entry.group for e in known.shards.overlapping(entry.namespace, entry.range))
    # Any majority would include a replica that has the Seal in its log.
    return is_outdated and _has_majority(replicas) and not any(each.status.targets for each in replicas)


def _held(surveys: Surveys) -> list[Held]:
    return [
        Held(n, shard_of(status.shard), status) for n in sorted(surveys) for status in surveys[n].replicas
    ]


def _placement_group(known: Known, held: list[Held]) -> int:
    """Returns the id of the newest placement group, even if no survivor has a replica of it."""
    successors = known.state.sealed.targets if known.state.sealed is not None else ()
    groups = (each.entry.group for each in held if each.entry.namespace == PLACEMENT_NAMESPACE)
    return max([known.metadata.placement_group, *groups, *(target.group for target in successors)])


def _next_group(known: Known) -> int:
    return max([known.state.next_group, *(entry.group + 1 for entry in known.shards.shards)])


def _namespaces(known: Known, held: list[Held]) -> list[MapEntry]:
    """Returns, for each namespace, the map entry with the highest group id.

    A replica of an unknown namespace is a leftover of a deleted one, unless its group is newer than the map.
    """
    next_group = _next_group(known)
    newer = (each.entry for each in held if each.entry.group >= next_group)
    newest = {
        entry.namespace: entry for entry in sorted((*known.shards.shards, *newer), key=lambda e: e.group)
    }
    return [newest[name] for name in sorted(newest) if name != PLACEMENT_NAMESPACE]


def _winners(sources: list[Held]) -> Iterator[tuple[KeyRange, Held | None]]:
    """Yields each key range with the surviving replica of the newest group that covers it, or None."""
    starts = sorted({b"", *(bound for source in sources for bound in source.entry.range)})
    winners: list[Held | None] = [None] * len(starts)
    for source in sorted(sources, key=lambda source: source.entry.group):
        start, end = source.entry.range
        low, high = bisect_left(starts, start), bisect_left(starts, end) if end else len(starts)
        winners[low:high] = [source] * (high - low)
    ends = [*starts[1:], b""]
    for _, run in groupby(range(len(starts)), key=lambda at: id(winners[at])):
        positions = list(run)
        yield KeyRange(starts[positions[0]], ends[positions[-1]]), winners[positions[0]]


def _log_end(replica: Held) -> tuple[int, int]:
    return replica.status.last_term, replica.status.last_index


def _rank(replica: Held) -> tuple[object, ...]:
    status = replica.status
    return not status.stopped, _log_end(replica), status.HasField("age_ms"), -status.age_ms


def _has_majority(replicas: list[Held]) -> bool:
    intact = sum(not each.status.stopped for each in replicas)
    return bool(replicas) and 2 * intact > len(replicas[0].entry.replicas)


def _is_replaced(replicas: list[Held], keys: KeyRange, surveys: Surveys) -> bool:
    """Returns whether a group on the lost nodes may have accepted writes to these keys after a Seal."""
    for status in (each.status for each in replicas):
        for target in status.targets:
            overlaps = (not keys.end or target.start < keys.end) and (
                not target.end or keys.start < target.end
            )
            if overlaps and 2 * sum(node not in surveys for node in target.replicas) > len(target.replicas):
                return True
    return False


def _is_settled(replicas: list[Held], surveys: Surveys) -> bool:
    members = {replica.node for replica in replicas[0].entry.replicas} & surveys.keys()
    is_running = not any(
        each.status.targets or each.status.closed or each.status.stopped for each in replicas
    )
    return is_running and _has_majority(replicas) and members == {each.node for each in replicas}
