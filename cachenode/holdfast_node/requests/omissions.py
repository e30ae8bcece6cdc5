"""Refuses a write that has left out how much it adds, how long a key lives, or which keys it deletes.

A client of 0.7.0 sends a deliberate 0 or "all keys" in the same bytes as an omission, so the rule begins when
the upgrade is finalized. The deliberate forms are ones that a node of 0.7.0 understands too.
"""

from __future__ import annotations

from typing import Final

from holdfast.errors import HoldfastError

from holdfast_node.cache.op import Op
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL
from holdfast_node.requests import messages

ALL_KEYS: Final = "to delete every key, set all_keys, or on a stream let the range start at one zero byte"
_ADVICE: Final = {
    "by": "is required: give the amount to add, such as 1",
    "ttl_ms": "is required: give the new time to live, or 0 if the key must never expire",
    "range": f"needs a prefix, a start or an end; {ALL_KEYS}",
}


def omission_error(op: Op, feature_level: int) -> HoldfastError | None:
    """Returns the error that refuses a write for a field that it lacks, or None."""
    if not op.omitted or feature_level < SAFE_DEFAULTS_LEVEL:
        return None
    name = op.omitted.rpartition(".")[2]
    return messages.invalid(op.omitted, _ADVICE[name])
