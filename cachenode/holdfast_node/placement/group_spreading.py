"""Sends each node what its copies of the namespaces' groups lack, from the placement leader.

Groups are not part of the metadata, because they may take megabytes, and their values may be secrets. A node
reports the revisions of its copies, and nothing is sent while those are current.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from holdfast._shared.documents.groups import Groups

from holdfast_node.cache.group_rules import Update
from holdfast_node.placement.node_messages import GroupsUpdate

REPEAT_S: Final = 1.0
"""How long a node may report an old revision, before what was sent to it counts as lost."""


class GroupSpreading:
    def __init__(self, send: Callable[[int, GroupsUpdate], None]) -> None:
        self._send = send
        # By node and namespace: the revision that was sent last, and since when a confirmation is due.
        self._sent: dict[int, dict[str, tuple[int, float]]] = {}

    def catch_up(
        self, node: int, reported: Mapping[str, int], stored: Mapping[str, Groups], now: float
    ) -> None:
        """Sends a node the edits that it has not reported, unless they are on their way."""
        before, sent = self._sent.pop(node, {}), {}
        for name, groups in stored.items():
            known = reported.get(name, 0)
            if known >= groups.revision:
                continue
            base, since = before.get(name, (known, now))
            if known >= base or now - since >= REPEAT_S:
                base, since = known, now
            sent[name] = groups.revision, since
            if base < groups.revision:
                self._send(node, GroupsUpdate(name, Update.since(base, groups)))
        if sent:
            self._sent[node] = sent
