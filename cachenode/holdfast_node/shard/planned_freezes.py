"""Freezes a shard's state at log indexes that are chosen ahead, to compare replicas during writes.

An image labelled with an index contains exactly the entries up to it. Entries without content (a new leader
appends one) do not reach the shard, so the state may be frozen any time before the next entry with content.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from holdfast_node.cache.encoding.snapshot import Image
from holdfast_node.raft_group import RaftGroup

Frozen = tuple[int, Image]
"""The log index of an image, and the image. The receiver releases it."""


class PlannedFreezes:
    """Requests to freeze the shard's state once a given log index has been applied.

    Attributes:
        next_index: The lowest requested index. Call `freeze_before` before an entry above it is applied.
    """

    def __init__(self, freeze: Callable[[], Image]) -> None:
        self._freeze = freeze
        self._waiting: dict[Callable[[Frozen | None], None], int] = {}
        self.next_index: float = math.inf

    def plan(
        self, group: RaftGroup, index: int, deadline: float, done: Callable[[Frozen | None], None]
    ) -> None:
        """Calls `done` once with the state at `index`, or with the current state if `index` has passed.

        If `index` is not applied by the deadline, the state is frozen as it is then. `done` receives None if
        a snapshot has replaced the state and so skipped the index, or if the replica has stopped and its
        state is incomplete.
        """
        self._waiting[done] = index
        self._update()

        def reached(error: object) -> None:
            if done in self._waiting and group.stopped:
                self.skip()
            elif done in self._waiting:
                self._finish(done, index if error is None else group.applied_index)

        if group.stopped:
            self.skip()
        elif group.applied_index > index:
            self._finish(done, group.applied_index)
        else:
            group.wait_applied(index, deadline, reached)

    def freeze_before(self, entry: int) -> None:
        """Freezes the state for every waiter whose index is below `entry`, which is applied next."""
        for done, index in list(self._waiting.items()):
            if index < entry:
                self._finish(done, index)

    def skip(self) -> None:
        """Ends all waits without an image, as when a snapshot is about to replace the state."""
        for done in list(self._waiting):
            del self._waiting[done]
            done(None)
        self._update()

    def _finish(self, done: Callable[[Frozen | None], None], index: int) -> None:
        del self._waiting[done]
        self._update()
        done((index, self._freeze()))

    def _update(self) -> None:
        self.next_index = min(self._waiting.values(), default=math.inf)

    def __repr__(self) -> str:
        return f"<PlannedFreezes: {len(self._waiting)}>"
