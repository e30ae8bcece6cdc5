"""Counts the members of a rollout that stands anew, since it may have ended before most of them synced.

Programs and the console poll this, so it gives up on a large group, and on a search that takes long.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from typing import Final

from holdfast._shared.documents.walk import SCAN_KEYS
from holdfast._shared.rollouts import verdicts_of
from holdfast.errors import HoldfastError
from holdfast.keys import KeyRange
from holdfast.v1 import rollouts_pb2 as pb

from holdfast_node.rollouts.selecting import Selector

DEVICES_MAX: Final = 5000
SCANS_MAX: Final = 100
"""The most scans besides the first of each shard. Without an index, they also read other devices."""
TIMEOUT_S: Final = 2.0


async def recount(rollout: pb.Rollout, search: Callable[[], Awaitable[Selector]]) -> None:
    """Gives a rollout that stands its present counts. It keeps those at its end if that fails."""
    if rollout.state != "standing" or rollout.total > DEVICES_MAX:
        return
    counts = None
    with suppress(TimeoutError, HoldfastError):
        async with asyncio.timeout(TIMEOUT_S):
            counts = await _counts(await search())
    if counts is not None:
        rollout.total = counts.total()
        rollout.counts.clear()
        rollout.counts.update(counts)
        rollout.verdicts.update(verdicts_of(rollout.counts, rollout.state))
        rollout.recounted = True


async def _counts(selector: Selector) -> Counter[str] | None:
    counts = selector.survey.tally.counts
    scans_left = SCANS_MAX + len(selector.ranges())
    async with aclosing(selector.read(KeyRange(b"", b""), lambda: SCAN_KEYS)) as steps:
        async for documents, following in steps:
            for document in documents:
                await selector.count(document)
            scans_left -= 1
            if counts.total() > DEVICES_MAX or (following and not scans_left):
                return None
    return counts
