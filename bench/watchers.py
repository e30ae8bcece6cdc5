"""Runs many watchers of one node: `python -m bench.watchers OPTIONS`, with the options as JSON.

Prints `warm` when every watch has started. Counts events from the first line on stdin to the second, then
prints `measured` with their number and the delivery times. Only puts of this process are timed: their values
contain the time of the call. Events of other puts are only counted.

Each watcher watches its own key (a device and its settings), or all watch one key (a setting of the whole
fleet). Watches share streams, like those of a gateway. All received messages are parsed.
"""

from __future__ import annotations

import asyncio
import json
import random
import struct
import sys
import time
from array import array
from dataclasses import asdict, dataclass
from typing import Any

import holdfast
import uvloop
from grpc import aio
from holdfast._shared.network.channels import TIMEOUTS
from holdfast._shared.network.direct import EOF
from holdfast._shared.protocol import wire
from holdfast.keys import DEFAULT_NAMESPACE, KeyRange, prefix_end
from holdfast_node.node.grpcio_channels import options_of

from bench import percentiles
from bench.generator import say, settle, wait_for_start

WATCHES_A_STREAM = 1000
STAMP = struct.Struct(">4sd")
MAGIC = b"HFT1"
OWN_KEY = "device/{:012d}"
ALL_KEY = b"fleet/interval"


@dataclass(frozen=True, slots=True)
class Asked:
    """The options of a run: `count` watchers on the node at `address`, on their own keys or all on one."""

    endpoints: str
    address: str
    count: int
    one_key: bool
    puts_a_second: float

    def text(self) -> str:
        return json.dumps(asdict(self))

    def key(self, watcher: int) -> bytes:
        return ALL_KEY if self.one_key else OWN_KEY.format(watcher).encode()


class Seen:
    """The events that the watchers received."""

    def __init__(self) -> None:
        self.started = 0
        self.events = 0
        self.took: array[float] = array("d")
        self.cancelled: list[str] = []
        self.all_started = asyncio.Event()

    def take(self, response: Any, expected: int) -> None:
        if response.started:
            self.started += 1
            if self.started == expected:
                self.all_started.set()
        if response.HasField("cancelled"):
            self.cancelled.append(response.cancelled.message)
            self.all_started.set()
        self.events += len(response.events)
        for event in response.events:
            if event.value.startswith(MAGIC):
                self.took.append(time.monotonic() - STAMP.unpack(event.value)[1])


async def follow(channel: aio.Channel, options: Asked, watchers: range, seen: Seen) -> None:
    """Runs one stream with its watches until it is cancelled."""
    call = channel.stream_stream(wire.WATCH)()

    async def start() -> None:
        for watcher in watchers:
            key = options.key(watcher)
            keys = KeyRange(key, prefix_end(key))
            await call.write(
                wire.watch_start(
                    watcher + 1, DEFAULT_NAMESPACE, keys, None,
                    or_snapshot=False, with_previous=False, keys_only=False,
                )
            )  # fmt: skip

    starting = asyncio.create_task(start())
    while (data := await call.read()) is not EOF:
        for response in wire.watch_responses(data):
            seen.take(response, options.count)
    await starting


async def put_stamped(client: holdfast.Client, options: Asked) -> None:
    """Writes values with the time of the call until it is cancelled."""
    rng = random.Random(options.count)
    while True:
        key = options.key(rng.randrange(options.count))
        await client.put(key, STAMP.pack(MAGIC, time.monotonic()))
        await asyncio.sleep(1 / options.puts_a_second)


async def run(options: Asked) -> None:
    seen = Seen()
    async with holdfast.connect(options.endpoints) as client, asyncio.TaskGroup() as tasks:
        followers = []
        channels = []
        for low in range(0, options.count, WATCHES_A_STREAM):
            channel = aio.insecure_channel(options.address, list(options_of(TIMEOUTS).items()))
            channels.append(channel)
            watchers = range(low, min(options.count, low + WATCHES_A_STREAM))
            followers.append(tasks.create_task(follow(channel, options, watchers, seen)))
        await seen.all_started.wait()
        settle()
        say({"event": "warm", "cancelled": seen.cancelled[:3]})
        await wait_for_start()
        before = seen.events
        began = time.monotonic()
        putting = tasks.create_task(put_stamped(client, options))
        await wait_for_start()
        seconds = time.monotonic() - began
        say(
            {
                "event": "measured",
                "events": seen.events - before,
                "seconds": seconds,
                "cancelled": len(seen.cancelled),
                "why": seen.cancelled[:3],
                "delivery_ms": percentiles.summary_ms(sorted(seen.took)),
            }
        )
        for task in (putting, *followers):
            task.cancel()
        for channel in channels:
            await channel.close()


if __name__ == "__main__":
    uvloop.run(run(Asked(**json.loads(sys.argv[1]))))
