"""Drives the eviction of one replica: samples its reads, keeps its evictor, and proposes the entries.

Invariants:
- Read samples show eviction which keys are in use. They are collected only near the budget, and followers
  send theirs to the leader. For CLOCK they go into the log, at most TOUCH_KEYS_MAX keys every
  TOUCH_INTERVAL_MS.
- With another policy the leader has an evictor while the shard is near its budget. It receives the samples,
  and names the victims of every entry with writes. A follower's samples leave soon after each entry.
  Misses are sampled too: they separate a key that was loaded from one that is written to be read later.
- An exception of an evictor stops nothing else: CLOCK evicts until the leader or the policy changes.

shard/leader_tasks.py calls it in the shard's turns, and owns the timer and the proposals.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial
from itertools import compress
from operator import not_
from typing import Any, Protocol

from holdfast.errors import HoldfastError
from holdfast.shardmap import Shard as MapEntry
from holdfast_raft.consensus.proposals import Applied, ProposalDone
from holdfast_raft.errors import RaftError
from holdfast_raft.platform.clock import Clock

from holdfast_node import limits
from holdfast_node.cache.encoding.commands import (
    TOUCH_SAMPLES,
    UnknownEntryError,
    Victims,
    decode_entry,
    encode_batch,
    encode_evict,
    encode_touch,
)
from holdfast_node.cache.op import GET, Op
from holdfast_node.cache.results import OpResult
from holdfast_node.cache.state import State
from holdfast_node.eviction.evictor import Choice, Evictor, Sampler
from holdfast_node.eviction.policies import POLICIES
from holdfast_node.raft_group import RaftGroup

logger = logging.getLogger(__name__)

# All times are in seconds. A policy other than CLOCK starts to track a shard when the shard could no longer
# double in size and then grow by this much more.
NEAR_BYTES, NEAR_KEYS = 4 * limits.MIB, 4096
# Samples for such a policy are passed on once there are HITS_MAX. After an entry, a follower also sends
# fewer, at most once per HITS_EVERY.
HITS_MAX, HITS_EVERY = 512, 0.005
# The pause between the steps in which an evictor adopts keys. It grows while the node is busy.
ADOPT_PAUSE_MIN, ADOPT_PAUSE_MAX = 0.001, 0.1
# How often to check whether an evictor that knows all keys is still needed.
REVIEW_EVERY = 0.1
_NEVER = float("inf")
# Samples sent between nodes need no stamp, so that field holds their kind.
_HITS, _MISSES = 0, 1
# The kinds of proposals that the driver makes.
EVICT, _TOUCH = "evict", "touch"


class Replica(Protocol):
    """The part of shard.Shard that eviction uses."""

    @property
    def entry(self) -> MapEntry: ...
    @property
    def node(self) -> int: ...
    @property
    def eviction_policy(self) -> str: ...
    @property
    def clock(self) -> Clock: ...
    @property
    def group(self) -> RaftGroup: ...
    @property
    def state(self) -> State:
        """The replica's cache state. Installing a snapshot replaces the object, so do not keep it."""
        ...

    def request_turn(self) -> None:
        """Asks the driver to call `turn` soon."""


class Tasks(Protocol):
    """The part of shard.LeaderTasks that eviction uses."""

    def estimated_ms(self) -> int: ...
    def request_turn_at(self, when: float) -> None: ...
    def may_propose(self, kind: str) -> bool: ...
    def propose(
        self, kind: str, encode: Callable[[int], bytes], now: float, then: ProposalDone | None = None
    ) -> bool: ...


