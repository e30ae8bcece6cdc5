"""What a leader knows of its followers in one term, and the decisions that follow from it.

A `Leadership` is created when a replica becomes leader, and dropped when it stops leading. It does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from operator import attrgetter

from holdfast_raft.consensus.guard import committed_index
from holdfast_raft.consensus.progress import Phase, Progress

_MATCH = attrgetter("match")


class Leadership:
    """A leader's view of its followers during one term.

    Attributes:
        followers: The `Progress` of each follower, by node id.
        may_lease: False once a follower was asked to take over, which it may do at any later time.
    """

    def __init__(self, term: int, others: Iterable[int], next_index: int, now: float) -> None:
        self.term = term
        self.followers = {node: Progress(next_index, now) for node in others}
        self._round_confirmed_at = float("-inf")
        self._majority_of_others = (len(self.followers) + 1) // 2
        self._each = tuple(self.followers.values())
        self._rank(0)
        self.may_lease = True

    def committed_index(self, own_durable_index: int) -> int:
        """Returns the highest index that is durable on a majority, counting the leader's own disk."""
        if self._majority_of_others == 1:  # the usual case, without a call
            one, other = self._each[0].match, self._each[-1].match
            low, high = (one, other) if one < other else (other, one)
            if own_durable_index < high:
                return low if own_durable_index < low and len(self._each) > 1 else own_durable_index
            return high
        return committed_index([own_durable_index, *map(_MATCH, self.followers.values())])

    def all_have(self, index: int, is_connected: Callable[[int], bool]) -> bool:
        """Returns whether a majority is connected, and all connected followers are caught up to `index`."""
        connected = [progress for node, progress in self.followers.items() if is_connected(node)]
        return len(connected) >= self._majority_of_others and all(
            progress.match >= index and progress.phase is Phase.REPLICATE for progress in connected
        )

    def committed(self, index: int) -> bool:
        """Chooses new spare followers if `index` was committed without one of the preferred followers.

        A spare is a follower that the majority does not need. Returns True if the spares were chosen again.
        """
        for progress in self._each:
            if progress.match < index and not progress.is_spare:
                self._rank(index)
                return True
        return False

    def _rank(self, index: int) -> None:
        ranked = sorted(
            self.followers.values(), key=lambda progress: (progress.match < index, progress.is_spare)
        )
        for place, progress in enumerate(ranked):
            progress.is_spare = place >= self._majority_of_others

    def confirmed_at(self, now: float) -> float:
        """Returns the send time of the latest message that a majority confirmed, or `now` if alone."""
        if not self._majority_of_others:
            return now
        if self._majority_of_others == 1:  # the usual case, without sorting
            return max(self._round_confirmed_at, self._each[0].confirmed_at, self._each[-1].confirmed_at)
        times = sorted((p.confirmed_at for p in self.followers.values()), reverse=True)
        return max(self._round_confirmed_at, times[self._majority_of_others - 1])

    def round_confirmed(self, sent_at: float) -> None:
        """Records that a majority confirmed the read round sent at `sent_at`."""
        if sent_at > self._round_confirmed_at:  # noqa: PLR1730 - max() costs more
            self._round_confirmed_at = sent_at

    def heard_quorum(self, now: float, within: float) -> bool:
        """Returns whether a majority has replied in the last `within` seconds (check-quorum)."""
        missing = self._majority_of_others
        for progress in self.followers.values():
            if now - progress.heard_at <= within:
                missing -= 1
        return missing <= 0

    def grace(self, now: float) -> None:
        """Counts all followers as recently heard after a loop stall, because replies may be unread."""
        for progress in self.followers.values():
            progress.heard_at = max(progress.heard_at, now - 0.1)

    def heard(self, node: int, now: float, confirmed_at: float | None = None) -> None:
        """Records a follower's reply, in this term, to a message that was sent at `confirmed_at`."""
        progress = self.followers[node]
        progress.heard_at = now
        if confirmed_at is not None and confirmed_at > progress.confirmed_at:
            progress.confirmed_at = confirmed_at

    def most_caught_up(self, connected: Iterable[int]) -> int | None:
        """Returns the connected follower with the highest matching index."""
        candidates = [(self.followers[node].match, -node) for node in connected if node in self.followers]
        return -max(candidates)[1] if candidates else None
