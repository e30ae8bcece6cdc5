"""Runs an eviction policy on a shard's leader, and chooses the victims for each entry.

The victims travel in the entry whose writes need their space. They are chosen before the earlier entries are
applied, so the evictor counts what those entries will add and free. A wrong estimate only moves the shard a
little above or below its budget, and the next entry corrects it.

Invariants:
- Nothing here changes the state or is stored. A new leader adopts the keys in steps, by their revisions.
- Keys that are being written are not victims, unless the policy `evicts_new_keys`. A victim therefore needs
  no revision, because no write lies between the choice and the entry. Keys that the entry compares or touches
  are not victims either.
- A write gets no victims if it is late, is too large or has a failing condition, or if that is uncertain.
- The policy knows only the keys that may be evicted.
- A victim that its entry has not evicted returns to the policy.
- No call takes time in proportion to the number of keys in the shard.

driver.py decides when an evictor exists. cache/keyspace/eviction.py applies its victims.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from holdfast_node import limits
from holdfast_node.cache.encoding.commands import Victims
from holdfast_node.cache.keyspace.event_log import Change
from holdfast_node.cache.keyspace.record import HEADER, RECORD_OVERHEAD, counted_bytes, has_deadline
from holdfast_node.cache.op import COMPARE_AND_SET, GET, INCREMENT, NO_REVISION, PUT, TOUCH, Op
from holdfast_node.cache.state import State
from holdfast_node.eviction.policies import POLICIES

# A policy takes about 0.4 us to record a use. It records this many reads and this many overwrites per second.
# While keys are being evicted it records more reads: all of them, up to a hit ratio of 94 %.
USES_PER_SECOND, USES_PER_EVICTION = 20_000, 16
# Unused allowance accumulates up to a burst of this size, plus two uses per key.
USES_PER_BURST, USES_PER_KEY = 20_000, 2
# The number of keys that one step adopts, in about 1 ms.
_ADOPTED_KEYS = 256
# The adoption steps that precede the choice of victims in a shard that is over its budget. They cover twice
# as many keys as an entry may evict.
_STEPS_WHEN_BEHIND = 2 * limits.EVICT_KEYS_MAX // _ADOPTED_KEYS + 1
# After this many overwrites without any growth, further writes are assumed to be overwrites too, and are not
# looked up. Such writes in flight may amount to this fraction (1/n) of the shard.
_OVERWRITES_MIN, _UNCHECKED_SHARE = 1000, 32
_OVERHEAD = limits.KEY_OVERHEAD_BYTES
_STORING = (PUT, COMPARE_AND_SET, INCREMENT)
_READING = (GET, INCREMENT, TOUCH)
_NO_VICTIMS = Victims([], [], is_all=True)


class Sampler:
    """Limits the time that a replica spends recording which keys are used."""

    def __init__(self, uses_per_eviction: int = USES_PER_EVICTION) -> None:
        self._uses_per_eviction = uses_per_eviction
        self._spent = 0.0
        self._at = 0.0
        self._evicted = 0

    def sample(self, keys: list[bytes], state: State, now: float) -> list[bytes]:
        """Samples the accessed keys within the rate limit, dropping repeated keys first."""
        evicted = state.removals()[0]
        earned = (now - self._at) * USES_PER_SECOND + max(
            0, evicted - self._evicted
        ) * self._uses_per_eviction
        self._spent, self._at, self._evicted = max(0.0, self._spent - earned), now, evicted
        allowed = max(0, int(USES_PER_BURST + USES_PER_KEY * state.key_count - self._spent))
        if len(keys) > allowed:
            keys = list(dict.fromkeys(keys))[:allowed]
        self._spent += len(keys)
        return keys


class Choice(NamedTuple):
    """The keys that a log entry will evict and write, and how it will change the shard's size."""

    victims: Victims
    written: Collection[bytes]
    more_bytes: int
    more_keys: int


