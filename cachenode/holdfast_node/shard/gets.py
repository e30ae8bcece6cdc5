"""The short path of gets at one shard: wait for the proof, check the replica, look up the values.

It makes one attempt, and has no errors of its own. Whatever it cannot serve goes to the general path
(reads.py), which waits or refuses. rpc/cache/call_gets.py and frame_gets.py sort the gets by shard, and
encode the answers. tests/virtual/test_gets.py checks that both paths give the same.

Invariant: everything that can change while gets wait is checked in the call that takes their values: the
applied index, the seal, the age, the mirror's role and each key's deadline.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Final

from holdfast.errors import HoldfastError
from holdfast.token import Token
from holdfast.types import Level
from holdfast_raft.errors import RaftError

from holdfast_node.cache.keyspace.bucket import HEADER, HEADER_BYTES
from holdfast_node.cache.op import GET_MANY, Columns, Op
from holdfast_node.cache.results import ManyResults, OpResult
from holdfast_node.shard.reads import EXPIRY_GRACE_MS, patience_until
from holdfast_node.shard.shard import Shard

Found = tuple[int, bytes, int]
"""A key's revision, value and time to live in ms. Revision 0: it does not exist."""

ROW_BYTES: Final = 24
"""What a result takes besides its value."""
_ABSENT: Final[Found] = (0, b"", 0)
_UNPROVEN: Final = 1 << 64  # no replica ever applies this index
_LINEARIZABLE, _SESSION, _BOUNDED = Level.LINEARIZABLE, Level.SESSION, Level.BOUNDED  # enums are slow
_unpack = HEADER.unpack_from


@dataclass(frozen=True, slots=True)
class How:
    """How fresh the values must be. A SESSION read has a token."""

    level: Level
    bound_ms: int = 0
    or_linearizable: bool = False
    token: Token | None = None


class Miss(Enum):
    """Why `Gets.take` has taken nothing."""

    TOO_LARGE = auto()
    UNPROVEN = auto()
    """The replica is not known to be fresh enough."""
    OTHER = auto()


