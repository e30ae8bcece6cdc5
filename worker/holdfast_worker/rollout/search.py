"""Reads the devices of a rollout from several shards at once, to count them or to find those for a step.

Invariant: `page` is the lowest place that has not been searched. Only that is saved, so after a restart a
search for a step's devices examines some again, and finds that they have the change.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from itertools import zip_longest
from typing import Final

from holdfast._shared.documents.walk import SHARDS_AT_ONCE
from holdfast.keys import KeyRange
from holdfast.v1.rollouts_pb2 import RolloutDevice, RolloutsSurveyResponse

SHARD_DEVICES_MIN: Final = 50
"""The fewest devices to ask one shard for. A scan reads a hundred or more, however few it needs."""

Survey = Callable[[int, KeyRange], Awaitable[RolloutsSurveyResponse]]
"""Returns the first page of a range of places, which lists at most so many devices."""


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

    async def next_pages(self, count: int, survey: Survey) -> list[RolloutsSurveyResponse]:
        """Returns a page from each of a few shards. Together they list up to `count` devices."""
        ranges = self._left[: max(1, min(SHARDS_AT_ONCE, count // SHARD_DEVICES_MIN))]
        surveys = [survey((count + at) // len(ranges), places) for at, places in enumerate(ranges)]
        pages = []
        for outcome in await asyncio.gather(*surveys, return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome
            pages.append(outcome)
        rests = [KeyRange(page.next, places.end) for page, places in zip(pages, ranges, strict=True)]
        self._left[: len(ranges)] = [rest for rest in rests if rest.start and not rest.is_empty()]
        return pages


def devices_in(pages: Sequence[RolloutsSurveyResponse]) -> list[RolloutDevice]:
    """Returns the listed devices, alternating between the pages, so that a step writes to all shards."""
    rows = zip_longest(*(page.devices for page in pages))
    return [each for row in rows for each in row if each is not None]
