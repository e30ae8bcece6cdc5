"""Reads the devices of a rollout from several shards at once, to count them or to find those for a step.

Invariant: `page` is the lowest place that has not been searched. Only that is saved, so after a restart a
search for a step's devices examines some again, and finds that they have the change.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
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
        self._ahead: tuple[int, list[RolloutsSurveyResponse]] | None = None

    @property
    def page(self) -> bytes:
        return self._left[0].start if self._left else b""

    @property
    def is_over(self) -> bool:
        return not self._left

    async def next_pages(self, count: int, survey: Survey) -> list[RolloutsSurveyResponse]:
        """Returns a page from each of a few shards. Together they list up to `count` devices."""
        ahead = self._ahead
        self._ahead = None
        if ahead and ahead[0] == count:
            pages = ahead[1]
        else:
            pages = await self._read(count, survey)
        assert len(pages) <= len(self._left), "each page is the first of one range that is left"
        rests = [KeyRange(page.next, places.end) for page, places in zip(pages, self._left, strict=False)]
        self._left[: len(pages)] = [rest for rest in rests if rest.start and not rest.is_empty()]
        return pages

    @asynccontextmanager
    async def looking_ahead(self, count: int, survey: Survey) -> AsyncIterator[None]:
        """Reads the next pages while the block runs. `next_pages` uses them if it is asked for the same."""
        assert self._ahead is None, "`next_pages` has used or dropped the pages read ahead"
        reading = asyncio.create_task(self._read(count, survey))
        try:
            yield
            self._ahead = count, await reading
        finally:
            if not reading.cancel() and not reading.cancelled():
                reading.exception()  # it was raised here, or the block's own error matters more

    async def _read(self, count: int, survey: Survey) -> list[RolloutsSurveyResponse]:
        assert count > 0, "a page has room for a device"
        ranges = self._left[: max(1, min(SHARDS_AT_ONCE, count // SHARD_DEVICES_MIN))]
        surveys = [survey((count + at) // len(ranges), places) for at, places in enumerate(ranges)]
        pages = []
        for outcome in await asyncio.gather(*surveys, return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome
            pages.append(outcome)
        return pages


class Totals:
    """The sums over the pages of one count.

    Attributes:
        began_ms, ended_ms: The cluster's time at the first page and at the last.
        slots: The devices that hold a slot in a stage, which a page calls `places`.
        stands: As in RolloutsSurveyResponse.
        busy_s: How long the pages took to read.
    """

    def __init__(self) -> None:
        self.counts = Counter[str]()
        self.unmarked = Counter[str]()
        self.kept_bad = 0
        self.slots = 0
        self.began_ms = self.ended_ms = 0
        self.busy_s = 0.0
        self.stands = False

    def add(self, pages: Sequence[RolloutsSurveyResponse], busy_s: float) -> None:
        self.busy_s += busy_s
        for page in pages:
            self.counts.update(dict(page.counts))
            self.unmarked.update(dict(page.unmarked))
            self.kept_bad += page.kept_bad
            self.slots += page.places
            self.stands |= page.stands
            self.began_ms = self.began_ms or page.now_ms
            self.ended_ms = max(self.ended_ms, page.now_ms)

    def replace(self, devices: Sequence[RolloutDevice], outcomes: Mapping[str, int]) -> None:
        """Counts listed devices by the outcomes that a step has given them."""
        self.counts.subtract(each.outcome for each in devices)
        self.counts.update(outcomes)


def devices_in(pages: Sequence[RolloutsSurveyResponse]) -> list[RolloutDevice]:
    """Returns the listed devices, alternating between the pages, so that a step writes to all shards."""
    rows = zip_longest(*(page.devices for page in pages))
    return [each for row in rows for each in row if each is not None]
