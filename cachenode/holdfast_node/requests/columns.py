"""Rules for gets that travel together, as the rows of one GetMany."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, TypeVar

from holdfast._shared import retry
from holdfast.errors import HoldfastError

from holdfast_node.quotas.tenants.queue import CALL_COST, PIECE_COST
from holdfast_node.quotas.tenants.tenants import Tenant
from holdfast_node.requests.call import Call

ROWS_MIN: Final = 3
"""Fewer are cheaper as operations of their own."""
ROWS_MAX: Final = 128
LATE_S: Final = 0.01
LATE_SHARE: Final = 0.1
"""A row is not tried again if its time left is below both LATE_S and this share of the time it has used."""
_Row = TypeVar("_Row")


def packed(by_shard: Iterable[list[_Row]], tenant: Tenant) -> Iterator[list[list[_Row]]]:
    """The parts of each operation. A single row is a part too: alone it would need another frame."""
    rows_max, room = _rows_max(tenant), ROWS_MAX
    parts: list[list[_Row]] = []
    for rows in by_shard:
        for at in range(0, len(rows), rows_max):
            part = rows[at : at + rows_max]
            if len(part) > room:
                yield parts
                parts, room = [], ROWS_MAX
            parts.append(part)
            room -= len(part)
    if parts:
        yield parts


def _rows_max(tenant: Tenant) -> int:
    """Full columns are more than a piece. Under a low limit they would use up many seconds at once."""
    rows_max = PIECE_COST // CALL_COST if tenant.is_shared else ROWS_MAX
    return max(1, int(min(rows_max, tenant.rates.piece_max()[0]))) if tenant.rates.buckets else rows_max


def call_for(calls: Sequence[Call]) -> Call:
    """The call of a part. It has the earliest deadline of its rows; the others then continue alone."""
    first = min(calls, key=lambda call: call.deadline)
    together = Call(first.caller, first.began)
    together.deadline, together.waits_since = first.deadline, first.waits_since
    together.spans = tuple([span for call in calls for span in call.spans])
    return together


def may_go_on(call: Call, problem: HoldfastError, now: float) -> bool:
    """Whether a row whose part has failed takes the general path. Otherwise it ends with this error.

    An attempt that gets no answer would hide the cause. A row that a rate limit has refused has already
    waited in the tenant's queue.
    """
    if not retry.may_pass(problem.reason):
        return True
    has_time = call.deadline - now >= min(LATE_S, LATE_SHARE * (now - call.began))
    call.was_tried = True
    return has_time and not retry.is_of_limit(problem)
