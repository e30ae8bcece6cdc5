"""This node's copies of the namespaces' groups, which all its shards share.

They are not saved. After a start, each shard uses its own until the placement leader has sent them again.
"""

from __future__ import annotations

from collections.abc import Mapping

from holdfast._shared.documents.groups import NO_GROUPS, Groups

from holdfast_node.cache.group_rules import Update
from holdfast_node.shard.shard import Shard


class GroupCopies:
    def __init__(self) -> None:
        self._copies: dict[str, Groups] = {}
        self._published: Mapping[str, int] = {}  # the revisions in the latest metadata

    def of(self, namespace: str) -> Groups:
        """Returns the latest groups that have arrived, which may be behind the placement group's."""
        return self._copies.get(namespace, NO_GROUPS)

    def all(self) -> Mapping[str, Groups]:
        return self._copies

    def revisions(self) -> dict[str, int]:
        return {name: groups.revision for name, groups in self._copies.items()}

    def update(self, namespace: str, update: Update) -> bool:
        """Returns whether the copy has changed."""
        before = self.of(namespace)
        if (groups := update.applied_to(before)) is not before:
            self._copies[namespace] = groups
        return groups is not before

    def follow_metadata(self, revisions: Mapping[str, int]) -> None:
        """Notes the revisions in new metadata, and forgets the namespaces that have been deleted."""
        self._published = revisions
        self._copies = {name: groups for name, groups in self._copies.items() if name in revisions}

    def hand_to(self, shard: Shard) -> None:
        name = shard.entry.namespace
        shard.want_groups(self.of(name), self._published.get(name, 0))
