"""Sends a step of a mirror to all shards of a range. It follows concurrent splits and merges."""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Final

from holdfast.errors import HoldfastError, Reason
from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2

from holdfast_node import limits
from holdfast_node.cache.policy import Mirror
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.request import RequestSpec
from holdfast_node.rpc.cache.shard_calls import request_with_retries

SHARDS_AT_ONCE: Final = 32
CHANGE_OVERHEAD_BYTES: Final = 48
"""The maximum wire size of a change, not counting its key and value."""


class Steps:
    """Sends the mirror steps of one call to the shards of one namespace.

    Args:
        mirror: Returns the mirror state that the shards must have, or raises HoldfastError to end the call.
    """

    def __init__(
        self, context: NodeContext, gateway: Gateway, call: Call, namespace: str, mirror: Callable[[], Mirror]
    ) -> None:
        self._context, self._gateway, self._call = context, gateway, call
        self._namespace, self._mirror = namespace, mirror
        self._turns = asyncio.Semaphore(SHARDS_AT_ONCE)

    async def everywhere(
        self, step: pb.MirrorStep, span: KeyRange = EVERYWHERE, changes: Sequence[pb.Change] = ()
    ) -> list[pb.MirrorStepResult]:
        """Runs a step on all shards of the range concurrently, and returns their results.

        If one shard fails, the others finish before the error is raised.
        """
        places = self._places(changes)

        async def in_part(part: KeyRange) -> list[pb.MirrorStepResult]:
            async with self._turns:
                return [result async for result, _ in self._walk(step, part, changes, places)]

        shards = self._context.routing.map.overlapping(self._namespace, span)
        parts = [shard.range.intersect(span) for shard in shards] or [span]
        results: list[pb.MirrorStepResult] = []
        for outcome in await asyncio.gather(*map(in_part, parts), return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome
            results += outcome
        return results

    def in_order(
        self, step: pb.MirrorStep, span: KeyRange, changes: Sequence[pb.Change]
    ) -> AsyncIterator[tuple[pb.MirrorStepResult, bytes]]:
        """Runs a mirror step on consecutive parts of a key range, one at a time.

        Yields each part's result with the start of the next part, or with b'' after the last part.
        """
        return self._walk(step, span, changes, self._places(changes))

    def _places(self, changes: Sequence[pb.Change]) -> list[bytes]:
        units = self._context.routing.hashed_by(self._namespace)
        places = [change.key if units is None else units.placed(change.key) for change in changes]
        if places != sorted(places):
            raise messages.invalid("page.changes", "are not in the order of their places in this namespace")
        return places

    async def _walk(
        self, step: pb.MirrorStep, rest: KeyRange, changes: Sequence[pb.Change], places: list[bytes]
    ) -> AsyncIterator[tuple[pb.MirrorStepResult, bytes]]:
        end = rest.end
        while True:
            low = bisect_left(places, rest.start)
            high = bisect_left(places, end) if end else len(places)
            if (fitting := low + _fitting(changes[low:high])) < high:
                high, end = fitting, places[fitting]
            operation = pb.Operation(mirror_step=step)
            operation.mirror_step.places.start, operation.mirror_step.places.end = rest.start, end
            operation.mirror_step.changes.extend(changes[low:high])
            try:
                result = pb.MirrorStepResult.FromString((await self._ask(operation)).value)
            except HoldfastError as error:
                if error.reason is not Reason.CROSS_SHARD or not error.shards:
                    raise
                end = rest.intersect(error.shards[0].range).end
                continue
            following = result.next or (b"" if end == rest.end else end)
            yield result, following
            if not following:
                return
            rest, end = KeyRange(following, rest.end), rest.end

    async def _ask(self, operation: pb.Operation) -> pb.Result:
        async def add_mirror() -> None:
            operation.mirror_step.mirror.CopyFrom(self._mirror().message() or types_pb2.Mirror())

        await add_mirror()
        request = RequestSpec(self._namespace, operation)
        return (
            await request_with_retries(self._context, self._gateway, request, self._call, add_mirror)
        ).result


def _fitting(changes: Sequence[pb.Change]) -> int:
    """Returns how many of the changes fit into one operation. The first always fits."""
    size = 0
    for count, change in enumerate(changes):
        size += change.ByteSize() + CHANGE_OVERHEAD_BYTES
        if count == limits.SCAN_ITEMS_MAX or (count and size > limits.VALUE_BYTES_MAX):
            return count
    return len(changes)
