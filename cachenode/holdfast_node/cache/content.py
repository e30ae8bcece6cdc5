"""Combines a shard's keyspace with the state of its change queues and its mirror.

queues/ and mirror/ extend the Keyspace independently of each other. This module joins them, and does the work
that precedes and follows each log entry.
"""

from __future__ import annotations

from collections.abc import Iterable

from holdfast._shared.documents.groups import NO_GROUPS

from holdfast_node.cache import documents
from holdfast_node.cache.keyspace.history import History
from holdfast_node.cache.mirror.mirror_state import NO_MIRROR_STATE, MirroredKeyspace
from holdfast_node.cache.policy import Mirror, Policy
from holdfast_node.cache.queues.change_queue import QueuedKeyspace
from holdfast_node.cache.queues.lost import LostWrites
from holdfast_node.limits import EVICT_KEYS_MAX, EVICT_VISITS_MAX


class Content(QueuedKeyspace, MirroredKeyspace):
    """The keys of a shard, together with its change queues, its mirror state and its namespace's groups."""

    def __init__(self, policy: Policy) -> None:
        super().__init__(policy)
        self.mirrored, self.is_read_only = NO_MIRROR_STATE, False
        self.lost = LostWrites()
        self.groups = NO_GROUPS
        self.follow_consumers({})

    def begin_entry(self, stamp_ms: int) -> None:
        """Advances the clock to an entry's stamp, never backwards, and resets the eviction allowance."""
        if stamp_ms > self.stamp_ms:  # noqa: PLR1730 - no call for each entry
            self.stamp_ms = stamp_ms
        self.evicts_left = EVICT_KEYS_MAX
        self.visits_left = EVICT_VISITS_MAX
        if self.policy.mirror.role:
            self.is_read_only = self.refuses_writes_at(self.stamp_ms)
        if self.queues:
            self.begin_queueing()

    def end_entry(self) -> None:
        """Queues the entry's changes, and trims the history to its bounds."""
        if self.queues:
            self.queue_changes()
        history, policy = self.history, self.policy
        if history.sift_entries:
            history.sift()
        elif (
            len(history.events) + history.closed_events > policy.history_events
            or history.byte_count > policy.history_bytes
        ):
            history.trim(policy.history_events, policy.history_bytes, self.level)
        history.events.pack()

    def expire(self, keys: Iterable[bytes]) -> None:
        super().expire(documents.keeping_versions(self, keys))

    def set_policy(self, policy: Policy) -> None:
        """Replaces the policy, starts queues for new consumers, and drops the queues of removed ones."""
        self.policy = policy
        self.follow_consumers(self.queues)

    def follow_role(self, before: Mirror) -> None:
        """Updates the mirror state after a policy change. `before` is the previous mirror setting."""
        mirror, self.is_read_only = self.policy.mirror, False
        self.mirrored = self.mirrored.under(mirror, before, self.stamp_ms)
        if mirror.ends_watches(before):
            self.restart_history()

    def restart_history(self) -> None:
        """Discards the history, so that no watch can resume and clients reread the keys that they cache."""
        self.history, self._queued_events = History(), 0
        self.revision = self.history.oldest_revision = self.revision + 1
