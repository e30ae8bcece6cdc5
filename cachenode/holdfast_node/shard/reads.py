"""The general path of one shard's reads. A frame's operations of the same level are served together.

Every read goes through these steps. Only step 2 depends on the level.

1. `read` refuses it if the replica has stopped, if the shard is sealed (except ANY), or if the replica has
   just restarted and may lack acknowledged writes (SESSION and ANY).
2. It waits until the applied state is fresh enough:
   - LINEARIZABLE: until a read round has confirmed the leader, and then until the index of that round is
     applied. A leader with a lease needs neither. If the time of one of its keys is over, also until an entry
     is applied whose stamp says so. A clock cannot decide that, because a `touch` may be under way.
     A follower waits only briefly, and then names the leader. One that does not keep up does so immediately.
   - SESSION: until the index that the token names is applied. The wait is short, to leave time for another
     replica. A leader that is behind the token reads LINEARIZABLE, so a false token costs only time.
   - BOUNDED: no wait. The proven age of the state must be within the bound. Otherwise the read becomes
     LINEARIZABLE (on the leader, or if the client allows it with or_linearizable) or is refused.
   - ANY: no wait.
3. It waits for the writes of its own frame that name the same keys (`after`).
4. `take` reads the values from the state. Without `ready` this happens immediately. With `ready` the caller
   takes them in pieces, when it has room: values may be large and clients slow, so a waiting read holds keys
   but no values. Each piece shows the state at the moment when it is taken.

Invariants:
- No read returns a key whose deadline an applied stamp has reached, however many keys wait for their removal.
  A mirror also hides keys by its clock. So does strict_ttl, at every level but LINEARIZABLE.
- Values are read in `take` only. It checks the seal again, for every level but ANY.
- A mirror reports its own age in place of the replica's, at every level (cache/mirror/mirror_state.py).
- Every `done` is called exactly once, by the read's deadline. Its errors are always *refused*.

Callbacks on the node's loop thread, no asyncio: the simulator runs the same code.
Source: docs/design/replication.md#reads; Raft thesis 6.4.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, Protocol

from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.token import Token
from holdfast.types import Level
from holdfast.units import HASH_BYTES
from holdfast_raft.errors import DeadlinePassed, RaftError

from holdfast_node.cache.mirror.mirror_state import Served
from holdfast_node.cache.op import GET, PAGED_KINDS, Op
from holdfast_node.cache.results import VALUE_AT, OpResult, Page
from holdfast_node.eviction.driver import EvictionDriver
from holdfast_node.monitoring.read_sample import is_sampled
from holdfast_node.shard.context import ShardContext
from holdfast_node.shard.deadlines import Deadlines
from holdfast_node.shard.errors import CircuitBreaker, deadline_passed, from_raft, not_leader, stopped

logger = logging.getLogger(__name__)

# A read that another replica could serve waits here for at most this share of its time, and for at most this
# many seconds. A replica that keeps up is milliseconds behind; one that does not will not catch up in time.
PATIENCE_SHARE = 0.25
PATIENCE_S_MAX = 0.2
# The age of the state is checked again when the values of a BOUNDED read are taken later than this.
AGE_CHECK_VALID_S = 0.01
# On a busy node, each retry of a read that has failed that check would fail it again. So for this long, reads
# with such a bound use a barrier where they may.
MISSED_BOUND_S = 5.0
# A LINEARIZABLE read may return a key for this long after its deadline, unless strict_ttl is set. The leader
# normally removes the key within that time, so few reads wait. Half of the promised 200 ms.
EXPIRY_GRACE_MS = 100
# For `take`: no limit.
EVERYTHING = 2**62

Results = list[OpResult | HoldfastError]


def patience_until(now: float, deadline: float) -> float:
    """When a replica that is behind passes a read on."""
    return now + min(PATIENCE_S_MAX, (deadline - now) * PATIENCE_SHARE)


class ReadAnswer(NamedTuple):
    """The answer to the reads of one frame that asked for one level.

    Attributes:
        results: one for each operation, or for each operation of this piece. An error refuses one operation.
        level: the level at which they were served.
        applied_index: the index in the group's log up to which the state had been applied.
        age_ms: upper bound of the state's age; None: not known.
    """

    results: Results
    level: Level
    applied_index: int
    age_ms: int | None


Done = Callable[[ReadAnswer | HoldfastError], None]
Refused = Callable[[HoldfastError], None]


class PrecedingWrites(Protocol):
    """Writes of the same frame that a read must see."""

    settled: bool

    def when_settled(self, act: Callable[[], None]) -> None: ...


class Read:
    """The reads of one frame at one level. Once it is ready, its owner takes the values."""

    __slots__ = (
        "_owner", "after", "age_checked_at", "age_ms", "bound_ms", "by_lease", "deadline", "done", "level",
        "ops", "ready", "settled", "taken", "token",
    )  # fmt: skip

    def __init__(
        self, owner: Reads, level: Level, ops: list[Op], token: Token | None, deadline: float,
        done: Done | Refused, after: PrecedingWrites | None, ready: Callable[[Read], None] | None,
    ) -> None:  # fmt: skip
        self._owner = owner
        self.level = level
        self.ops = ops
        self.token = token
        self.deadline = deadline
        self.done = done
        self.after = after
        self.ready = ready
        # The next three are set for BOUNDED reads only: the bound, and the state's age when it was last
        # checked.
        self.bound_ms: int | None = None
        self.age_ms: int | None = None
        self.age_checked_at = 0.0
        self.taken = 0  # how many operations have their results
        self.settled = self.by_lease = False

    def take(self, bytes_max: int, *, within: bool = False) -> ReadAnswer | HoldfastError:
        """Returns the results of the next operations, or why the rest is refused.

        The piece ends with the value that reaches `bytes_max`. With `within` it ends before that value, and
        may be empty.
        """
        return self._owner.take(self, bytes_max, within=within)

    def late(self) -> None:
        self._owner.refuse(self, deadline_passed("the read could be served"))


class Reads:
    """The general path of one replica's reads, and what the short one (gets.py) shares with it.

    Attributes:
        is_sampled: whether `sample` has any work. sampled_at: the applied index for which that was decided.
    """

    def __init__(self, shard: ShardContext, circuit: CircuitBreaker, eviction: EvictionDriver) -> None:
        self._shard = shard
        self.circuit = circuit
        self._eviction = eviction
        self._group = shard.group
        self._entry = shard.entry
        self._clock = shard.clock
        self._span = shard.entry.span()
        self.strict_ttl = False
        self._missed_bound_ms, self._missed_at = 0, 0.0
        self._under_way: Deadlines[Read] = Deadlines(shard.clock.monotonic, shard.driver.call_at)
        self._closed: HoldfastError | None = None
        self.hits = 0
        self.misses = 0
        self.lease_reads = 0
        self.is_sampled = False
        self.sampled_at = -1

    def read(
        self,
        level: Level,
        bound_ms: int,
        or_linearizable: bool,
        ops: list[Op],
        token: Token | None,
        deadline: float,
        done: Done | Refused,
        after: PrecedingWrites | None = None,
        ready: Callable[[Read], None] | None = None,
    ) -> None:
        """Serves Gets and Scans of one level; `done` may be called before this returns.

        ready: called when the values can be taken. `done` then receives refusals only.
        """
        group = self._group
        refusal = self._refusal(level)
        if refusal is not None:
            done(refusal)
            return
        level = self._level_for(token) if level is Level.SESSION else level
        read = Read(self, level, ops, token, deadline, done, after, ready)
        if level is Level.BOUNDED:
            age_ms = group.staleness_ms()
            if age_ms is None or age_ms > bound_ms or self._may_be_late(bound_ms, or_linearizable):
                # A leader can always prove that its state is fresh, by a barrier round.
                if not or_linearizable and not group.is_leader:
                    done(self._stale(bound_ms, age_ms))
                    return
                level = read.level = Level.LINEARIZABLE
            else:
                read.bound_ms, read.age_ms, read.age_checked_at = bound_ms, age_ms, self._clock.monotonic()
        if level is Level.LINEARIZABLE and group.has_lease():
            read.by_lease = True
            self.lease_reads += 1
            self._confirmed(read, read.deadline, group.applied_index)
        elif level is Level.LINEARIZABLE:
            is_follower = not group.is_leader and group.leader != self._shard.node
            if is_follower and not (group.keeps_up() if ops else group.has_quorum()):
                done(self.circuit.refusal())
                return
            self._under_way.add(read)
            if ops and group.leader != self._shard.node:
                deadline = patience_until(self._clock.monotonic(), deadline)
            group.barrier(deadline, partial(self._confirmed, read, deadline))
        elif level is Level.SESSION and token is not None:
            self._read_session(read, token)
        else:
            self._ready(read)

    def _level_for(self, token: Token | None) -> Level:
        """The level of a SESSION read. No other replica could help a leader that is behind the token."""
        if token is None or not self._group.is_leader:
            return Level.SESSION
        needed = token.needed(*self._span, self._entry.group)
        return Level.LINEARIZABLE if needed is None or needed > self._group.applied_index else Level.SESSION

    def _may_be_late(self, bound_ms: int, or_linearizable: bool) -> bool:
        """Whether to use a barrier, because such a bound has just passed while an answer was waiting."""
        return (
            bound_ms <= self._missed_bound_ms
            and self._clock.monotonic() < self._missed_at + MISSED_BOUND_S
            and (or_linearizable or self._group.is_leader)
        )

    def _refusal(self, level: Level) -> HoldfastError | None:
        """Why this replica serves no reads of the level."""
        group = self._group
        if group.stopped:
            return stopped(group)
        moved = self._shard.moved
        if moved is not None and level is not Level.ANY:
            return moved
        if (level is Level.ANY or level is Level.SESSION) and group.is_recovering():
            return self._recovering()
        return None

    def close(self, why: HoldfastError) -> None:
        """Refuses all waiting reads. No value is read any more."""
        self._closed = why
        for read in self._under_way.take_all():
            self.refuse(read, why)

    def refuse(self, read: Read, why: HoldfastError) -> None:
        """Ends a read without an answer."""
        if not read.settled:
            read.settled = True
            self._under_way.discard(read)
            _call(read.done, why)

    # ---- waiting ------------------------------------------------------------

    def _confirmed(self, read: Read, until: float, outcome: int | RaftError) -> None:
        """A read round has ended, with the index to wait for or a failure. until: how long to wait for it."""
        if isinstance(outcome, RaftError):
            self._fail(read, until, outcome)
            return
        self.circuit.close()
        if self._group.applied_index >= outcome:
            self._wait_for_expiry(read, until)
        else:
            self._wait_for(outcome, read, until)

    def _wait_for(self, index: int, read: Read, until: float, since: float | None = None) -> None:
        def applied(problem: RaftError | None) -> None:
            if problem is None:
                self._wait_for_expiry(read, until, since)
            else:
                self._fail(read, until, problem)

        self._group.wait_applied(index, until, applied)

    def _wait_for_expiry(self, read: Read, until: float, since: float | None = None) -> None:
        """Serves a confirmed read. since: when it began to wait for a stamp, by `Clock.elapsed`."""
        if read.settled:
            return
        state = self._shard.state
        if (earliest_ms := state.next_deadline()) is not None:
            now = self._clock.elapsed()
            since = now if since is None else since
            # Not a fixed time: a replica that has just started may not know the group's clock yet.
            due_ms = self._shard.stamp_ms() - int(1000 * (now - since))
            due_ms -= 0 if self.strict_ttl else EXPIRY_GRACE_MS
            if earliest_ms <= due_ms and state.stamp_ms < due_ms and state.is_due(read.ops, due_ms):
                self._shard.expect_readers()
                self._wait_for(self._group.applied_index + 1, read, until, since)
                return
        self._ready(read)

    def _fail(self, read: Read, until: float, problem: RaftError) -> None:
        if isinstance(problem, DeadlinePassed) and until < read.deadline:  # the leader may still serve it
            self.refuse(read, not_leader(self._shard.entry, self._group.leader))
        else:
            self.refuse(read, from_raft(problem, self._shard.entry, read=True))

    def _read_session(self, read: Read, token: Token) -> None:
        start, end = self._span
        needed = token.needed(start, end, self._entry.group)
        if needed is None:  # a later group has served some of the keys: see `_refuse_superseded`
            needed = max((e.index for e in token.entries if e.group == self._entry.group), default=0)
        if self._group.applied_index >= needed:
            self._ready(read)
            return
        if not self._group.keeps_up():
            self.refuse(read, self._lagging(needed))
            return
        self._under_way.add(read)
        patience = patience_until(self._clock.monotonic(), read.deadline)

        def applied(problem: RaftError | None) -> None:
            if problem is None:
                if not read.settled:
                    self._ready(read)
            elif isinstance(problem, DeadlinePassed):
                self.refuse(read, self._lagging(needed))
            else:
                self.refuse(read, from_raft(problem, self._shard.entry, read=True))

        self._group.wait_applied(needed, patience, applied)

    def _ready(self, read: Read) -> None:
        """The state is fresh enough. Only the writes of the read's own frame may still be outstanding."""
        after = read.after
        if after is None or after.settled:
            self._serve(read)
            return
        self._under_way.add(read)
        after.when_settled(lambda: None if read.settled else self._serve(read))

    # ---- values ------------------------------------------------------------

    def _serve(self, read: Read) -> None:
        read.settled = True
        self._under_way.discard(read)
        if read.ready is not None:
            _call(read.ready, read)
        else:
            _call(read.done, self.take(read, EVERYTHING))

    def take(self, read: Read, bytes_max: int, *, within: bool = False) -> ReadAnswer | HoldfastError:
        """See `Read.take`."""
        level = read.level
        refusal, now = self._closed, self._clock.monotonic()
        moved = self._shard.moved
        if moved is not None and read.level is not Level.ANY:
            refusal = refusal or moved
        if refusal is None and now > read.deadline:
            refusal = deadline_passed("the answer could be sent")
        if refusal is None and read.bound_ms is not None:
            refusal = self._check_age_again(read, read.bound_ms, now)
        if refusal is not None:
            return refusal
        ops = read.ops[read.taken :] if read.taken else read.ops
        age_ms = 0 if level is Level.LINEARIZABLE else self._age_ms(read)
        if self._shard.state.policy.mirror.role and ops:
            served = self.as_mirror(level, ops[0].bound_ms)
            if isinstance(served, HoldfastError):
                return served
            level, age_ms = served or (level, age_ms)
        results = self._take(read, ops, bytes_max, within=within)
        read.taken += len(results)
        return ReadAnswer(results, level, self._group.applied_index, age_ms)

    def as_mirror(self, level: Level, bound_ms: int) -> Served:
        """What the namespace's role in a mirror makes of a read."""
        return self._shard.state.served_as(self._entry.range, self._shard.latest_ms(), level, bound_ms)

    def _age_ms(self, read: Read) -> int | None:
        """Of the replica, for a read that is not linearizable."""
        if read.bound_ms is not None:
            return read.age_ms  # as checked: computed again it could be a millisecond above the bound
        if self._shard.moved is not None:  # other groups accept writes that this one does not see
            return None
        # After a restart `age_ms` relies on the wall clock, which may have been changed. Only ANY accepts it.
        return self._group.age_ms() if read.level is Level.ANY else self._group.staleness_ms()

    def _check_age_again(self, read: Read, bound_ms: int, now: float) -> HoldfastError | None:
        """The read may have waited long since the last check, for a write or for its receiver."""
        if read.after is None and now - read.age_checked_at <= AGE_CHECK_VALID_S:
            return None
        age_ms = self._group.staleness_ms()
        if age_ms is None or age_ms > bound_ms:
            before_ms = self._missed_bound_ms if now < self._missed_at + MISSED_BOUND_S else 0
            self._missed_bound_ms, self._missed_at = max(before_ms, bound_ms), now
            return self._stale(bound_ms, age_ms)
        read.age_ms, read.age_checked_at = age_ms, now
        return None

    def _take(self, read: Read, ops: list[Op], bytes_max: int, *, within: bool) -> Results:
        look, level = self._shard.state.read, read.level
        hide_at, now_ms = self.hide_at(level), self._shard.time_ms()
        results: Results = []
        found = 0
        for op in ops:
            if within and self._shard.state.read_bytes(op, hide_at) > bytes_max:
                break
            result = look(op, hide_at, now_ms)
            results.append(result)
            value = result[VALUE_AT]
            if value is not None:
                found += 1
                bytes_max -= len(value)
            elif type(op.feature) is bytes and result.page is not None:
                results[-1] = filtered = self._filtered(op.feature, result.page, now_ms)
                bytes_max -= _values_bytes(filtered)
            else:
                bytes_max -= _values_bytes(result)
            if bytes_max <= 0:
                break
        if within and bytes_max < 0:
            found -= results.pop()[VALUE_AT] is not None  # type: ignore[index]  # an OpResult so far
        taken = ops if len(results) == len(ops) else ops[: len(results)]
        self._count(taken, results, found, now_ms)
        if self._entry.range.end:
            self._continue_scans_in_next_shard(taken, results)
        if level is Level.SESSION and read.token is not None:
            self._refuse_superseded(taken, read.token, results)
        return results

    def _filtered(self, search: bytes, page: Page, now_ms: int) -> OpResult:
        units = self._entry.units
        try:
            page = self._shard.filter_page(search, page, now_ms, HASH_BYTES if units and units.hashed else 0)
        except HoldfastError as problem:
            return OpResult(Reason.INVALID, field=problem.field, message=problem.message)
        return OpResult(page=page)

    def _count(self, ops: list[Op], results: Results, hits: int, now_ms: int) -> None:
        """hits: those of single Gets."""
        traffic, misses = self._shard.traffic, 0
        if hits < len(ops):
            misses = sum(1 for op in ops if op.kind == GET) - hits
            for result in results:
                if isinstance(result, OpResult) and result.many is not None:
                    absent = result.many.revisions.count(0)
                    misses += absent
                    hits += len(result.many.revisions) - absent
            self.misses += misses
            traffic.misses += misses
        self.hits += hits
        traffic.hits += hits
        if hits or misses:
            traffic.sample.count(now_ms, hits, misses)
            self.sample(ops, results, now_ms, hits + misses)

    def decide_sampling(self) -> None:
        """Sets `is_sampled`. It depends on how full the shard is, so it holds until the next entry."""
        self.sampled_at = self._group.applied_index
        self.is_sampled = self._eviction.wants_reads() or is_sampled(self._shard.state)

    def sample(self, ops: list[Op], results: Results, now_ms: int, keys: int) -> None:
        """Tells eviction, and the sample of the namespace, which keys were read. keys: how many."""
        shard = self._shard
        shard.traffic.sample.note_reads(self._entry.group, shard.state, now_ms, ops, results, keys)
        self._eviction.note_reads(ops, results)

    def hide_at(self, level: Level) -> int:
        """Keys whose deadline is at or before this time are hidden."""
        shard = self._shard
        state = shard.state
        mirror = state.policy.mirror
        is_copy = mirror.role and mirror.is_copy  # it has no entries that expire keys
        if self.strict_ttl and (is_copy or level is not Level.LINEARIZABLE):
            return shard.latest_ms()
        return max(shard.stamp_ms(), state.stamp_ms) if is_copy else state.stamp_ms

    def _continue_scans_in_next_shard(self, ops: list[Op], results: Results) -> None:
        """A scan whose range extends beyond this shard gets the shard's end as the start of its next page."""
        end = self._entry.range.end
        for i, op in enumerate(ops):
            if op.kind in PAGED_KINDS and op.range is not None and (not op.range.end or op.range.end > end):
                result = results[i]
                if isinstance(result, OpResult) and result.page is not None and not result.page.next:
                    results[i] = result._replace(page=result.page._replace(next=end))
                elif isinstance(result, OpResult) and (page := result.changes) is not None:
                    span = page.span.intersect(self._entry.range)
                    results[i] = result._replace(changes=page._replace(span=span))

    def _refuse_superseded(self, ops: list[Op], token: Token, results: Results) -> None:
        """Refuses keys that the session has read or written in a later group: that group has newer values."""
        entry = self._entry
        if all(known.group <= entry.group for known in token.entries):
            return
        for i, op in enumerate(ops):
            if op.range is None:
                places = op.keys()
                spans = [KeyRange(place, place + b"\0") for place in places]
            else:
                spans = [op.range.intersect(entry.range)]
            if any(token.needed(*entry._replace(range=span).span(), entry.group) is None for span in spans):
                results[i] = error(Reason.WRONG_SHARD, f"a later group than {entry.group} has served the key")

    # ---- refusals ------------------------------------------------------------

    def _stale(self, bound_ms: int, age_ms: int | None) -> HoldfastError:
        if not self._group.has_quorum():
            refusal = self.circuit.refusal()
            if refusal.reason is Reason.NO_QUORUM:
                return refusal
        age = "not known" if age_ms is None else f"up to {age_ms} ms"
        message = f"the age of this replica's state is {age}; the bound is {bound_ms} ms"
        return error(Reason.LAGGING, message, applied_index=self._group.applied_index)

    def _recovering(self) -> HoldfastError:
        """Keys that were acknowledged may be missing here. A refusal is better than "no such key"."""
        refusal = self.circuit.refusal()
        if refusal.reason is Reason.NO_QUORUM:
            return refusal
        applied = self._group.applied_index
        message = f"this replica has restarted and is still catching up; it has applied index {applied}"
        return error(Reason.LAGGING, message, applied_index=applied)

    def _lagging(self, needed: int) -> HoldfastError:
        applied = self._group.applied_index
        message = f"this replica has applied index {applied}; the token requires {needed}"
        return error(Reason.LAGGING, message, applied_index=applied)


def _values_bytes(result: OpResult) -> int:
    """Of a page or of columns."""
    if result.page is not None:
        return result.page.examined_bytes or sum([len(item[1]) for item in result.page.items])
    if result.changes is not None:
        return sum([len(change.value or b"") for change in result.changes.changes])
    return sum(map(len, result.many.values)) if result.many is not None else 0


def _call(done: Callable[[Any], None], outcome: object) -> None:
    try:
        done(outcome)
    except Exception:
        # A defect in one caller must not cost the other reads of the round their answers.
        logger.exception("a read's callback failed")
