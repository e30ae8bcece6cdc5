"""Evicts keys when a shard exceeds its budget. The log entry names them, or CLOCK selects them.

The leader names victims if the namespace has another policy than CLOCK (eviction/).

This is generalised CLOCK (Smith 1978) over the keys in order. Each record has a recency of 0..3: a
new key has 1, a write or a sampled read adds one. The hand moves over the keys and starts again after the
last one. It takes one from the recency of each key that it passes, and evicts those that have none left. The
hand is a key, so a restored replica continues exactly where the others are.

Under EXPIRING, the hand could spend whole entries on keys that it must keep. There, the keys that the leader
has not made room for displace those that expire next.

Invariants:
- Under EXPIRING, no key without a deadline is evicted, even if an entry names it.
- The victims depend only on the entry, the hand, the keys, their recency, deadlines and sizes.
- An entry evicts at most EVICT_KEYS_MAX keys and visits a bounded number. The leader's evict entries do the
  rest.
- CLOCK evicts nothing for a write that is then refused.

Reads are sampled in eviction/driver.py.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from holdfast.errors import Reason

from holdfast_node.cache.keyspace.keyspace import Keyspace
from holdfast_node.cache.keyspace.record import counted_bytes
from holdfast_node.cache.policy import (
    BYTES,
    KEYS,
    LIMIT_FIELDS,
    NO_SIZE,
    Eviction,
    Size,
    permanent_keys_advice,
)
from holdfast_node.cache.results import OpResult
from holdfast_node.limits import BUDGET_OVERSHOOT, SLICE_OVERSHOOT

RECENCY_MAX = 3
RECENCY_NEW = 1
FULL_RETRY_MS = 1000
"""The retry delay for a full namespace: roughly the time until freed capacity reaches all shards."""
_BEHIND = OpResult(int(Reason.BUSY), message="eviction is behind the writes", retry_after_ms=20)
# Recency is part of the record, so changing it copies the value. A visit therefore counts as one more visit
# for every this many bytes.
_BYTES_PER_VISIT = 16 * 1024


def make_room(space: Keyspace, growth: Size, written: Size, spared: Collection[bytes]) -> OpResult | None:
    """Evicts keys until `growth` fits, in the revision of the write that needs the space.

    `spared` holds the keys being written, which are never evicted, and `written` is their size after the
    write. If the write is not possible, this evicts nothing and returns the refusal.
    """
    policy, pages = space.policy, space.pages
    lacks_bytes = growth.bytes > 0 and pages.byte_count + growth.bytes > policy.budget_bytes
    lacks_keys = growth.keys > 0 < policy.limit.keys and pages.key_count + growth.keys > policy.slice.keys
    least = _least_size(space, growth, spared)
    refusal = None
    if lacks_keys:
        refusal = _refusal_by_limit(space, KEYS, written.keys, least.keys)
    if lacks_bytes and refusal is None:
        is_limited = policy.limit.bytes and policy.budget_bytes >= policy.slice.bytes
        refusal = (
            _refusal_by_limit(space, BYTES, written.bytes, least.bytes)
            if is_limited
            else _refusal_by_budget(space, written.bytes, least.bytes)
        )
    if refusal is None and (lacks_bytes or lacks_keys):
        _evict_until_it_fits(space, growth, space.revision + 1, spared)
    return refusal


def refusal_by_full_node(
    space: Keyspace, changes: Iterable[tuple[bytes, bytes | None, bytes | None]]
) -> OpResult | None:
    """Returns the error for a write that enlarges the kept keys beyond `kept_bytes_max`, or None.

    `changes` has each key with its new record and its previous one.
    """

    def kept_bytes(key: bytes, record: bytes | None) -> int:
        return 0 if record is None or space.may_evict(record) else counted_bytes(key, record)

    growth = sum(kept_bytes(key, new) - kept_bytes(key, old) for key, new, old in changes)
    if growth <= 0 or space.kept().bytes + growth <= space.policy.kept_bytes_max:
        return None
    return OpResult(int(Reason.OUT_OF_SPACE), message="a node has no room for more keys without a TTL")


def _least_size(space: Keyspace, growth: Size, spared: Collection[bytes]) -> Size:
    """Returns how large the kept keys and the spared ones are after a write, or nothing if none are kept."""
    if not space.policy.eviction.keeps:
        return NO_SIZE
    byte_count, key_count = space.kept()
    for key in spared:
        record = space.pages.get(key)
        if record is not None and space.may_evict(record):
            byte_count += counted_bytes(key, record)
            key_count += 1
    return Size(byte_count + growth.bytes, key_count + growth.keys)


def _refusal_by_budget(space: Keyspace, written_bytes: int, least_bytes: int) -> OpResult | None:
    budget = space.policy.budget_bytes
    if not space.policy.eviction.evicts:
        return OpResult(
            int(Reason.OUT_OF_SPACE),
            message=f"the budget of {budget} bytes is used up, and the policy does not evict keys",
        )
    if written_bytes > budget:
        return OpResult(
            int(Reason.OUT_OF_SPACE),
            message=f"a write of {written_bytes} bytes is larger than the budget of {budget} bytes",
        )
    if least_bytes > budget:
        message = (
            f"keys without a TTL take {space.kept().bytes} of the shard's budget of {budget} bytes, so the"
            f" write does not fit. {permanent_keys_advice('--budget')}"
        )
        return OpResult(int(Reason.OUT_OF_SPACE), message=message)
    return _BEHIND if space.pages.byte_count > budget + budget // BUDGET_OVERSHOOT else None


def _refusal_by_limit(space: Keyspace, unit: int, written: int, least: int) -> OpResult | None:
    """Returns the error for a write beyond the shard's share of a limit, or None if it can evict.

    The state knows only its own usage. With several shards, quotas/slices/holder.py adds the usage of the
    others.
    """
    policy, name, used = space.policy, Size._fields[unit], space.used()[unit]
    limit, granted = policy.limit[unit], policy.slice[unit]
    if written > limit:
        message = (
            f"a write of {written} {name} is larger than the namespace's limit of {limit} {name}: raise it"
            f" with `holdfast namespace set NAMESPACE --max-{name}`"
        )
        return OpResult(int(Reason.OUT_OF_SPACE), message=message, field=LIMIT_FIELDS[unit])
    if max(least, written) > granted:
        message = policy.refusal_text(unit, space.kept()[unit] if policy.eviction.keeps else used)
        return OpResult(
            int(Reason.OUT_OF_SPACE), message=message, field=LIMIT_FIELDS[unit], retry_after_ms=FULL_RETRY_MS
        )
    return _BEHIND if used > granted + granted // SLICE_OVERSHOOT else None


def evict_entry(space: Keyspace, keys_max: int) -> None:
    """Applies an evict entry, which evicts up to `keys_max` keys while the shard is over budget."""
    if not space.policy.eviction.evicts or not space.over_budget():
        return
    space.evicts_left = min(space.evicts_left, keys_max)
    if _evict_until_it_fits(space, NO_SIZE, space.revision + 1, ()):
        space.revision += 1


def evict_named(space: Keyspace, keys: Iterable[bytes]) -> None:
    """Evicts victims that the leader has chosen, in one revision.

    Since they were chosen, the policy may have changed, and a key may have lost its deadline.
    """
    revision = space.revision + 1
    for key in keys:
        if (record := space.pages.get(key)) is not None and space.may_evict(record):
            space.evict(key, revision, record)
            space.revision = revision


def touch_samples(space: Keyspace, keys: Iterable[bytes]) -> None:
    """Raises the recency of keys that were read. This uses no revision, because clients see no change."""
    pages = space.pages
    for key in keys:
        if space.visits_left <= 0:
            return
        record = pages.get(key)
        if record is not None and record[0] < RECENCY_MAX:
            space.visits_left -= 1 + len(record) // _BYTES_PER_VISIT
            pages.set(key, bytes((record[0] + 1,)) + record[1:])


def _evict_until_it_fits(space: Keyspace, growth: Size, revision: int, spared: Collection[bytes]) -> int:
    """Evicts keys until `growth` fits or the entry's allowance runs out, and returns their number."""
    before = space.evicts_left
    if space.policy.eviction is Eviction.EXPIRING:
        _evict_next_to_expire(space, growth, revision, spared)
    else:
        _turn_hand(space, growth, revision, spared)
    return before - space.evicts_left


def _evict_next_to_expire(space: Keyspace, growth: Size, revision: int, spared: Collection[bytes]) -> None:
    while space.over_budget(*growth) and space.evicts_left > 0:
        key = space.deadlines.first_key()
        if key is None or key in spared:
            return
        record = space.pages.get(key)
        assert record is not None, "the deadlines name a key that is not there"
        space.evict(key, revision, record)


def _turn_hand(space: Keyspace, growth: Size, revision: int, spared: Collection[bytes]) -> None:
    pages = space.pages
    while space.over_budget(*growth) and space.evicts_left > 0 and space.visits_left > 0:
        keys = pages.keys_from(space.hand)
        if not keys:
            if not space.hand:
                break
            space.visits_left -= 1
            space.hand = b""
            continue
        for key in keys:
            record = pages.get(key)
            assert record is not None, "keys_from returned a key that is not there"
            space.visits_left -= 1 + len(record) // _BYTES_PER_VISIT
            if key not in spared:
                if record[0]:
                    pages.set(key, bytes((record[0] - 1,)) + record[1:])
                else:
                    space.evict(key, revision, record)
            space.hand = key + b"\0"
            if not space.over_budget(*growth) or space.evicts_left <= 0 or space.visits_left <= 0:
                break
