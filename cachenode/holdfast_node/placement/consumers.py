"""Adds, changes and removes the consumers of a namespace's changes."""

from __future__ import annotations

from typing import Final

from holdfast.errors import Reason
from holdfast.keys import NAMESPACE
from holdfast.units import HASH_BYTES

from holdfast_node.cache.policy import Consumer
from holdfast_node.limits import CONSUMERS_MAX, KEY_BYTES_MAX, MIB, QUEUE_BYTES_DEFAULT
from holdfast_node.placement.cluster import Namespace, Refusal

QUEUE_BYTES_MIN: Final = MIB
QUEUE_BYTES_MAX: Final = MIB * MIB


def changed_consumers(
    namespace: Namespace, asked: Consumer | None, dropped: str, new_id: int
) -> tuple[Consumer, ...] | Refusal:
    """Its consumers with the one that is asked for, and without the one with the name `dropped`."""
    kept = {each.name: each for each in namespace.consumers if each.name != dropped}
    if asked is None:
        return tuple(kept.values())
    old = kept.get(asked.name)
    asked = asked._replace(
        id=old.id if old else new_id,
        hash_bytes=HASH_BYTES * namespace.hashed,
        bytes_max=asked.bytes_max or (old.bytes_max if old else QUEUE_BYTES_DEFAULT),
    )
    kept[asked.name] = asked
    problems = {
        "name": not NAMESPACE.match(asked.name) and "use 1..64 characters of [a-z0-9._-]",
        "prefix": len(asked.prefix) > KEY_BYTES_MAX and f"may have {KEY_BYTES_MAX} bytes",
        "bytes_max": not QUEUE_BYTES_MIN <= asked.bytes_max <= QUEUE_BYTES_MAX
        and f"must be {QUEUE_BYTES_MIN}..{QUEUE_BYTES_MAX}, not {asked.bytes_max}",
        "starts_over": asked.starts_over
        and (asked.stores or not asked.copies)
        and "would lose changes: it needs `copies`, and excludes `stores`",
    }
    for field, problem in problems.items():
        if problem:
            return Refusal(Reason.INVALID, problem, f"set_consumer.{field}")
    if old is not None and old._replace(bytes_max=asked.bytes_max) != asked:
        message = f"consumer {old.name} has other settings, and only bytes_max can change: drop it first"
        return Refusal(Reason.INVALID, message, "set_consumer")
    if len(kept) > CONSUMERS_MAX:
        message = f"namespace {namespace.name} has {CONSUMERS_MAX} consumers, the limit: drop one first"
        return Refusal(Reason.INVALID, message, "set_consumer")
    return tuple(kept.values())
