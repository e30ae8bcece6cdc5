"""How old the keys of a shard may be, if another cluster takes the writes of its namespace."""

from __future__ import annotations

from typing import Final

from holdfast._shared.retry import MIRROR
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.types import Level

from holdfast_node.cache.mirror.mirror_state import MirroredKeyspace

AGE_MS_MAX: Final = 2**32 - 2
Served = tuple[Level, int | None] | HoldfastError | None
"""The level and age of a read, or why it is refused. None: the shard is a primary."""


def served_as(space: MirroredKeyspace, span: KeyRange, now_ms: int, level: Level, bound_ms: int) -> Served:
    """span: of the shard. bound_ms: of the read; 0: it has none."""
    mirror = space.policy.mirror
    if not mirror.is_copy:
        if not space.refuses_writes_at(now_ms):
            return None
        message = f"the namespace may lack any number of changes: read from its successor, {mirror.peer}"
        return _lagging(message) if bound_ms else (Level.ANY, None)
    progress, what = space.mirrored.least(span), f"the namespace is a mirror of {mirror.peer}"
    if progress is None:
        advice = "read there, or see `holdfast mirror status`"
        return _lagging(f"{what}, and the copy of these keys is not complete: {advice}")
    age_ms = min(max(1, now_ms - progress.asked_ms), AGE_MS_MAX)
    if 0 < bound_ms < age_ms:
        return _lagging(f"{what}, and up to {age_ms} ms behind; the bound is {bound_ms} ms")
    return max(level, Level.BOUNDED), age_ms


def _lagging(message: str) -> HoldfastError:
    return error(Reason.LAGGING, message, field=MIRROR)
