"""What the leader of a shard proposes on its own: expiry, eviction, read samples, policy and feature level.

It also provides the stamps of all entries, from the group's clock.

Invariants:
- After an election no entry is stamped before the clocks of a majority are known, or half a second has
  passed. Otherwise the first entry could carry a stamp far behind the time, and the next one would jump.
- At most one entry of each kind is outstanding. An expire entry is proposed within 100 ms of the earliest
  deadline, evict entries while the state is over its budget.
- Read samples tell eviction which keys are in use. They are collected only near the budget, and followers
  send theirs to the leader. For CLOCK they go into the log, at most TOUCH_KEYS_MAX keys every
  TOUCH_INTERVAL_MS.
- With another policy the leader has an evictor while the shard is near its budget. It receives the samples,
  and names the victims of every entry with writes. A follower's samples leave soon after each entry.
- An exception of an evictor stops nothing else: CLOCK evicts until the leader or the policy changes.

All decisions are made in `turn`, which the shard calls. The only timer requests the next turn, or runs it
while the group sleeps. What the entries do is decided in cache/.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial
from itertools import compress
from typing import Any, TypeVar

from holdfast.errors import HoldfastError
from holdfast_raft.consensus.proposals import Applied, ProposalDone
from holdfast_raft.errors import RaftError

from holdfast_node import limits
from holdfast_node.cache.encoding.commands import (
    TOUCH_SAMPLES,
    UnknownEntryError,
    Victims,
    decode_entry,
    encode_batch,
    encode_evict,
    encode_expire,
    encode_level,
    encode_policy,
    encode_touch,
)
from holdfast_node.cache.memory_bound import wanted_policy
from holdfast_node.cache.op import GET, Op
from holdfast_node.cache.policy import Policy
from holdfast_node.cache.results import OpResult
from holdfast_node.eviction.evictor import Choice, Evictor, Sampler
from holdfast_node.eviction.policies import POLICIES
from holdfast_node.feature_levels import EVICTION_LEVEL
from holdfast_node.shard.context import ShardContext
from holdfast_node.shard.group_clock import STEP_MS, GroupClock

logger = logging.getLogger(__name__)
_T = TypeVar("_T")

# All times are in seconds.
STEER_EVERY = 1.0
# A leader that does not learn the clocks of a majority stamps by its own clock after this time. A majority
# follows it, so it has to serve.
STEER_PATIENCE = 0.5
STEER_RETRY = 0.02
# Keys that expire within this time share an entry. Well below the promised 100 ms.
EXPIRE_EVERY = 0.02
RETRY_AFTER = 0.1
# How long an entry may wait for its outcome before another of its kind is proposed.
PATIENCE = 5.0
# A policy other than CLOCK follows a shard that could not grow by as much as it holds, and by this much more.
NEAR_BYTES, NEAR_KEYS = 4 * limits.MIB, 4096
# Its samples are passed on when there are this many. A follower also sends fewer after an entry, this often.
HITS_MAX, HITS_EVERY = 512, 0.005
# The pause between the steps in which an evictor adopts keys. It grows while the node is busy.
ADOPT_PAUSE_MIN, ADOPT_PAUSE_MAX = 0.001, 0.1
# How often to check whether an evictor that knows all keys is still needed.
REVIEW_EVERY = 0.1
_NEVER = float("inf")
_POLICY, _EXPIRE, _EVICT, _TOUCH, _LEVEL = "policy", "expire", "evict", "touch", "level"


class LeaderTasks:
    """See the module docstring."""

    def __init__(self, shard: ShardContext, policy: Policy | None) -> None:
        """policy: the namespace's configured policy; None: keep the one in the state."""
        self._shard = shard
        self._group = shard.group
        self._clock = shard.clock
        self._policy = policy
        self._chosen_from: object = None
        self._chosen = Policy()
        self.stamps = GroupClock(shard.clock.monotonic())
        self._samples: dict[bytes, None] = {}
        self._evictor: Evictor | None = None
        self._failed_policy = ""
        self._hit_sampler, self._overwrite_sampler = Sampler(), Sampler(uses_an_eviction=0)
        self._hits: list[bytes] = []  # the samples for an evictor
        self._hits_sent_at = 0.0
        self._adopt_at = _NEVER
        self._review_at = 0.0
        self._leading_since = 0.0
        self._steered = False
        # The earliest times for the next step of each task, and for any entry after one of ours has failed.
        self._steer_at = 0.0
        self._expire_at = 0.0
        self._touch_at = 0.0
        self._retry_at = 0.0
        self._turn_at = _NEVER  # the requested turn
        self._planned_ms: float = _NEVER  # the deadline for which it was requested
        self._in_flight: dict[str, object] = {}
        self._policy_holds = 0
        if policy is not None:
            shard.slices.want_limit(policy.limit)

    @property
    def may_stamp(self) -> bool:
        """Whether the group's clock has been steered to the present in this leadership."""
        return self._steered

    def want_policy(self, policy: Policy | None) -> None:
        """The namespace's configured policy has changed."""
        before, self._policy = self._policy, policy
        if before is None or policy is None or policy != before._replace(epoch=policy.epoch):
            if policy is not None:
                self._shard.slices.want_limit(policy.limit)
            self._request_turn_at(self._clock.monotonic())

    def wanted_policy(self) -> Policy:
        """The policy that the state should have now."""
        shard = self._shard
        return wanted_policy(self._configured(), shard.memory_bound, shard.slices.sizes())

    def _configured(self) -> Policy:
        """The namespace's policy. The state's if that is newer: this node may have missed `--noevict`."""
        state = self._shard.state
        inputs = self._policy, state.policy, state.level
        if inputs != self._chosen_from:  # each turn of a leader asks
            self._chosen_from, self._chosen = inputs, _chosen_policy(*inputs)
        return self._chosen

    def holding_policy(self, done: ProposalDone) -> ProposalDone:
        """Proposes no policy until the result is called: it would undo the slice that a restore grows."""
        self._policy_holds += 1

        def release(outcome: Applied | RaftError) -> None:
            self._policy_holds -= 1
            self._shard.request_turn()
            done(outcome)

        return release

    def next_stamp_ms(self) -> int:
        """The stamp for an entry that is proposed now."""
        return self.stamps.next(self._clock.monotonic())

    def client_stamp_ms(self) -> int:
        """The stamp from which clients count their deadlines.

        A replica whose clock is still in the past (it is new, or was down) returns its wall clock: the
        leader's next step will bring the group there. With an old stamp the client's writes would be refused
        as too late.
        """
        known = self.stamps.estimate(self._clock.monotonic())
        if self._steered:
            return known
        wall_ms = self._clock.wall_ms()
        return wall_ms if wall_ms - known > STEP_MS else known

    # ---- events that the shard reports ------------------------------------------------------------

    def role_changed(self, leading: bool) -> None:
        now = self._clock.monotonic()
        self._leading_since = now
        self._steered = False
        self._steer_at = now
        self._in_flight.clear()
        self._shard.slices.forget()
        self._set_evictor(None)
        self._failed_policy = ""
        if leading:
            self._shard.request_turn()

    def applied(self, stamp_ms: int, term: int) -> None:
        """An entry was applied. Followers take the clock from it; a leader's clock runs by itself."""
        if not self._group.is_leader:
            self.stamps.seen(stamp_ms, self._clock.monotonic(), term)
            if self._hits:  # the leader is choosing victims
                self._touch_at = min(self._touch_at, self._hits_sent_at + HITS_EVERY)
                self._request_turn_at(self._touch_at)
            return
        state = self._shard.state
        due = state.next_deadline()
        if (due is not None and due < self._planned_ms) or (
            state.over_budget() and _EVICT not in self._in_flight
        ):
            self._shard.request_turn()

    def note_reads(self, ops: list[Op], results: Sequence[OpResult | HoldfastError]) -> None:
        """Samples the keys that were read, if eviction is near."""
        if self._has_own_policy():
            if self._evictor is not None or self._is_near_budget():
                self._note_hits(_keys_found(ops, results))
            return
        if not self._shard.state.wants_touch():
            return
        samples = self._samples
        for op in ops:
            for key in (op.key,) if op.kind == GET else op.many.keys if op.many else ():
                if len(samples) >= limits.TOUCH_KEYS_MAX:
                    break
                samples[key] = None
        self._request_turn_at(self._touch_at)

    def received(self, data: bytes) -> None:
        """Samples of a follower have arrived."""
        try:
            entry = decode_entry(data)
        except UnknownEntryError:
            return  # from a newer release; samples may be lost
        if entry.kind != TOUCH_SAMPLES or not self._group.is_leader:
            return
        if self._has_own_policy():
            self._note_hits(entry.keys[:])
        elif self._shard.state.wants_touch():
            room = limits.TOUCH_KEYS_MAX - len(self._samples)
            self._samples.update(dict.fromkeys(entry.keys[:room]))
            self._request_turn_at(self._touch_at)

    def close(self) -> None:
        self._samples.clear()
        self._set_evictor(None)

    # ---- policies other than CLOCK ------------------------------------------------------------

    def with_victims(
        self, runs: Sequence[Sequence[Op]], done: ProposalDone
    ) -> tuple[Victims | None, ProposalDone]:
        """The victims for an entry with these writes, and the `done` with which it must be proposed."""
        if (evictor := self._evictor) is None or (choice := self._choose(evictor, runs)) is None:
            return None, done

        def settle(outcome: Applied | RaftError) -> None:
            self._guarded(evictor, evictor.settle, choice)
            done(outcome)

        return choice.victims, settle

    def _choose(self, evictor: Evictor, runs: Sequence[Sequence[Op]]) -> Choice | None:
        if not evictor.is_overwriting or len(evictor.overwritten) >= HITS_MAX or not runs:
            self._pass_hits()
        return self._guarded(evictor, evictor.choose, runs, self.stamps.estimate(self._clock.monotonic()))

    def _guarded(self, evictor: Evictor, method: Callable[..., _T], *arguments: Any) -> _T | None:
        """Calls a method of an evictor or its policy. None: the evictor has ended, now or before."""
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
        return name in POLICIES and name != self._failed_policy and self._shard.state.level >= EVICTION_LEVEL

    def _is_near_budget(self, factor: int = 1) -> bool:
        state = self._shard.state
        return state.over_budget(factor * state.byte_count + NEAR_BYTES, factor * state.key_count + NEAR_KEYS)

    def _set_evictor(self, evictor: Evictor | None) -> None:
        self._evictor = evictor
        self._shard.state.on_changes = (
            None if evictor is None else partial(self._guarded, evictor, evictor.follow)
        )
        self._adopt_at = _NEVER

    def _keep_evictor(self, now: float) -> None:
        """Starts, replaces or ends the evictor, and lets it adopt keys."""
        evictor, shard = self._evictor, self._shard
        if evictor is None and not shard.eviction_policy:
            return
        if evictor is not None and evictor.name == shard.eviction_policy and now < self._review_at:
            return
        if shard.state.sealed is not None:  # the Seal may be lifted
            self._adopt_at = _NEVER
            return
        if not (self._has_own_policy() and self._is_near_budget(1 if evictor is None else 3)):
            self._set_evictor(None)
            return
        if evictor is None or evictor.name != shard.eviction_policy or evictor.policy.is_worn_out:
            evictor = Evictor(shard.eviction_policy, shard.state)
            self._set_evictor(evictor)
        if now >= self._adopt_at or self._adopt_at == _NEVER:
            pause = min(max(ADOPT_PAUSE_MIN, 2 * (now - self._adopt_at)), ADOPT_PAUSE_MAX)
            self._adopt_at = now + pause if self._guarded(evictor, evictor.adopt) else _NEVER
        self._review_at = now + REVIEW_EVERY if self._adopt_at == _NEVER else now

    def _evict(self, now: float) -> None:
        """Evicts without a write. Also while keys are being adopted: writes may wait for the room."""
        if (evictor := self._evictor) is None:
            self._propose(_EVICT, encode_evict, now)
            return
        if _EVICT in self._in_flight or not self._group.can_propose() or not evictor.is_behind:
            return
        if (choice := self._choose(evictor, ())) is None:
            self._propose(_EVICT, encode_evict, now)
            return
        settle = partial(self._guarded, evictor, evictor.settle, choice)
        if choice.victims.before:
            self._propose(
                _EVICT, partial(encode_batch, runs=(), victims=choice.victims), now, lambda _: settle()
            )
            return
        settle()
        if choice.victims.is_all:  # the search goes on
            self._shard.request_turn()
        else:
            self._propose(_EVICT, encode_evict, now)

    def _note_hits(self, keys: Sequence[bytes]) -> None:
        self._hits += keys
        if len(self._hits) >= HITS_MAX:
            self._pass_hits()
        elif not self._group.is_leader:
            self._request_turn_at(self._touch_at)

    def _pass_hits(self) -> None:
        """Gives the samples to the evictor, or sends them to the leader."""
        evictor, state, now = self._evictor, self._shard.state, self._clock.monotonic()
        if evictor is not None and evictor.overwritten:
            self._guarded(
                evictor,
                evictor.policy.overwrite,
                self._overwrite_sampler.sample(evictor.overwritten, state, now),
            )
            evictor.overwritten = []
        if not self._hits:
            return
        keys, self._hits = self._hit_sampler.sample(self._hits, state, now), []
        if evictor is not None:
            self._guarded(evictor, evictor.policy.read, keys)
        else:
            self._hits_sent_at = now
            for first in range(0, len(keys), limits.TOUCH_KEYS_MAX):
                self._send_to_leader(keys[first : first + limits.TOUCH_KEYS_MAX])

    # ---- the turn ------------------------------------------------------------

    def turn(self) -> bool:
        """Runs the tasks that are due. True: this replica leads and may stamp entries now."""
        now = self._clock.monotonic()
        if not self._group.is_leader:
            self._send_samples(now)
            return False
        if now >= self._steer_at:
            self._steer(now)
        if not self._steered:
            self._request_turn_at(self._steer_at)
            return False
        state = self._shard.state
        self._keep_evictor(now)
        if now >= self._retry_at:
            self._shard.slices.follow(self._configured().limit)
            policy = self.wanted_policy()
            if policy != state.policy and state.sealed is None and not self._policy_holds:
                self._propose(_POLICY, lambda stamp_ms: encode_policy(stamp_ms, policy), now)
            level = self._shard.cluster_level
            if state.level < level and state.sealed is None:
                self._propose(_LEVEL, lambda stamp_ms: encode_level(stamp_ms, level), now)
            if state.over_budget():
                self._evict(now)
        expire_at = self._expire(now, state.next_deadline())
        if self._samples and now >= self._touch_at:
            samples = list(self._samples)
            if self._propose(_TOUCH, lambda stamp_ms: encode_touch(stamp_ms, samples), now):
                self._samples.clear()
                self._touch_at = now + limits.TOUCH_INTERVAL_MS / 1000
        # Samples that are due but could not be proposed need no timer: a turn follows when the window has
        # room.
        touch_at = self._touch_at if self._samples and self._touch_at > now else _NEVER
        # One timer, for the earliest time. A timer for each far deadline would pile up, one every second.
        self._request_turn_at(min(self._steer_at, expire_at, touch_at, self._adopt_at))
        return True

    def _expire(self, now: float, deadline_ms: int | None) -> float:
        """Proposes an expire entry if one is due. Otherwise returns when it will be."""
        self._planned_ms = _NEVER if deadline_ms is None else deadline_ms
        if deadline_ms is None or _EXPIRE in self._in_flight:
            return _NEVER
        wait = (deadline_ms - self.stamps.estimate(now)) / 1000
        when = max(now + wait, self._expire_at, self._retry_at)
        if when > now:
            return when
        if self._propose(_EXPIRE, encode_expire, now):
            self._expire_at = now + EXPIRE_EVERY
        return _NEVER

    def _propose(
        self, kind: str, encode: Callable[[int], bytes], now: float, then: ProposalDone | None = None
    ) -> bool:
        """Proposes an entry, unless one of its kind is outstanding or the proposal window is full."""
        if kind in self._in_flight or not self._group.can_propose():
            return False
        mark = self._in_flight[kind] = object()

        def done(outcome: Applied | RaftError) -> None:
            if then is not None:
                then(outcome)
            if self._in_flight.get(kind) is mark:  # otherwise it is from an earlier leadership
                del self._in_flight[kind]
                if isinstance(outcome, RaftError):
                    self._retry_at = self._clock.monotonic() + RETRY_AFTER
                    self._request_turn_at(self._retry_at)
                else:
                    self._shard.request_turn()

        self._group.propose(encode(self.next_stamp_ms()), None, now + PATIENCE, done)
        return True

    def _steer(self, now: float) -> None:
        own = self._clock.wall_ms()
        known = self._shard.driver.peer_walls_ms()
        members = self._group.members
        walls = [known[node] for node in members if node != self._shard.node and node in known]
        enough = self.stamps.steer(now, [own, *walls], len(members))
        self._steer_at = (now // STEER_EVERY + 1) * STEER_EVERY  # all shards of the node in one turn
        if enough:
            self._steered = True
        elif not self._steered:
            self._steer_at = now + STEER_RETRY
            if now - self._leading_since > STEER_PATIENCE:
                self._steered = True
                if not self.stamps.estimate(now):
                    self.stamps.steer(now, [own], 1)  # a new group's clock has to start somewhere

    def _send_samples(self, now: float) -> None:
        if not (self._samples or self._hits):
            return
        if now < self._touch_at:
            self._request_turn_at(self._touch_at)
            return
        self._pass_hits()
        if self._samples:
            self._send_to_leader(list(self._samples))
        self._samples.clear()
        self._touch_at = now + limits.TOUCH_INTERVAL_MS / 1000

    def _send_to_leader(self, keys: list[bytes]) -> None:
        leader = self._group.leader
        if leader is not None and leader != self._shard.node:
            self._group.send_payload(leader, encode_touch(0, keys))

    def _request_turn_at(self, when: float) -> None:
        if when < self._turn_at:
            self._turn_at = when
            self._shard.driver.call_at(when, lambda: self._turn_came(when))

    def _turn_came(self, when: float) -> None:
        if when == self._turn_at:  # otherwise an earlier turn was requested later
            self._turn_at = _NEVER
            if self._steered and self._group.asleep is not None:
                self.turn()  # no other part of the shard has work
            else:
                self._shard.request_turn()


def _keys_found(ops: list[Op], results: Sequence[OpResult | HoldfastError]) -> list[bytes]:
    """The keys that Gets have found. A miss is no use of a key: the write that follows it is."""
    keys = []
    for op, result in zip(ops, results, strict=True):
        if isinstance(result, OpResult):
            if result.value is not None:
                keys.append(op.key)
            elif op.many is not None and result.many is not None:
                keys += compress(op.many.keys, result.many.revisions)
    return keys


def _chosen_policy(policy: Policy | None, present: Policy, level: int) -> Policy:
    """See `LeaderTasks._configured`. The epoch rises only with the settings that it protects."""
    if policy is None or policy.epoch < present.epoch:
        return present
    kept = policy._replace(consumers=present.consumers, mirror=present.mirror)
    if (policy.eviction is present.eviction and policy == kept) or level < EVICTION_LEVEL:
        return kept._replace(epoch=present.epoch)
    return policy
