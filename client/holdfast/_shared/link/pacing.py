"""Decides how long the SDK collects operations while shards work on earlier ones.

Operations that are sent together cost the nodes a log entry or an answer for each of their shards. If they
left whenever an answer arrives, each entry would hold about one of them.

Invariant: the pause counts only the shards that still owe an answer. So a stuck shard delays the others only
by the pause for one shard.
"""

from __future__ import annotations

from typing import Final

PAUSE_S_MAX: Final = 0.1
"""The longest pause. Beyond it, collecting operations saves less than the delay costs."""
HURRIED_S: Final = 5 * PAUSE_S_MAX
"""The remaining time below which an operation waits only for a single shard's pause."""
FURTHER_SHARD_PAUSES: Final = 2
"""How many pauses each shard after the first adds.

With fewer, the wait would end before a busy node has answered.
"""


def pause_s(one_shard_s: float, shards: int) -> float:
    """Returns how long to collect operations for the next frame while `shards` shards have yet to answer.

    The result is an upper limit, and `one_shard_s` is that limit for a single shard.
    """
    if shards <= 1:
        return one_shard_s
    return max(one_shard_s, min(one_shard_s * (1 + FURTHER_SHARD_PAUSES * (shards - 1)), PAUSE_S_MAX))
