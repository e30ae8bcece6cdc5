"""How old a replica's applied state may be, and whether it may be read at all.

- The leader's state is as old as the latest confirmation of its leadership by a majority.
- A follower derives a proven age from the leader's heartbeats (staleness.py).
- For a sleeping replica the latest heartbeat exchange of its node gives the same ages (node/sleep.py).
- After a restart, until a leader is known, the records of the earlier process give an estimate
  (after_restart.py).
"""

from __future__ import annotations

from holdfast_raft.consensus.context import GroupContext, GroupView
from holdfast_raft.consensus.reads.after_restart import Recall
from holdfast_raft.consensus.reads.staleness import LeaderContact


class Freshness:
    """Tracks the age of one replica's state.

    Attributes:
        contact: What the current leader's heartbeats prove.
        recall: What an earlier process recorded.
    """

    def __init__(self, group: GroupView, node: GroupContext) -> None:
        self.contact = LeaderContact()
        self.recall = Recall(group.id, node.committed, node.clock)
        self._group = group
        self._clock = node.clock
        self._timeout_max = node.timing.timeout_max

    def has_quorum(self) -> bool:
        """Returns whether a majority has confirmed the leader within the longest election timeout."""
        now = self._clock.monotonic()
        group = self._group
        if group.asleep is not None:
            return group.asleep.age(group.id, now) <= self._timeout_max
        leadership = group.leadership
        if leadership is not None:
            return now - leadership.confirmed_at(now) <= self._timeout_max
        age = self.contact.leadership_age(now)
        return age is not None and age <= self._timeout_max

    def keeps_up(self) -> bool:
        """Returns whether the state is proven to be younger than the longest election timeout.

        A follower that does not keep up should not wait for an index: its leader can answer sooner.
        """
        age_ms = self.staleness_ms()
        return age_ms is not None and age_ms <= 1000 * self._timeout_max

    def staleness_ms(self) -> int | None:
        """Returns a proven upper bound on the applied state's age, or None if there is no proof."""
        now = self._clock.monotonic()
        group = self._group
        if group.asleep is not None:
            return int(group.asleep.age(group.id, now) * 1000) + 1
        leadership = group.leadership
        if leadership is not None:
            if not group.is_leader or group.applied_index < group.commit_index:
                return None
            age = now - leadership.confirmed_at(now)
            return None if age == float("inf") else int(age * 1000) + 1
        state_age = self.contact.state_age(now, group.applied_index)
        return None if state_age is None else int(state_age * 1000) + 1

    def age_ms(self) -> int | None:
        """Returns the age to report to a caller: proven if possible, otherwise estimated or None.

        The estimate counts from the last proof, over a restart by the wall clock. It serves reads without a
        bound. A read with a bound needs `staleness_ms`.
        """
        proven = self.staleness_ms()
        return self.recall.age_ms() if proven is None else proven

    def is_recovering(self) -> bool:
        """Returns whether the state may lack entries from before the restart, and so must not be read."""
        if self._group.engine.applied_index >= self.recall.reads_from:
            return False
        self.record_age()  # a leader may just have proven that nothing is missing
        return self._group.applied_index < self.recall.reads_from

    def record_age(self) -> None:
        """Stores the proven age, if there is one, for the next process. This is called once a second."""
        proven = self.staleness_ms()
        if proven is not None:
            self.recall.proven(proven, self._group.journal, self._group.engine.applied_index)