class EvictionDriver:
    def __init__(self, shard: Replica, tasks: Tasks) -> None:
        self._shard = shard
        self._tasks = tasks
        self._group = shard.group
        self._clock = shard.clock
        self._samples: dict[bytes, None] = {}
        self._evictor: Evictor | None = None
        self._failed_policy = ""
        self._hit_sampler, self._overwrite_sampler = Sampler(), Sampler(uses_per_eviction=0)
        self._miss_sampler = Sampler()
        self.hits: list[bytes] = []  # the samples for an evictor
        self.misses: list[bytes] = []
        self._hits_sent_at = 0.0
        self._adopt_at = _NEVER
        self._review_at = 0.0
        self._touch_at = 0.0  # the earliest time for the next samples

    def wants_reads(self) -> bool:
        """Returns whether reads should be sampled, because the shard will soon have to evict keys."""
        if self._has_own_policy():
            return self._evictor is not None or self._is_near_budget()
        return self._shard.state.wants_touch()

    def record_reads(self, ops: list[Op], results: Sequence[OpResult | HoldfastError]) -> None:
        """Samples the keys that were read, if eviction is near."""
        if not self.wants_reads():
            return
        if self._has_own_policy():
            self._record_samples(*_hits_and_misses(ops, results))
            return
        samples = self._samples
        for op in ops:
            for key in (op.key,) if op.kind == GET else op.many.keys if op.many else ():
                if len(samples) >= limits.TOUCH_KEYS_MAX:
                    break
                samples[key] = None
        self._tasks.request_turn_at(self._touch_at)

    def received(self, data: bytes) -> None:
        """Handles read samples that a follower has sent."""
        try:
            entry = decode_entry(data)
        except UnknownEntryError:
            return  # from a newer release; samples may be lost
        if entry.kind != TOUCH_SAMPLES or not self._group.is_leader:
            return
        if self._has_own_policy():
            self._record_samples(*(((), entry.keys) if entry.stamp_ms == _MISSES else (entry.keys, ())))
        elif entry.stamp_ms == _HITS and self._shard.state.wants_touch():
            capacity = limits.TOUCH_KEYS_MAX - len(self._samples)
            self._samples.update(dict.fromkeys(entry.keys[:capacity]))
            self._tasks.request_turn_at(self._touch_at)

    def propose_samples(self, now: float) -> float:
        """Proposes a log entry with the sampled reads for CLOCK eviction, if one is due.

        Returns when eviction needs its next turn.
        """
        if self._samples and self._group.refusal_of_growth() is not None:
            self._samples.clear()  # the rest of the WAL is for deletes
        if self._samples and now >= self._touch_at:
            samples = list(self._samples)
            if self._tasks.propose(_TOUCH, lambda stamp_ms: encode_touch(stamp_ms, samples), now):
                self._samples.clear()
                self._touch_at = now + limits.TOUCH_INTERVAL_MS / 1000
        # Samples that are due but could not be proposed need no timer, because a turn follows when the window
        # has capacity.
        if self._samples and self._touch_at > now:
            return min(self._touch_at, self._adopt_at)
        return self._adopt_at

    def role_changed(self) -> None:
        self._set_evictor(None)
        self._failed_policy = ""

    def close(self) -> None:
        self._samples.clear()
        self._set_evictor(None)

    # ---- policies other than CLOCK ------------------------------------------------------------

    def with_victims(
        self, runs: Sequence[Sequence[Op]], done: ProposalDone
    ) -> tuple[Victims | None, ProposalDone]:
        """Returns the keys to evict for these writes, and the callback for proposing their log entry."""
        if (evictor := self._evictor) is None or (choice := self._choose(evictor, runs)) is None:
            return None, done

        def settle(outcome: Applied | RaftError) -> None:
            self._guarded(evictor, evictor.settle, choice)
            done(outcome)

        return choice.victims, settle

    def _choose(self, evictor: Evictor, runs: Sequence[Sequence[Op]]) -> Choice | None:
        if not evictor.is_overwriting or len(evictor.overwritten) >= HITS_MAX or not runs:
            self._pass_hits()
        return self._guarded(evictor, evictor.choose, runs, self._tasks.estimated_ms())

    def _guarded[T](self, evictor: Evictor, method: Callable[..., T], *arguments: Any) -> T | None:
        """Calls a method of the evictor or its policy, and falls back to CLOCK if it raises.

        Returns None if the evictor has ended, now or earlier.
        """
        if evictor is not self._evictor:
            return None
        try:
            return method(*arguments)
        except Exception:
            message = "the policy %s has failed, so shard %d evicts by clock; please report this"
            logger.exception(message, evictor.name, self._shard.entry.group)
            self._failed_policy = evictor.name
            self._set_evictor(None)
            return None

    def _has_own_policy(self) -> bool:
        name = self._shard.eviction_policy
        return name in POLICIES and name != self._failed_policy

    def needs_evictor(self) -> bool:
        """Returns whether the shard has an evictor, or is full enough for `keep_evictor` to start one."""
        return bool(self._shard.eviction_policy) and (self._evictor is not None or self._is_near_budget())

    def _is_near_budget(self, factor: int = 1) -> bool:
        state = self._shard.state
        return state.over_budget(factor * state.byte_count + NEAR_BYTES, factor * state.key_count + NEAR_KEYS)

    def _set_evictor(self, evictor: Evictor | None) -> None:
        self._evictor = evictor
        self._shard.state.on_changes = (
            None if evictor is None else partial(self._guarded, evictor, evictor.follow)
        )
        self._adopt_at = _NEVER

    def keep_evictor(self, now: float) -> None:
        """Starts, replaces or ends the evictor, and feeds the shard's existing keys to its policy."""
        evictor, shard = self._evictor, self._shard
        if evictor is None and not shard.eviction_policy:
            return
        if evictor is not None and self._is_current(evictor) and now < self._review_at:
            return
        if shard.state.sealed is not None:  # the Seal may be lifted
            self._adopt_at = _NEVER
            return
        if not (self._has_own_policy() and self._is_near_budget(1 if evictor is None else 3)):
            self._set_evictor(None)
            return
        if evictor is None or not self._is_current(evictor) or evictor.policy.is_worn_out:
            evictor = Evictor(shard.eviction_policy, shard.state)
            self._set_evictor(evictor)
        if now >= self._adopt_at or self._adopt_at == _NEVER:
            pause = min(max(ADOPT_PAUSE_MIN, 2 * (now - self._adopt_at)), ADOPT_PAUSE_MAX)
            self._adopt_at = now + pause if self._guarded(evictor, evictor.adopt) else _NEVER
        self._review_at = now + REVIEW_EVERY if self._adopt_at == _NEVER else now

    def _is_current(self, evictor: Evictor) -> bool:
        shard = self._shard
        return evictor.name == shard.eviction_policy and evictor.eviction is shard.state.policy.eviction

    def evict(self, now: float) -> None:
        """Proposes an entry that evicts keys without a write.

        It does so even while keys are being adopted, because writes may be waiting for the space.
        """
        if (evictor := self._evictor) is None:
            self._tasks.propose(EVICT, encode_evict, now)
            return
        if not self._tasks.may_propose(EVICT) or not evictor.is_behind:
            return
        if (choice := self._choose(evictor, ())) is None:
            self._tasks.propose(EVICT, encode_evict, now)
            return
        settle = partial(self._guarded, evictor, evictor.settle, choice)
        if choice.victims.before:
            self._tasks.propose(
                EVICT, partial(encode_batch, runs=(), victims=choice.victims), now, lambda _: settle()
            )
            return
        settle()
        if choice.victims.is_all:  # the search continues
            self._shard.request_turn()
        else:
            self._tasks.propose(EVICT, encode_evict, now)

    def _record_samples(self, hits: Sequence[bytes], misses: Sequence[bytes]) -> None:
        self.hits += hits
        self.misses += misses
        if len(self.hits) + len(self.misses) >= HITS_MAX:
            self._pass_hits()
        elif not self._group.is_leader:
            self._tasks.request_turn_at(self._touch_at)

    def _pass_hits(self) -> None:
        """Passes the sampled key accesses to the local evictor, or sends them to the leader."""
        evictor, state, now = self._evictor, self._shard.state, self._clock.monotonic()
        if evictor is not None and evictor.overwritten:
            self._guarded(
                evictor,
                evictor.policy.overwrite,
                self._overwrite_sampler.sample(evictor.overwritten, state, now),
            )
            evictor.overwritten = []
        if not (self.hits or self.misses):
            return
        hits, self.hits = self._hit_sampler.sample(self.hits, state, now), []
        misses, self.misses = self._miss_sampler.sample(self.misses, state, now), []
        if evictor is not None:
            self._guarded(evictor, evictor.policy.miss, misses)
            self._guarded(evictor, evictor.policy.read, hits)
        else:
            self._hits_sent_at = now
            self._send_to_leader(misses, _MISSES)
            self._send_to_leader(hits, _HITS)

    # ---- a follower ------------------------------------------------------------

    def send_hits_soon(self) -> None:
        """Schedules sending the `hits` and `misses` of a follower that has just applied an entry."""
        self._touch_at = min(self._touch_at, self._hits_sent_at + HITS_EVERY)
        self._tasks.request_turn_at(self._touch_at)

    def send_samples(self, now: float) -> None:
        """Sends a follower's sample of recently read keys to the leader, if it is due."""
        if not (self._samples or self.hits or self.misses):
            return
        if now < self._touch_at:
            self._tasks.request_turn_at(self._touch_at)
            return
        self._pass_hits()
        self._send_to_leader(list(self._samples), _HITS)
        self._samples.clear()
        self._touch_at = now + limits.TOUCH_INTERVAL_MS / 1000

    def _send_to_leader(self, keys: list[bytes], kind: int) -> None:
        leader = self._group.leader
        if leader is not None and leader != self._shard.node:
            for first in range(0, len(keys), limits.TOUCH_KEYS_MAX):
                samples = keys[first : first + limits.TOUCH_KEYS_MAX]
                self._group.send_payload(leader, encode_touch(kind, samples))


def _hits_and_misses(
    ops: list[Op], results: Sequence[OpResult | HoldfastError]
) -> tuple[list[bytes], list[bytes]]:
    """Returns the keys that the gets found, and the keys that they missed."""
    hits: list[bytes] = []
    misses: list[bytes] = []
    for op, result in zip(ops, results, strict=True):
        if isinstance(result, OpResult):
            if result.value is not None:
                hits.append(op.key)
            elif op.many is not None and result.many is not None:
                hits += compress(op.many.keys, result.many.revisions)
                misses += compress(op.many.keys, map(not_, result.many.revisions))
            elif op.kind == GET and not result.error:
                misses.append(op.key)
    return hits, misses
