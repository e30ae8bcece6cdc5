"""Runs a unary Scan or a paged Delete across shards, so that callers need not know their bounds.

Invariants:
- The keys of a scan's page come from one shard. Its header covers the skipped shards too.
- All parts of a Delete have the call's request id. Where a page ends depends only on the map and on results
  that shards record. So a retry gets the same page, and a late one deletes nothing beyond it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from msgspec.structs import replace

from holdfast_node import limits
from holdfast_node.cache.sessions import is_below_mark
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.request import RequestSpec, Success
from holdfast_node.shard.origin import Origin

SCAN_STEPS_MAX: Final = 64
DELETE_STEPS_MAX: Final = 16
"""The most steps in one page of a delete, if the caller can continue from `next`.

Each step is a commit, and all of them must fit into one attempt.
"""
SCAN_TIME_SHARE: Final = 0.25
"""After this share of its time, a scan answers with an empty page."""

Finished = Callable[[Success | HoldfastError, list[Origin]], None]
"""A callback that receives the result for the caller, and the origins of the earlier parts."""


class _Walk:
    """Runs a call on a range as a series of operations, one shard at a time."""

    def __init__(
        self, context: NodeContext, gateway: Gateway, request: RequestSpec, call: Call, done: Finished
    ) -> None:
        self._context = context
        self._gateway = gateway
        self._request = request
        self._call = call
        self._done = done
        self._earlier: list[Origin] = []

    def _submit(self, operation: pb.Operation, callback: Callable[[Success | HoldfastError], None]) -> None:
        try:
            if not self._call.is_over:
                self._gateway.submit(replace(self._request, operation=operation), self._call, callback)
        except HoldfastError as exc:
            callback(exc.with_traceback(None))


class ScanWalk(_Walk):
    """Scans past empty pages until one has a key, the range ends, or a limit is reached."""

    _empty: Success | None = None

    def start(self) -> None:
        self._submit(self._request.operation, self._handle_result)

    def _handle_result(self, outcome: Success | HoldfastError) -> None:
        if isinstance(outcome, HoldfastError):  # after progress, the next call meets the error
            self._done(self._empty or outcome, self._earlier)
            return
        call, page = self._call, outcome.result.page
        is_late = self._context.now() - call.began > SCAN_TIME_SHARE * (call.deadline - call.began)
        is_search = self._request.operation.scan.device_search  # its empty pages have counts
        if page.items or not page.next or is_search or is_late or len(self._earlier) + 1 >= SCAN_STEPS_MAX:
            self._done(outcome, self._earlier)
            return
        self._empty = outcome
        self._earlier.append(outcome.origin)
        call.is_admitted = True
        setattr(self._request.operation.scan, "from", page.next)
        self.start()


class DeleteWalk(_Walk):
    """Deletes a key range one shard at a time, until the range ends or the page is full."""

    is_uncounted = False

    def start(self) -> None:
        """Validates the range and starts deleting in its first shard.

        Raises HoldfastError if the range as a whole is refused.
        """
        namespace, operation = self._request.namespace, self._request.operation
        keys = operation.delete.range
        self._is_hashed = self._context.routing.hashed_by(namespace) is not None
        # Without places, a caller of an ordered namespace retries its request, and so starts over each time.
        self._resumes = self._is_hashed or keys.HasField("places")
        within = KeyRange(keys.places.start, keys.places.end)
        if within.end and within.is_empty():
            raise messages.invalid("delete.range.places.end", "must be after start")
        if not self._is_hashed:
            keys.ClearField("places")
        whole = self._gateway.checked(self._request, self._call).range
        assert whole is not None, "only a range has pages"
        self._whole, self._left = whole, whole if self._is_hashed else whole.intersect(within)
        if self._left.is_empty() and not whole.is_empty():
            raise messages.invalid(
                "delete.range.places", "is outside the range: send `next` of its last page"
            )
        self._total = pb.Result()
        self._step()

    def _step(self, shard: KeyRange | None = None) -> None:
        """Submits the delete for the next shard.

        `shard` is that shard's range, if another node has named it.
        """
        entry = self._context.routing.map.at(self._request.namespace, self._left.start)
        shard = shard or (entry and entry.range)
        self._part = part = self._left.intersect(shard) if shard else self._left
        operation = pb.Operation()
        operation.CopyFrom(self._request.operation)
        # An undivided delete keeps its encoding, so that its retry matches it at any node.
        if part != self._whole and not part.is_empty():
            keys = operation.delete.range
            if self._is_hashed:
                keys.places.start, keys.places.end = part
            else:
                keys.prefix, (keys.start, keys.end) = b"", part
        self._submit(operation, self._handle_result)

    def _handle_result(self, outcome: Success | HoldfastError) -> None:
        if isinstance(outcome, HoldfastError):
            self._failed(outcome)
            return
        result, total = outcome.result, self._total
        total.deleted += result.deleted
        total.revision = result.revision or total.revision
        self._earlier.append(outcome.origin)
        if result.more:
            names_start = self._resumes or len(self._earlier) > 1  # an empty one could widen the range
            self._finish(result.next or (self._part.start if names_start else b""))
        elif self._part.end == self._left.end or self._part.is_empty():
            self._finish(None)
        elif total.deleted >= limits.DELETE_KEYS_MAX or (
            self._resumes and len(self._earlier) >= DELETE_STEPS_MAX
        ):
            self._finish(self._part.end)
        else:
            self._left = KeyRange(self._part.end, self._left.end)
            self._call.is_admitted = True
            self._step()

    def _finish(self, following: bytes | None) -> None:
        """Reports the combined result of this page of a range delete.

        `following` becomes the field `next`, and is None if no key is left.
        """
        self._total.more, self._total.next = following is not None, following or b""
        self._done(Success(self._earlier[-1], self._total), self._earlier[:-1])

    def _failed(self, exc: HoldfastError) -> None:
        first = next((each.range for each in exc.shards if self._part.start in each.range), None)
        if exc.reason is Reason.CROSS_SHARD and first and not first.covers(self._part):
            if exc.outcome is Outcome.REFUSED:  # the shard has just been split
                self._step(first)
                return
            exc = _reshaped()
        elif exc.reason is Reason.SEQUENCE_REUSED and not is_below_mark(exc.reason, exc.message):
            if self._earlier:  # by an earlier attempt, or by an earlier part whose shard has merged
                self.is_uncounted = True
                self._finish(self._part.start)
                return
            advice = "Or the shards have changed since an earlier attempt: send this page with a new id"
            exc = error(exc.reason, f"{exc.message}. {advice}", outcome=Outcome.UNKNOWN, field=exc.field)
        self._done(exc.under(Outcome.UNKNOWN) if self._total.deleted else exc, [])


def _reshaped() -> HoldfastError:
    message = "a shard was split while its answer was missing: send this page again"
    return error(Reason.LEADERSHIP_LOST, message, outcome=Outcome.UNKNOWN)
