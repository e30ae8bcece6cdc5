"""A shard's side of the slices: lets writes wait for room, asks for it, and follows orders.

Invariants:
- Nothing here decides whether a write takes effect: the state does, by the slice in its policy. Waiting only
  spares callers a refusal, and keys an eviction, while the namespace has room.
- Writes wait for an answer at most PATIENCE seconds, and then no more until an order arrives.
- An order takes away no room that is in use, unless it says that keys are to be evicted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from holdfast.errors import Reason
from holdfast.shardmap import Shard as MapEntry
from holdfast_raft.platform.clock import Clock

from holdfast_node.cache.op import Op
from holdfast_node.cache.policy import LIMIT_FIELDS, NO_SIZE, UNITS, Policy, Size
from holdfast_node.cache.results import OpResult, Successes
from holdfast_node.cache.state import State
from holdfast_node.node_messages import SliceOrder, SliceReport
from holdfast_node.raft_group import Driver, RaftGroup

# All times are in seconds.
PATIENCE = 2.0
FULL_FOR = 1.5
"""How long the answer that the namespace is full is believed: three reports, each of which renews it."""
IDLE_AFTER = 2.0
_NO_ANSWER = OpResult(
    int(Reason.BUSY),
    message="this shard has used up its slice of the namespace's limit, and waits for the placement group to"
    " give it more",
    retry_after_ms=200,
)


class SlicedShard(Protocol):
    """What a holder sees of its shard: shard.Shard."""

    entry: MapEntry
    clock: Clock
    group: RaftGroup
    driver: Driver
    state: State
    operations: int

    def request_turn(self) -> None: ...


@dataclass(slots=True)
class _Claim:
    """What a leader knows about one limit. SliceReport and SliceOrder explain most fields.

    Attributes:
        ordered: the slice of the last order, until the state has it and has evicted what it must.
        under_way: the growth of writes that are proposed and have no outcome yet.
        lacked: growth that had no room since the last order.
        waiting: the growth of the write that waits, with that under way.
    """

    ordered: int | None = None
    order: int = 0
    done_order: int = 0
    full_until: float = 0.0
    others: int = 0
    under_way: int = 0
    lacked: int = 0
    waiting: int = 0
    needed: int = 0


class SliceHolder:
    """See the module docstring.

    Attributes:
        units: those in which the shard shares a limit with other shards. Empty: writes need no `admit`.
        report_soon: makes the node send a report.
    """

    def __init__(self, shard: SlicedShard) -> None:
        self._shard = shard
        self._limit = NO_SIZE
        self.units: tuple[int, ...] = ()
        self.report_soon: Callable[[], None] = lambda: None
        self._claims = (_Claim(), _Claim())
        self._wait: object | None = None  # identifies the present wait for an answer
        self._has_given_up = False
        self._last_used = (0, 0.0)  # the shard's count of operations, and since when

    def want_limit(self, limit: Size) -> None:
        """The namespace's limits may have changed."""
        if limit != self._limit:
            self._limit = limit
            keys = self._shard.entry.range
            self.units = tuple(unit for unit in UNITS if limit[unit] and (keys.start or keys.end))
            self.forget()

    def forget(self) -> None:
        """Drops orders and wishes: they were for another leadership, or for other limits."""
        self._claims = (_Claim(), _Claim())
        self._wait, self._has_given_up = None, False

    def sliced(self, policy: Policy) -> Policy:
        """The namespace's policy with this shard's slice: what its state should have.

        Also confirms the orders that the state has followed.
        """
        if not self.units:
            return policy.with_slice(policy.limit, policy.budget_bytes) if any(policy.limit) else policy
        state = self._shard.state
        sizes = list(state.granted())
        for unit in self.units:
            claim = self._claims[unit]
            if claim.ordered == sizes[unit] and state.policy.limit[unit] and not state.over_budget():
                claim.ordered, claim.done_order = None, claim.order
                self.report_soon()
            elif claim.ordered is not None:
                sizes[unit] = claim.ordered
        return policy.with_slice(sizes, policy.budget_bytes)

    # ---- writes ----------------------------------------------------------------------------------------

    def admit(self, ops: Sequence[Op]) -> Callable[[], None] | None:
        """None: these writes must wait; a turn follows. Otherwise what to call when they have an outcome."""
        total, largest = self._shard.state.growth(ops)
        # No slice helps a write that is larger than the limit.
        units = [unit for unit in self.units if total[unit] and largest[unit] <= self._limit[unit]]
        if any([self._must_wait(unit, total[unit], largest[unit]) for unit in units]):  # noqa: C419 - all ask
            return None
        self._wait = None
        for unit in self.units:
            self._claims[unit].waiting = self._claims[unit].needed = 0
        for unit in units:
            claim = self._claims[unit]
            if claim.full_until or total[unit] > self._room(unit, self._granted(unit)):
                claim.lacked += total[unit]
            claim.under_way += total[unit]
        return partial(_release, [(self._claims[unit], total[unit]) for unit in units])

    def _granted(self, unit: int) -> int:
        """The smaller of the present slice and the ordered one, either of which a new entry may meet."""
        granted, ordered = self._shard.state.granted()[unit], self._claims[unit].ordered
        return granted if ordered is None else min(granted, ordered)

    def _room(self, unit: int, granted: int) -> int:
        return granted - self._shard.state.used()[unit] - self._claims[unit].under_way

    def _must_wait(self, unit: int, growth: int, largest: int) -> bool:
        shard, claim, granted = self._shard, self._claims[unit], self._granted(unit)
        if claim.full_until <= shard.clock.monotonic():
            claim.full_until = 0.0
        if growth <= self._room(unit, granted) or self._has_given_up:
            return False
        if claim.ordered is not None:
            return True  # for the entry with the new slice
        if claim.full_until and (largest <= granted or not shard.state.policy.eviction.evicts):
            return False
        if not claim.needed:
            self.report_soon()
        claim.waiting, claim.needed = growth + claim.under_way, largest
        if self._wait is None:
            self._wait = object()
            shard.driver.call_later(PATIENCE, partial(self._give_up, self._wait))
        return True

    def _give_up(self, wait: object) -> None:
        if wait is self._wait:
            self._has_given_up = True
            self._shard.request_turn()

    def explained(self, results: list[OpResult]) -> list[OpResult]:
        """The results with the true cause of each refusal: the state knows nothing of the other shards."""
        if isinstance(results, Successes):
            return results
        # A sealed shard has errors in the place of results.
        return [self._explained(each) if isinstance(each, OpResult) else each for each in results]

    def _explained(self, result: OpResult) -> OpResult:
        if result.many is not None and result.many.errors:
            errors = tuple(map(self._explained, result.many.errors))
            return result._replace(many=result.many._replace(errors=errors))
        if result.field not in LIMIT_FIELDS:
            return result
        state, unit = self._shard.state, LIMIT_FIELDS.index(result.field)
        claim = self._claims[unit]
        if state.policy.eviction.evicts or not claim.full_until:
            return _NO_ANSWER
        return result._replace(message=state.policy.refusal_text(unit, claim.others + state.used()[unit]))

    # ---- the placement leader --------------------------------------------------------------------------

    def reports(self) -> Iterator[SliceReport]:
        """One for each limit that the shard shares."""
        shard, now = self._shard, self._shard.clock.monotonic()
        if shard.operations != self._last_used[0]:
            self._last_used = shard.operations, now
        group, used, granted = shard.group, shard.state.used(), shard.state.granted()
        for unit in self.units:
            claim = self._claims[unit]
            yield SliceReport(
                shard.entry.group, unit, group.applied_index, used[unit], granted[unit],
                now - self._last_used[1] > IDLE_AFTER, group.is_leader and shard.state.sealed is None,
                min(claim.lacked + claim.waiting, self._limit[unit]), claim.needed, claim.done_order,
            )  # fmt: skip

    def take(self, order: SliceOrder) -> None:
        """Follows an order, if this replica leads."""
        shard, unit = self._shard, order.unit
        if unit not in self.units or not shard.group.is_leader:
            return
        claim, state = self._claims[unit], shard.state
        in_use = 0 if order.evicts else min(state.granted()[unit], state.used()[unit] + claim.under_way)
        claim.ordered = min(max(order.granted, in_use), self._limit[unit])
        claim.order, claim.others = order.id, order.others
        claim.full_until = shard.clock.monotonic() + FULL_FOR if order.is_full else 0.0
        claim.lacked = claim.waiting = claim.needed = 0
        self._wait, self._has_given_up = None, False
        shard.request_turn()


def _release(growths: list[tuple[_Claim, int]]) -> None:
    for claim, growth in growths:
        claim.under_way -= growth
