"""Sends more puts than a node can handle: `python -m bench.flood OPTIONS`, with the options as JSON.

The SDK refuses requests that would wait too long, and a refusal costs as much as a put. On cores shared with
the nodes, it would be the bottleneck. So this program acts like many clients together: it sends full frames,
encoded with the SDK's functions, on several streams, at their due time, whether or not earlier ones were
answered. Frames that HTTP/2 does not accept any more are counted as unsent.

It uses the protocol of generator.py on stdin and stdout.
"""

from __future__ import annotations

import asyncio
import json
import os
import random
import sys
import time
from array import array
from collections import Counter
from dataclasses import asdict, dataclass
from typing import Any

import uvloop
from holdfast._session.streams.frames import PACKED_VALUE_BYTES_MAX
from holdfast._session.streams.stream import FRAME_OPERATIONS_MAX
from holdfast._shared.protocol import wire
from holdfast.errors import Reason
from holdfast.keys import DEFAULT_NAMESPACE

from bench import percentiles
from bench.frame_stream import FrameStream
from bench.generator import say, settle, wait_for_start
from bench.load import KEYS, STRIDE, VALUE_BYTES

AS_COLUMNS = "FLOOD_SINGLE_PUTS" not in os.environ
"""Whether puts are sent as columns, as the SDK sends them. Single puts cost more to refuse."""
STREAMS = 16
CLOSED_FRAMES = 4
"""The number of frames in flight in a closed loop, which is enough that the node never waits."""
UNSENT_FRAMES_MAX = 2
"""The most frames that may wait for HTTP/2 in one stream. The SDK would refuse more too."""
DRAIN_S = 2.0


@dataclass(frozen=True, slots=True)
class Asked:
    """The options of a flood.

    Attributes:
        address: The address of the leader's node.
        rate: The puts per second of an open loop, or 0 for a closed loop.
    """

    address: str
    rate: float
    seconds: float
    timeout_ms: int
    namespace: str = DEFAULT_NAMESPACE
    value_bytes: int = VALUE_BYTES
    keys: int = KEYS

    def text(self) -> str:
        return json.dumps(asdict(self))


class Answered:
    """The outcomes and latencies of the puts. All results in a message have their frame's latency."""

    def __init__(self) -> None:
        self.good = 0
        self.reasons: Counter[str] = Counter()
        self.took: array[float] = array("d")
        self.refused_after: array[float] = array("d")


class Stream:
    """The stream of one client: its frames and their answers."""

    def __init__(self, options: Asked, answered: Answered) -> None:
        self.frames = FrameStream(options.address, self._take)
        self._asked = options
        self._answered = answered
        self._due: list[float] = []  # when each frame was due
        self._left: list[int] = []  # for each frame: operations without an answer
        self._oldest = 0  # the first frame with operations left
        self._kind = b"v" * options.value_bytes, 0
        self._as_columns = AS_COLUMNS and options.value_bytes <= PACKED_VALUE_BYTES_MAX
        self._place = random.randrange(KEYS)
        self.in_flight = 0
        self.unsent = 0
        self.finished = asyncio.Event()

    def ask(self, due: float) -> None:
        """Sends one frame."""
        if self.frames.unsent_frames >= UNSENT_FRAMES_MAX:
            self.unsent += FRAME_OPERATIONS_MAX
            return
        first = len(self._due) * FRAME_OPERATIONS_MAX + 1
        self._due.append(due)
        self._left.append(FRAME_OPERATIONS_MAX)
        not_after_ms = int(time.time() * 1000) + self._asked.timeout_ms
        sequences = range(first, first + FRAME_OPERATIONS_MAX)
        keys = [b"device/%012d" % ((self._place + n * STRIDE) % self._asked.keys) for n in sequences]
        if self._as_columns:
            kind = wire.put_many(keys, [self._kind] * len(keys), sequences, [not_after_ms] * len(keys))
            parts = [wire.operation(first, b"", b"", kind)]
        else:
            tail, kind = wire.not_after(not_after_ms), wire.encoded(self._kind)
            parts = [wire.operation(n, key, tail, kind) for n, key in zip(sequences, keys, strict=True)]
        answered_below = self._oldest * FRAME_OPERATIONS_MAX + 1
        self.frames.send(
            wire.frame(self._asked.namespace, parts, b"", answered_below, self._asked.timeout_ms)
        )
        self.in_flight += FRAME_OPERATIONS_MAX

    def _take(self, answers: Any, now: float) -> None:
        answered, results = self._answered, answers.results
        frame = (results[0].sequence - 1) // FRAME_OPERATIONS_MAX
        after = now - self._due[frame]
        rows = FRAME_OPERATIONS_MAX if self._as_columns else 1
        self._left[frame] -= rows * len(results)
        failed = [result.error.reason for result in results if result.HasField("error")] * rows
        failed += [error.reason for error in results[0].many.errors]
        answered.good += rows * len(results) - len(failed)
        answered.reasons.update({Reason(reason).name: count for reason, count in Counter(failed).items()})
        (answered.refused_after if failed else answered.took).append(after)
        self.in_flight -= rows * len(results)
        while self._oldest < len(self._left) and not self._left[self._oldest]:
            self._oldest += 1
        self.finished.set()


async def run(options: Asked) -> None:
    answered = Answered()
    async with asyncio.TaskGroup() as tasks:
        streams = [Stream(options, answered) for _ in range(STREAMS)]
        working = []
        for stream in streams:
            assert (await stream.frames.begin(os.urandom(16), "flood")).node
            working += [tasks.create_task(stream.frames.write()), tasks.create_task(stream.frames.read())]
        settle()
        say({"event": "warm"})
        await wait_for_start()
        began = time.perf_counter()
        await (open_loop(streams, options) if options.rate else closed_loop(streams, options))
        seconds = time.perf_counter() - began
        good = answered.good
        say(
            {
                "event": "measured",
                "good": good,
                "seconds": seconds,
                "unsent": sum(stream.unsent for stream in streams),
                "unanswered": sum(stream.in_flight for stream in streams),
                "reasons": dict(answered.reasons),
                "took_ms": percentiles.summary_ms(sorted(answered.took)),
                "refused_ms": percentiles.summary_ms(sorted(answered.refused_after)),
            }
        )
        for task in working:
            task.cancel()
        for stream in streams:
            await stream.frames.close()


async def open_loop(streams: list[Stream], options: Asked) -> None:
    """Sends frames at their due time, to each stream in turn."""
    clock = time.perf_counter
    began, sent_frames = clock(), 0
    while (elapsed := clock() - began) < options.seconds:
        due = int(elapsed * options.rate / FRAME_OPERATIONS_MAX)
        for number in range(sent_frames, due):
            streams[number % len(streams)].ask(began + number * FRAME_OPERATIONS_MAX / options.rate)
        sent_frames = max(sent_frames, due)
        await asyncio.sleep(0.002)


async def closed_loop(streams: list[Stream], options: Asked) -> None:
    """Sends the next frame when the last one was answered, on CLOSED_FRAMES streams."""
    clock = time.perf_counter
    end = clock() + options.seconds

    async def one(stream: Stream) -> None:
        while clock() < end:
            stream.ask(clock())
            while stream.in_flight:
                stream.finished.clear()
                await stream.finished.wait()

    await asyncio.gather(*(one(stream) for stream in streams[:CLOSED_FRAMES]))


if __name__ == "__main__":
    uvloop.run(run(Asked(**json.loads(sys.argv[1]))))