class Evictor:
    """Keeps an eviction policy in step with a shard's state, and chooses victims with it.

    Attributes:
        eviction: The state's rule for which keys may be evicted. If it changes, the evictor must be replaced.
        overwritten: The keys that were written again. The owner passes samples of them to the policy.
    """

    def __init__(self, name: str, state: State) -> None:
        self.name = name
        self.eviction = state.policy.eviction
        self.policy = POLICIES[name]()
        self.overwritten: list[bytes] = []
        self._state = state
        self._next_adopted: bytes | None = b""
        # These describe the entries that have no outcome yet: their number, the keys that they write with
        # their sizes, their victims, and their net growth.
        self._under_way = 0
        self._writing: dict[bytes, int] = {}
        self._leaving: set[bytes] = set()
        self._more_bytes = self._more_keys = 0
        self._overwrites = 0  # since the shard last grew

    @property
    def is_behind(self) -> bool:
        """Whether more keys must be evicted than the entries in flight will evict."""
        return self._state.over_budget(self._more_bytes, self._more_keys)

    @property
    def is_overwriting(self) -> bool:
        """Whether the shard has not grown for many writes, so that no victims are expected."""
        return self._overwrites >= _OVERWRITES_MIN

    def adopt(self) -> bool:
        """Introduces some of the shard's keys to the policy. Returns False once the policy knows them all."""
        state, policy = self._state, self.policy
        evictable = state.key_count - state.kept().keys
        if self._next_adopted is None:
            # A restore stores keys without events, and keys with equal hashes count as one.
            if (len(policy) + len(self._leaving)) * 65 >= evictable * 64:
                return False
            self._next_adopted = b""
        if self.eviction.keeps:
            self._next_adopted = state.pages.skip_permanent(self._next_adopted)
        keys, records = state.pages.first_items(self._next_adopted, b"", _ADOPTED_KEYS + 1)
        self._next_adopted = keys.pop() if len(keys) > _ADOPTED_KEYS else None
        for key, record in zip(keys, records, strict=False):
            if key not in self._leaving and state.may_evict(record):
                age = (state.revision - HEADER.unpack_from(record)[1]) / max(1, evictable)
                policy.adopt(key, counted_bytes(key, record), age)
        return self._next_adopted is not None

    def follow(self, changes: list[Change]) -> None:
        """Tells the eviction policy which keys a log entry has added, changed or removed."""
        policy, overwritten, leaving = self.policy, self.overwritten, self._leaving
        self._overwrites += len(changes)
        keeps = self.eviction.keeps
        for change in changes:
            key, record, previous = change[1], change[3], change[4]
            if keeps and record is not None and not has_deadline(record):
                if previous is None or len(record) != len(previous):
                    self._overwrites = 0
                if previous is not None and has_deadline(previous):
                    policy.remove(key)
            elif record is None:
                if key not in leaving:  # the policy has forgotten its victims
                    policy.remove(key)
            elif previous is None or (keeps and not has_deadline(previous)):
                policy.add(key, len(key) + len(record) + RECORD_OVERHEAD)
                self._overwrites = 0
            else:
                overwritten.append(key)
                if len(record) != len(previous):
                    policy.resize(key, len(key) + len(record) + RECORD_OVERHEAD)
                    self._overwrites = 0

    def choose(self, runs: Iterable[Sequence[Op]], stamp_ms: int) -> Choice:
        """Chooses the keys to evict in the log entry that carries these writes.

        Pass the result to `settle` once the entry has an outcome.
        """
        sizes, named = self._expected(runs, stamp_ms)
        more_bytes, more_keys, total = self._more_bytes, self._more_keys, sum(sizes.values())
        victims = _NO_VICTIMS if self._expects_overwrites(total) else self._make_room(sizes, total, named)
        self._writing.update(sizes)
        self._under_way += 1
        return Choice(victims, sizes, self._more_bytes - more_bytes, self._more_keys - more_keys)

    def settle(self, choice: Choice) -> None:
        """Stops counting an entry's writes and victims as in flight, once it is applied or has failed.

        Victims that still exist and may be evicted return to the policy.
        """
        self._more_bytes -= choice.more_bytes
        self._more_keys -= choice.more_keys
        self._under_way -= 1
        if self._under_way:
            for key in choice.written:
                self._writing.pop(key, None)
        else:
            self._writing.clear()
        if victims := [*choice.victims.before, *choice.victims.after]:
            self._leaving.difference_update(victims)
            for key, record in zip(victims, self._state.pages.get_all(victims), strict=True):
                if record is not None and self._state.may_evict(record):
                    self.policy.add(key, counted_bytes(key, record))
        if self.policy.evicts_new_keys:
            for key, size in zip(choice.written, self._state.sizes_of(choice.written), strict=True):
                if not size and key not in self._writing:
                    self.policy.remove(key)

    def _expected(self, runs: Iterable[Sequence[Op]], stamp_ms: int) -> tuple[dict[bytes, int], list[bytes]]:
        """Returns the expected size of each key after these writes, and the other keys that they name."""
        sizes: dict[bytes, int] = {}
        named: list[bytes] = []
        for ops in runs:
            for op in ops:
                if op.many is not None:
                    if min(op.many.not_afters, default=0) >= stamp_ms:
                        for key, value in zip(op.many.keys, op.many.values, strict=True):
                            sizes[key] = len(key) + len(value) + _OVERHEAD
                elif op.not_after < stamp_ms:
                    continue
                elif op.kind == PUT and not op.presence and op.if_revision == NO_REVISION:
                    sizes[op.key] = len(op.key) + len(op.value) + _OVERHEAD
                else:
                    named += op.keys()
                    self._record_reads_of(op)
                    sizes.update(self._expected_of(op, sizes))
        room_bytes = self._room_bytes()
        if max(sizes.values(), default=0) > room_bytes:
            sizes = {key: size for key, size in sizes.items() if size <= room_bytes}
        return sizes, named

    def _room_bytes(self) -> int:
        """Returns the most room that eviction can make."""
        return self._state.policy.budget_bytes - self._state.kept().bytes

    def _record_reads_of(self, op: Op) -> None:
        """Tells the policy which keys a write reads.

        Compares do not count, because a loader compares its marker.
        """
        steps = (op,) if op.txn is None else op.txn.then + op.txn.otherwise
        if keys := [step.key for step in steps if step.kind in _READING]:
            self.policy.read(keys)

    def _expected_of(self, op: Op, earlier: Collection[bytes]) -> dict[bytes, int]:
        """Returns the expected size of each key that a write of any kind stores.

        `earlier` holds the keys that the same entry writes before it.
        """
        policy, keys = self._state.policy, op.keys()
        if any(key in earlier or key in self._writing for key in keys):
            return {}  # the state cannot predict whether its conditions will hold
        steps = [step for step in self._state.expected_steps(op) if step.kind in _STORING]
        sizes = {step.key: len(step.key) + len(step.value) + _OVERHEAD for step in steps}
        is_too_large = sum(sizes.values()) > self._room_bytes() or len(sizes) > policy.limit.keys > 0
        return {} if is_too_large else sizes

    def _expects_overwrites(self, total_bytes: int) -> bool:
        """Returns whether writes of this size may be assumed to be overwrites, without a lookup.

        This is never the case if the namespace has a limit.
        """
        return (
            self.is_overwriting
            and (self._under_way + 1) * total_bytes * _UNCHECKED_SHARE <= self._state.byte_count
            and not any(self._state.policy.limit)
            and not self.is_behind
        )

    def _make_room(self, sizes: dict[bytes, int], total: int, named: list[bytes]) -> Victims:
        state, policy, writing, leaving = self._state, self.policy, self._writing, self._leaving
        most_bytes, most_keys = self._more_bytes + total, self._more_keys + len(sizes)
        if not state.over_budget(most_bytes + state.byte_count // 8, most_keys + state.key_count // 8):
            self._more_bytes, self._more_keys = most_bytes, most_keys
            return _NO_VICTIMS  # they fit easily even if all keys are new, so none is looked up
        items = zip(sizes, sizes.values(), state.sizes_of(sizes), strict=True)
        changed = [item for item in items if item[1] != item[2] or item[0] in leaving]
        is_behind = self.is_behind
        if not changed and not is_behind:
            return _NO_VICTIMS
        # Keys are adopted faster than they are evicted.
        for _ in range(_STEPS_WHEN_BEHIND if is_behind else 1 + len(changed) // 64):
            if not self.adopt():
                break
        search = _Search({*sizes, *named})
        # New keys that are victims exceed the budget until their entry ends, and may do so only a little.
        lent = 0
        if policy.evicts_new_keys:
            overshoot = limits.SLICE_OVERSHOOT if any(state.policy.limit) else limits.BUDGET_OVERSHOOT
            lent = min(state.byte_count, state.policy.budget_bytes) // overshoot
        for key, size, stored in changed:
            old = 0 if key in leaving else writing.get(key, stored)
            self._more_bytes += max(0, size - old)
            self._more_keys += not old
            if not old and size <= lent:
                self._evict(search)
                lent -= size
                search.spared.discard(key)
                search.new[key] = size
                policy.add(key, size)
        search.spared.update(list(search.new)[-1:])
        self._evict(search)
        for key, size in search.set_aside.items():
            policy.add(key, size)
        return Victims(search.before, search.after, is_all=not search.is_exhausted)

    def _evict(self, search: _Search) -> None:
        """Selects keys to evict until the shard fits its budget or the log entry's limit is reached."""
        state, policy, writing = self._state, self.policy, self._writing
        is_behind = self.is_behind
        while is_behind and search.steps_left and search.victims_left:
            search.steps_left -= 1
            key = policy.step()
            if key is None:
                if not len(policy):
                    search.is_exhausted = True
                    return
                continue
            size = search.new.get(key) or writing.get(key) or state.size_of(key)
            if not size or key in self._leaving:
                continue
            if key in search.spared or (key in writing and not policy.evicts_new_keys):
                search.set_aside[key] = size
                continue
            (search.after if key in search.new else search.before).append(key)
            search.victims_left -= 1
            self._leaving.add(key)
            self._more_bytes -= size
            self._more_keys -= 1
            is_behind = state.over_budget(self._more_bytes, self._more_keys)


class _Search:
    """The state of a search for the keys that one log entry will evict."""

    def __init__(self, spared: set[bytes]) -> None:
        self.spared = spared
        self.set_aside: dict[bytes, int] = {}  # spared keys that the policy has named
        self.new: dict[bytes, int] = {}  # keys of this entry that may be victims
        self.before: list[bytes] = []
        self.after: list[bytes] = []
        self.steps_left = limits.EVICT_VISITS_MAX
        self.victims_left = limits.EVICT_KEYS_MAX
        self.is_exhausted = False
