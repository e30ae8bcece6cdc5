"""Finds the devices for a rollout's next step in several shards, so that the step writes to them at once.

Invariant: `page` is the lowest place that has not been searched. Only that is saved, so after a restart the
search examines some devices again, and finds that they have the change.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from itertools import zip_longest
from typing import Final

from holdfast.keys import KeyRange
from holdfast.v1.rollouts_pb2 import RolloutsSurveyResponse

SHARDS_AT_ONCE: Final = 4
SHARD_DEVICES_MIN: Final = 50
"""The fewest devices to ask one shard for. A scan reads a hundred, however few it needs."""

Survey = Callable[[int, KeyRange], Awaitable[RolloutsSurveyResponse]]
"""Returns the first page of waiting devices in a range of places, with at most so many."""


class Search:
    """One pass over the devices of a rollout."""

    def __init__(self, ranges: list[KeyRange], page: bytes) -> None:
        """`ranges` cover all places in order, and `page` is where to continue."""
        self._left = [KeyRange(max(page, start), end) for start, end in ranges if not end or page < end]

    @property
    def page(self) -> bytes:
        return self._left[0].start if self._left else b""

    @property
    def is_over(self) -> bool:
        return not self._left

    async def next_devices(self, count: int, survey: Survey) -> list[str]:
        """Returns up to `count` devices, alternating between their shards."""
        ranges = self._left[: max(1, min(SHARDS_AT_ONCE, count // SHARD_DEVICES_MIN))]
        surveys = [survey((count + at) // len(ranges), places) for at, places in enumerate(ranges)]
        pages = []
        for outcome in await asyncio.gather(*surveys, return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome
            pages.append(outcome)
        rests = [KeyRange(page.next, places.end) for page, places in zip(pages, ranges, strict=True)]
        # An older node ignores the end of a range, so it may also return the devices of the next one.
        self._left[: len(ranges)] = [rest for rest in rests if rest.start and not rest.is_empty()]
        rows = zip_longest(*(page.devices for page in pages))
        return list(dict.fromkeys(each.device for row in rows for each in row if each is not None))
