"""The queues of a shard beside its keys. They get the changes of an entry from the history."""

from __future__ import annotations

from itertools import islice

from holdfast_node.cache.keyspace.inherited_events import Change
from holdfast_node.cache.keyspace.keyspace import Keyspace
from holdfast_node.cache.queues.change_queue import ChangeQueue


class QueuedKeyspace(Keyspace):
    """A keyspace with a queue for each consumer of its policy. content.py makes the objects."""

    queues: dict[int, ChangeQueue]
    """By the id of the consumer, in the order of the policy."""
    has_full_queue: bool
    """A queue that refuses writes was full when this entry began."""
    _queued_events: int  # those of the history that the queues have had

    def follow_consumers(self, before: dict[int, ChangeQueue]) -> None:
        """The policy is new: starts the queues of new consumers, and drops those of former ones."""
        policy = self.policy
        self.queues, self.has_full_queue, self._queued_events = {}, False, len(self.history.events)
        for consumer in policy.consumers:
            queue = self.queues[consumer.id] = before.get(consumer.id) or ChangeQueue(consumer, self.revision)
            copy_number, queue.consumer = queue.consumer.copy_number, consumer
            if consumer.copy_number > copy_number:
                self.revision += 1  # so that no earlier page counts as a part of the new copy
                queue.copy_again(self.revision)
            queue.bytes_max = min(consumer.bytes_max, policy.queue_bytes_max or consumer.bytes_max)

    def begin_queueing(self) -> None:
        """An entry begins."""
        self._queued_events = len(self.history.events)
        self.has_full_queue = any(q.is_full and not q.consumer.starts_over for q in self.queues.values())

    def unqueued_changes(self) -> list[Change]:
        """This entry's changes since the last call. The caller adds them to the queues."""
        events = self.history.events
        count, self._queued_events = len(events) - self._queued_events, len(events)
        return list(islice(reversed(events), max(0, count)))[::-1]  # a restore may have replaced the history

    def queue_changes(self) -> None:
        """Brings the queues up to date."""
        if len(self.history.events) != self._queued_events:
            changes = self.unqueued_changes()
            for queue in self.queues.values():
                queue.add(changes, self.stamp_ms)
