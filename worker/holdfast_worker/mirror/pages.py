"""Takes pages of changes at the source, and applies them to the mirror.

Invariants:
- A page is confirmed only after the mirror has applied it.
- The mirror ignores a page that is older than one it has applied. So any number of processes may do this at
  the same time, and a planned promotion needs no worker.
"""

from __future__ import annotations

import asyncio
import math
import random
import time
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Any, Final, NamedTuple

from holdfast._shared import retry
from holdfast._shared.system import elapsed_ms
from holdfast.changes import ChangePage, Consumer, Round
from holdfast.errors import HoldfastError, OutOfSpaceError, Reason
from holdfast.keys import KeyRange
from holdfast.v1 import placement_pb2

from holdfast_worker.mirror.side import Side

RANGES_MAX: Final = 64
PAGES_A_SECOND: Final = 128
ROUND_S: Final = (0.1, 0.2)
BEAT_S: Final = (0.15, 1.0)
PAUSE_MS_MAX: Final = 1000.0
BEATS_KEPT: Final = 4096
SWEEP_REST: Final = 9
"""The pause after `Pages._sweep`, as a multiple of the time that it took.

A full mirror therefore spends at most a tenth of its time on sweeps.
"""
SWEEP_REST_S_MAX: Final = 30.0
"""The longest pause after a sweep, which may have been slow only because of an outage."""


class Pace(NamedTuple):
    """How often a namespace is polled.

    Each page costs a log entry on both sides, so more shards mean a slower pace.

    Attributes:
        round_s: The minimum duration of one round over a range.
        beat_s: How often the mirror is told that a range has not changed.
    """

    round_s: float
    beat_s: float

    @classmethod
    def of(cls, source: placement_pb2.Namespace) -> Pace:
        """Returns the polling intervals that suit the source namespace's number of shards.

        The shard count is rounded up to a power of two, so that the pace seldom changes.
        """
        shards = 1 << (max(source.shards, 1) - 1).bit_length()
        spread_s = shards / PAGES_A_SECOND
        return cls(_within(spread_s, *ROUND_S), _within(spread_s, *BEAT_S))


def _within(value: float, least: float, most: float) -> float:
    return max(least, min(value, most))


class Pages:
    """Transfers pages of changes from a source to its mirror.

    Attributes:
        complete_ms: The source's time of the latest page that the mirror has applied.
        problems: The reason why each blocked page is waiting, by its first place.
    """

    def __init__(
        self,
        source: Side,
        mirror: Side,
        consumer: Consumer,
        delivered: Callable[[int], None] = lambda _: None,
    ) -> None:
        self._source, self._mirror, self._consumer, self._delivered = source, mirror, consumer, delivered
        self.complete_ms = 0
        self.problems: dict[bytes, str] = {}
        self._clock_offset_ms = self._sweep_at = 0.0
        self._beats: dict[KeyRange, float] = {}
        self._rounds: dict[bytes, float] = {}

    async def drain(self) -> None:
        """Applies every change that the source acknowledged before this call, or raises HoldfastError."""
        await self._run(self._apply, once=True)

    async def follow(self, pace: Pace) -> None:
        """Applies changes until it is cancelled.

        Outages are retried, and other failures raise HoldfastError.
        """

        async def handle(page: ChangePage) -> None:
            if page.changes or page.is_copy or self._is_beat_due(page, pace.beat_s):
                await self._apply_with_retries(page)

        async def rest(ended: Round) -> None:
            start = ended.places.start
            await asyncio.sleep(self._rounds.get(start, 0.0) + pace.round_s - time.monotonic())
            self._rounds[start] = time.monotonic()

        await self._run(handle, on_round=rest)

    async def _run(self, handle: Callable[[ChangePage], Any], **options: Any) -> None:
        self._set_clock((await self._mirror.status()).clock_ms)
        # A long-polling Take would add its wait to the age of reads. No lease is needed, because the mirror
        # itself ignores older pages.
        await self._source.client.changes.follow(
            self._consumer, handle, empty=True, parallel=RANGES_MAX, wait_s=0.01, lease_s=None, **options
        )

    def _is_beat_due(self, page: ChangePage, beat_s: float) -> bool:
        places = KeyRange(page.start, page.places.end)
        if page.asked_at < self._beats.get(places, -beat_s) + beat_s:
            return False
        if len(self._beats) >= BEATS_KEPT:
            self._beats.clear()
        self._beats[places] = page.asked_at
        return True

    async def _apply_with_retries(self, page: ChangePage) -> None:
        """Applies a page, and retries while its shard is down or full. Other ranges continue meanwhile."""
        try:
            for attempt in count(1):
                try:
                    return await self._apply(page)
                except HoldfastError as error:
                    if not (retry.is_transient(error.reason) or error.reason is Reason.OUT_OF_SPACE):
                        raise
                    self.problems[page.start] = f"this cluster does not accept changes: {error}"
                    if error.reason is Reason.OUT_OF_SPACE and time.monotonic() >= self._sweep_at:
                        await self._sweep()
                await asyncio.sleep(retry.backoff_ms(attempt, random.random(), PAUSE_MS_MAX) / 1000)
        finally:
            self.problems.pop(page.start, None)

    async def _sweep(self) -> None:
        """Applies every queued page for which the mirror has space.

        Deletions that would free space may be queued behind a page that does not fit.
        """
        changes, start, began = self._source.client.changes, b"", time.monotonic()
        self._sweep_at = math.inf
        try:
            while True:
                page = await changes.take(self._consumer, start=start)
                with suppress(OutOfSpaceError):
                    await self._apply(page)
                    await changes.confirm(page)
                if not (start := page.next):
                    return
        except HoldfastError:
            return  # the blocked page will run into the same error
        finally:
            now = time.monotonic()
            self._sweep_at = now + min(SWEEP_REST * (now - began), SWEEP_REST_S_MAX)

    async def _apply(self, page: ChangePage) -> None:
        requested_ms = int(1000 * page.asked_at + self._clock_offset_ms)
        self._set_clock(await self._mirror.apply(page, requested_ms))
        self.complete_ms = max(self.complete_ms, page.complete_ms)
        self._delivered(len(page.changes))

    def _set_clock(self, clock_ms: int) -> None:
        """Records the offset of the mirror's clock from ours.

        The mirror read its clock before now, so times derived from the offset are never too late.
        """
        self._clock_offset_ms = clock_ms - elapsed_ms()
