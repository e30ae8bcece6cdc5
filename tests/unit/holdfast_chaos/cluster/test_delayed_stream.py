"""When a stream delivers its data, measured with a simulated clock."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from holdfast_chaos.cluster.delayed_stream import DelayedStream
from holdfast_chaos.cluster.links import Link

from tests import counted_time

pytestmark = pytest.mark.extended


class Target:
    """A transport that records what it gets, and when."""

    def __init__(self) -> None:
        self.pieces: list[tuple[bytes, float]] = []
        self.closed = False

    def is_closing(self) -> bool:
        return self.closed

    def write(self, data: bytes) -> None:
        self.pieces.append((data, asyncio.get_running_loop().time()))


def delivered(act: Callable[[Link, DelayedStream], Awaitable[None]]) -> tuple[list[bytes], list[float]]:
    """The data that a stream delivered, and the times in seconds from the start."""

    async def run() -> list[tuple[bytes, float]]:
        link, target = Link(2, 1), Target()
        stream: Any = DelayedStream(link, random.Random(1))
        stream.target = target
        await act(link, stream)
        await asyncio.sleep(10)
        return target.pieces

    pieces = counted_time.run(run())
    return [data for data, _ in pieces], [at for _, at in pieces]


def test_a_plain_link_has_no_delay() -> None:
    async def act(_: Link, stream: DelayedStream) -> None:
        stream.push(b"a")
        await asyncio.sleep(0.5)
        stream.push(b"b")

    assert delivered(act) == ([b"a", b"b"], [0.0, 0.5])


def test_a_delay_applies_to_each_piece() -> None:
    """It counts from when the piece was sent, so delays do not add up."""

    async def act(link: Link, stream: DelayedStream) -> None:
        link.change(delay_s=0.1)
        stream.push(b"a")
        await asyncio.sleep(0.03)
        stream.push(b"b")

    assert delivered(act) == ([b"a", b"b"], pytest.approx([0.1, 0.13]))


def test_jitter_keeps_the_order() -> None:
    """Each piece has the delay and a part of the jitter, and none overtakes another."""
    letters = [bytes([letter]) for letter in b"abcdefgh"]

    async def act(link: Link, stream: DelayedStream) -> None:
        link.change(delay_s=0.1, jitter_s=0.1)
        for letter in letters:
            stream.push(letter)
            await asyncio.sleep(0.005)

    pieces, times = delivered(act)
    late = [at - 0.005 * n for n, at in enumerate(times)]
    assert pieces == letters
    assert times == sorted(times)
    assert 0.1 <= min(late) < max(late) <= 0.2
    assert len(set(times)) < len(times)  # some waited for earlier ones


def test_a_bandwidth_limit_delays_by_size() -> None:
    async def act(link: Link, stream: DelayedStream) -> None:
        link.change(bytes_per_s=10_000)
        stream.push(bytes(2_000))

    assert delivered(act)[1] == pytest.approx([0.2])


def test_data_for_a_closed_target_is_dropped() -> None:
    """Restoring a link must not fail because a target has closed, since other links follow."""

    async def act(link: Link, stream: Any) -> None:
        link.change(is_cut=True)
        stream.push(b"a")
        stream.target.closed = True
        link.change(is_cut=False)
        stream.push(b"b")

    assert delivered(act) == ([], [])