class Gets:
    """Some gets of one shard, from one frame or from the calls of one turn.

    Attributes:
        asker: that frame or those calls.
        places, rows: for each get, where its key is and how its asker knows it.
        deadline: monotonic seconds. They wait no longer for their proof.
        level, by_lease: how they are served.
        found, size_bytes, applied_index, age_ms, stamp_ms: set by `take`. age_ms None: not known.
    """

    __slots__ = (
        "_needed", "_ready", "age_ms", "applied_index", "asker", "by_lease", "deadline", "found", "how",
        "level", "places", "rows", "shard", "size_bytes", "stamp_ms",
    )  # fmt: skip
    found: list[Found]
    size_bytes: int
    applied_index: int
    age_ms: int | None
    stamp_ms: int

    def __init__(self, shard: Shard, how: How, asker: Any, places: list[bytes], rows: list[Any]) -> None:
        self.shard = shard
        self.how = how
        self.asker = asker
        self.places = places
        self.rows = rows
        self.level = how.level
        self.by_lease = False
        self._needed = 0  # the index that must be applied

    # ---- 1. the proof ----

    def start(self, now: float, deadline: float, ready: Callable[[Gets], None]) -> None:
        """Calls `ready` when `take` may be called, which may be now. `ready` must not raise."""
        group = self.shard.group
        self._ready = ready
        if self.level is not _LINEARIZABLE and not self._needs_leader():
            ready(self)
        elif not group.is_leader:
            self.deadline = patience_until(now, deadline)
            if group.keeps_up():
                group.join_round(self)
            else:
                self.done(_UNPROVEN)
        elif group.has_lease():
            self.by_lease = True
            ready(self)
        else:
            self.deadline = deadline
            group.join_round(self)

    def _needs_leader(self) -> bool:
        """For the weaker levels. A bound that the replica cannot prove becomes LINEARIZABLE if it may."""
        shard, how = self.shard, self.how
        shard.expect_readers()
        if how.token is not None:
            needed = how.token.needed(*shard.span, shard.entry.group)
            self._needed = _UNPROVEN if needed is None else needed
        elif self.level is _BOUNDED and (how.or_linearizable or shard.group.is_leader):
            age_ms = shard.group.staleness_ms()
            if age_ms is None or age_ms > how.bound_ms:
                self.level = _LINEARIZABLE
        return self.level is _LINEARIZABLE

    def done(self, outcome: int | RaftError, /) -> None:
        """The read round has ended."""
        self._needed = outcome if type(outcome) is int else _UNPROVEN
        self._ready(self)

    def split(self, count: int) -> Gets:
        """Removes the first gets, and returns them in the same state."""
        first = Gets(self.shard, self.how, self.asker, self.places[:count], self.rows[:count])
        first.level, first.by_lease, first._needed = self.level, self.by_lease, self._needed
        del self.places[:count], self.rows[:count]
        return first

    # ---- 2. the values ----

    def take(self, bytes_max: int) -> Miss | None:
        """Reads all values from the state, or none. Pass gets that have been served to `count_served`."""
        shard = self.shard
        group = shard.group
        self.applied_index = group.applied_index
        if self.applied_index < self._needed:
            return Miss.UNPROVEN
        if group.stopped or shard.moved is not None:
            return Miss.OTHER
        self.age_ms = 0
        if self.level is not _LINEARIZABLE and not self._is_fresh_enough():
            return Miss.OTHER
        level = self.level
        self.stamp_ms = shard.stamp_ms()
        if miss := self._look_up(level, bytes_max):
            return miss
        if shard.state.policy.mirror.role and not self._as_mirror():
            return Miss.OTHER
        return None

    def _is_fresh_enough(self) -> bool:
        group = self.shard.group
        if self.level is _BOUNDED:
            self.age_ms = group.staleness_ms()
            return self.age_ms is not None and self.age_ms <= self.how.bound_ms
        self.age_ms = group.staleness_ms() if self.level is _SESSION else group.age_ms()
        return not group.is_recovering()

    def _as_mirror(self) -> bool:
        served = self.shard.reads.as_mirror(self.level, self.how.bound_ms)
        if isinstance(served, HoldfastError):
            return False
        self.level, self.age_ms = served or (self.level, self.age_ms)
        return True

    def _look_up(self, level: Level, bytes_max: int) -> Miss | None:
        found = self.found = []
        size_bytes = ROW_BYTES * len(self.places)
        now_ms = hidden_ms = due_ms = 0
        for record in self.shard.state.records(self.places):
            if record is None:
                found.append(_ABSENT)
                continue
            size_bytes += len(record) - HEADER_BYTES
            if size_bytes > bytes_max:
                return Miss.TOO_LARGE
            _, revision, deadline_ms = _unpack(record)
            if not deadline_ms:
                found.append((revision, record[HEADER_BYTES:], 0))
                continue
            if not now_ms:
                now_ms, hidden_ms, due_ms = self._expiry_times(level)
            if deadline_ms <= hidden_ms:
                found.append(_ABSENT)
            elif deadline_ms <= due_ms:  # only an entry can tell whether it has expired or was renewed
                return Miss.OTHER
            else:
                found.append((revision, record[HEADER_BYTES:], max(deadline_ms - now_ms, 1)))
        self.size_bytes = size_bytes
        return None

    def _expiry_times(self, level: Level) -> tuple[int, int, int]:
        """The group's time, and the deadlines up to which a key is hidden, and up to which it is in doubt."""
        reads = self.shard.reads
        due_ms = 0
        if level is _LINEARIZABLE:
            due_ms = self.stamp_ms - (0 if reads.strict_ttl else EXPIRY_GRACE_MS)
        return self.shard.time_ms(), reads.hide_at(level), due_ms


# ---- 3. statistics ----


def count_served(served: Sequence[Gets], began: float, now: float) -> tuple[int, int]:
    """Counts gets of one frame or batch, which arrived at `began`. Returns their keys and bytes of values."""
    keys = misses = size_bytes = by_lease = 0
    for gets in served:
        shard, places = gets.shard, gets.places
        reads, count, absent = shard.reads, len(places), gets.found.count(_ABSENT)
        keys += count
        size_bytes += gets.size_bytes
        shard.operations += count
        shard.sampled.append(places[0])
        shard.hot_reads.count_keys(places, now)
        reads.hits += count - absent
        if absent:
            misses += absent
            reads.misses += absent
        if gets.by_lease:
            by_lease += count
        elif gets.level is _LINEARIZABLE:
            reads.circuit.close()
        if reads.sampled_at != gets.applied_index:
            reads.decide_sampling()
        if reads.is_sampled:
            _sample(gets)
    last = served[-1]
    traffic = last.shard.traffic  # of the namespace
    traffic.hits += keys - misses
    traffic.misses += misses
    traffic.reads.add(now - began, keys)
    traffic.read_bytes += size_bytes
    traffic.lease_reads += by_lease
    traffic.sample.count(last.stamp_ms, keys - misses, misses)
    return keys, size_bytes - ROW_BYTES * keys


def _sample(gets: Gets) -> None:
    op = Op(0, GET_MANY, b"", many=Columns(gets.places))
    result = OpResult(many=ManyResults(*zip(*gets.found, strict=True)))
    gets.shard.reads.sample([op], [result], gets.stamp_ms, len(gets.places))
