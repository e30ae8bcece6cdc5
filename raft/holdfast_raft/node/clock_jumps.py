"""Hides brief forward jumps of the wall clocks from the groups, whose time can never go back.

A clock that jumps forward by more than JUMP_MS is on probation, and is read as if it had not jumped. The
probation lasts as long as the clock had been steady, and at most PROBATION_S_MAX. So a clock that is set
shortly after the start is soon believed.

A clock is believed at once if it is new, or if it has jumped to the time of a clock that is believed. That is
what a corrected clock looks like, and what a virtual machine sees after it was frozen.

The module reads no clocks: `now` is `Clock.elapsed`, and a wall clock is its offset from that, in ms.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import dataclass

logger = logging.getLogger(__name__)

OWN = 0
"""Stands for this node among the ids of its peers."""
_DAY_MS = 86_400_000
JUMP_MS = 4 * _DAY_MS
"""The largest forward jump that is believed immediately.

A whole cluster in a laptop's virtual machine sees a true jump after a long weekend.
"""
PROBATION_S_MAX = 3600.0


@dataclass
class _Clock:
    believed_ms: float
    steady_since: float
    probation_ends_at: float | None = None


class JumpFilter:
    """Filters sudden forward jumps out of the nodes' wall clock offsets until they can be trusted."""

    def __init__(self) -> None:
        self._clocks: dict[int, _Clock] = {}

    def forget(self, node: int) -> None:
        self._clocks.pop(node, None)

    def believed(self, offsets_ms: Mapping[int, float], now: float) -> dict[int, float]:
        """Returns each node's wall clock offset, ignoring forward jumps that are not yet trusted."""
        jumped = {
            node
            for node, offset_ms in offsets_ms.items()
            if offset_ms - self._clocks.setdefault(node, _Clock(offset_ms, now)).believed_ms > JUMP_MS
        }
        steady_ms = [offset_ms for node, offset_ms in offsets_ms.items() if node not in jumped]
        for node, offset_ms in offsets_ms.items():
            is_doubted = node in jumped and all(abs(offset_ms - other) > JUMP_MS for other in steady_ms)
            if not (is_doubted and self._is_on_probation(node, offset_ms, now)):
                self._believe(node, offset_ms, now)
        return {node: self._clocks[node].believed_ms for node in offsets_ms}

    def _is_on_probation(self, node: int, offset_ms: float, now: float) -> bool:
        clock = self._clocks[node]
        if clock.probation_ends_at is None:
            duration_s = min(now - clock.steady_since, PROBATION_S_MAX)
            clock.probation_ends_at = now + duration_s
            logger.warning(
                "clock.jumped: the clock of %s has jumped %.0f days ahead. Shards ignore this for %.0f s."
                " If the new time is wrong, correct it before then, and restart no node until you have",
                "this node" if node == OWN else f"node {node}",
                (offset_ms - clock.believed_ms) / _DAY_MS,
                duration_s,
            )
        return now < clock.probation_ends_at

    def _believe(self, node: int, offset_ms: float, now: float) -> None:
        clock = self._clocks[node]
        if abs(offset_ms - clock.believed_ms) > JUMP_MS:
            clock.steady_since = now
        clock.believed_ms, clock.probation_ends_at = offset_ms, None
