"""How long operations are collected while shards work on earlier ones. For the SDK.

Operations that are sent together cost the nodes a log entry or an answer for each of their shards. If they
left whenever an answer arrives, each entry would hold about one of them.

Invariant: the pause counts only the shards that still owe an answer. So a stuck shard delays the others only
by the pause for one shard.
"""

from __future__ import annotations

from typing import Final

PAUSE_S_MAX: Final = 0.1
"""From here on, collecting saves less than it delays."""
HURRIED_S: Final = 5 * PAUSE_S_MAX
"""An operation with less time left waits only as long as for one shard."""
FURTHER_SHARD_PAUSES: Final = 2
"""Each shard after the first adds so many pauses. With fewer, they end before a busy node has answered."""


def pause_s(one_shard_s: float, shards: int) -> float:
    """The longest pause. one_shard_s: while one shard owes an answer. shards: how many do."""
    if shards <= 1:
        return one_shard_s
    return max(one_shard_s, min(one_shard_s * (1 + FURTHER_SHARD_PAUSES * (shards - 1)), PAUSE_S_MAX))
