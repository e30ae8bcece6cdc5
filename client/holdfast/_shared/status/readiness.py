"""Decides whether nodes serve their replicas and have caught up, before and after the restart of a host."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import TYPE_CHECKING, Final

from holdfast._shared.status.overview import Overview, node_state
from holdfast._shared.status.problems import group_name
from holdfast.errors import HoldfastError, Reason

if TYPE_CHECKING:
    from holdfast.shardmap import Shard

NAMED_MAX: Final = 3
UNSAFE_FIELD: Final = "force"
"""The `field` of the error with which a cordon is refused while its host cannot stop."""


class Readiness:
    """Decides from successive overviews of a cluster whether nodes are ready.

    A replica has caught up when it has applied what its group had committed in the first overview with a
    leader. Under load it would never be level with the latest one.
    """

    def __init__(self) -> None:
        self._committed: dict[int, int] = {}

    def record_commits(self, overview: Overview) -> None:
        """Records the commit index of each group whose leader is seen for the first time."""
        for group, best in overview.best.items():
            if best.role == "leader" and best.is_current:
                self._committed.setdefault(group, best.status.commit_index)

    def missing(self, overview: Overview, own: Collection[int]) -> Iterator[str]:
        """Yields a sentence for each of these nodes that is not ready. Skips replaced and expected nodes."""
        self.record_commits(overview)
        for node in overview.nodes:
            if node.id not in own or node.replaced or node.expected:
                continue
            held = [group for group in overview.groups if any(r.node == node.id for r in group.replicas)]
            if why := self.why_unready(overview, node.id, held):
                yield f"node {node.id} {why}"

    def why_unready(self, overview: Overview, node_id: int, groups: Iterable[Shard]) -> str:
        """Returns why the node cannot serve these groups, such as `is not up`, or an empty string."""
        node = next((each for each in overview.nodes if each.id == node_id), None)
        if node is None or node_state(node) != "up" or node_id in overview.unanswered:
            return "is not up"
        if node.disk in ("full", "fault"):
            return "cannot write to its disk"
        for group in groups:
            replica = next((each for each in overview.replicas_of(group) if each.node == node_id), None)
            if replica is None or not replica.is_current or group.group not in self._committed:
                return f"does not serve {group_name(group)}"
            if replica.status.applied_index < self._committed[group.group]:
                return f"is catching up with {group_name(group)}"
        return ""


def is_unsafe(failure: HoldfastError) -> bool:
    """Returns whether a cordon was refused because the host cannot stop yet."""
    return failure.reason is Reason.CONDITION_FAILED and failure.field == UNSAFE_FIELD


def first_few(texts: list[str], separator: str) -> str:
    """Joins the first few texts, and says how many were left out."""
    more = len(texts) - NAMED_MAX
    return separator.join(texts[:NAMED_MAX]) + (f" (and {more} more)" if more > 0 else "")
