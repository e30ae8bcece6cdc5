"""The results of this node's comparisons of replicas: when each group was compared, and which ones differ.

Invariant: a difference is reported until its keys have been compared again and are equal. It outlasts a
restart of this node, and passes to the groups that take over the keys in a split, merge or move.

status/comparison.py makes the comparisons.
"""

from __future__ import annotations

import json
import logging
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from holdfast._shared.logged_keys import logged_key
from holdfast.shardmap import Shard as MapEntry

from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.node.hints import DIFFERENCES

log = logging.getLogger(__name__)


class Difference(NamedTuple):
    """A mismatch between the states of a group's replicas at one log index, stored as JSON.

    Attributes:
        nodes: The nodes that differ from the majority, or all nodes if no majority agrees.
        start, end: The group's span, in hex.
    """

    group: int
    log_index: int
    nodes: list[int]
    start: str
    end: str
    text: str

    def overlaps(self, entry: MapEntry) -> bool:
        """Returns whether a shard's key range overlaps the range in which the replicas differ."""
        start, end = entry.span()
        return start < bytes.fromhex(self.end) and bytes.fromhex(self.start) < end


class Differences:
    """The results of this node's replica comparisons.

    Attributes:
        by_group: The known differences, by the group that now has the keys.
        compared_at: When each group was last compared, in wall clock seconds, or 0 if this node is
            responsible but has no result yet.
    """

    def __init__(self, directory: DataDirectory) -> None:
        self._directory = directory
        self.compared_at: dict[int, float] = {}
        self.by_group: dict[int, Difference] = {}
        try:
            saved = json.loads(directory.hints.read(DIFFERENCES) or b"[]")
            self.by_group = {group: Difference(*fields) for group, fields in saved}
        except (OSError, ValueError, TypeError) as error:  # the next comparison finds them again
            log.warning("replica.differences_unreadable: %s", error)

    def record(self, entry: MapEntry, index: int, digests: Mapping[int, str], wall_s: float) -> None:
        """Records a comparison, given the digests of all a group's replicas at one index, by node."""
        group, known = entry.group, self.by_group.get(entry.group)
        self.compared_at[group] = wall_s
        votes = Counter(digests.values())
        odd = sorted(node for node, digest in digests.items() if 2 * votes[digest] <= len(digests))
        if odd and (known is None or (known.group, known.nodes) != (group, odd)):
            start, end = entry.span()
            new = Difference(
                group, index, odd, start.hex(), end.hex(), _describe(entry, index, odd, _key_text)
            )
            logged = _describe(entry, index, odd, logged_key)
            log.error("replica.differs group=%d index=%d nodes=%s: %s", group, index, odd, logged)
            self._replace({**self.by_group, group: new})
        elif known is not None and not odd:
            log.info("replica.equal_again group=%d index=%d", group, index)
            self._replace({number: other for number, other in self.by_group.items() if number != group})

    def follow(self, groups: Mapping[int, MapEntry]) -> None:
        """Forgets groups that are not in `groups`, and moves their differences to their successors."""
        self.compared_at = {group: at for group, at in self.compared_at.items() if group in groups}
        ended = [difference for group, difference in self.by_group.items() if group not in groups]
        if ended:
            passed = {group: old for old in ended for group, entry in groups.items() if old.overlaps(entry)}
            self._replace(passed | {group: kept for group, kept in self.by_group.items() if group in groups})

    def _replace(self, differences: dict[int, Difference]) -> None:
        self.by_group = differences
        try:
            self._directory.hints.write(DIFFERENCES, json.dumps(list(differences.items())).encode())
        except OSError as error:
            log.warning("replica.differences_not_kept: %s", error)

    def problems(self) -> list[str]:
        """Returns a description of each known mismatch between replicas."""
        return sorted({difference.text for difference in self.by_group.values()})

    def samples(self) -> Iterator[tuple[str, tuple[int, ...], float]]:
        """Yields the comparison metrics as (name, labels, value)."""
        for group, wall_s in self.compared_at.items():
            yield "replicas_compared_timestamp_seconds", (group,), wall_s
        for group, difference in self.by_group.items():
            for node in difference.nodes:
                yield "replica_differs_at_index", (group, node), difference.log_index


def _describe(entry: MapEntry, index: int, odd: list[int], key_text: Callable[[bytes], str]) -> str:
    name = f"placement group {entry.group}"
    if entry.namespace:
        kind, show = ("keys", key_text) if entry.units is None else ("hashes", bytes.hex)
        start, end = show(entry.range.start), show(entry.range.end)
        keys = f"{kind} from {start or 'the first'} to {end or 'the last'}"
        name = f"shard {entry.group} ({entry.namespace}, {keys})"
    nodes = " and ".join(f"node {node}" for node in odd)
    verdict = "no majority agrees" if len(odd) == len(entry.replicas) else "the others agree"
    return (
        f"the replica of {name} differs on {nodes} at index {index}; {verdict}. Keep the data directories,"
        ' and follow "A replica differs" in the maintenance guide'
    )


def _key_text(key: bytes) -> str:
    return repr(key)[1:] if key else ""
