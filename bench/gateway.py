"""A gateway for many devices: `python -m bench.gateway LOAD`, LOAD being `load.Load` as JSON.

Requests arrive in an open loop (see arrivals.py) and travel together. Those that arrive within PACK_S are
sent as one frame to the leader (linearizable gets and puts) and one to a replica in turn (session gets, with
the session's token). The frames are encoded as the SDK does it, but sent without its calls, because its
futures would cost more than the cluster, and the row would measure them. It supports only one shard.

It uses the protocol of generator.py on stdin and stdout. Latency counts from the time at which a request was
due.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from array import array
from collections.abc import Iterator
from itertools import cycle, zip_longest
from pathlib import Path
from typing import Any

import uvloop
from holdfast import Level
from holdfast._shared.protocol import wire
from holdfast.errors import Reason
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.token import Token

from bench import percentiles
from bench.arrivals import BURST_S, arrivals, due_at
from bench.frame_stream import FrameStream
from bench.generator import measured, say, settle, wait_for_start
from bench.load import Load
from bench.tally import Tally
from bench.traffic import PLAN, drawn

PACK_S = 0.003
"""How long a gateway collects requests; part of the measured latency."""
OUTSTANDING_MAX = 100_000
"""Further requests are dropped and counted. Such a run has failed anyway."""
OPERATIONS_MAX = 256
"""Maximum number of requests in one frame."""


class Gateway:
    """One session with a stream to each replica."""

    def __init__(self, load: Load) -> None:
        self._load = load
        self._keys, self._kinds = drawn(load)
        self._encoded = {
            "lget": wire.get(Level.LINEARIZABLE),
            "sget": wire.get(Level.SESSION),
        }
        self._put = (b"v" * load.value_bytes, 0)
        self._rows: dict[int, list[int]] = {}  # the sequences in columns, by that of their first row
        self._timeout_ms = int(load.timeout_s * 1000)
        self._puts: set[int] = set()  # those of `_rows` that are writes
        self._session = os.urandom(16)
        self._due = array("d", [0.0])  # by sequence; 0: answered
        self._oldest = 1  # the first sequence without an answer
        self._token = Token()
        self.tally = Tally()
        self.outstanding = 0
        self.idle = asyncio.Event()

    async def begin(self, tasks: asyncio.TaskGroup) -> list[asyncio.Task[None]]:
        """Opens the streams; returns the tasks that serve them."""
        address = self._load.endpoints.split(",")[0]
        stream = FrameStream(address, self._take)
        welcome = await stream.begin(self._session, "gateway")
        (shard,) = welcome.map.shards
        self._token = Token(welcome.cluster_id)
        by_node = {welcome.node: stream}
        for replica in shard.replicas:
            if replica.node not in by_node:
                by_node[replica.node] = FrameStream(replica.address, self._take)
                await by_node[replica.node].begin(self._session, "gateway")
        self._leader = by_node[shard.leader]
        self._streams = list(by_node.values())
        self._turn: Iterator[FrameStream] = cycle(self._streams)
        return [tasks.create_task(work()) for each in self._streams for work in (each.write, each.read)]

    async def close(self) -> None:
        for stream in self._streams:
            await stream.close()

    async def ask(self, rate: float, seconds: float) -> Tally:
        """Sends `rate` requests per second for some seconds, then waits for all answers."""
        self.tally = tally = Tally()
        async for numbers, began in arrivals(rate, seconds, tally, to_the_next_pack):
            room = OUTSTANDING_MAX - self.outstanding
            tally.dropped += max(0, len(numbers) - room)
            for first in range(0, len(numbers[:room]), OPERATIONS_MAX):
                self._send(numbers[:room][first : first + OPERATIONS_MAX], began, rate)
        while self.outstanding:
            self.idle.clear()
            await self.idle.wait()
        return tally

    def _send(self, numbers: range, began: float, rate: float) -> None:
        """Sends these requests in frames."""
        columns: dict[str, tuple[list[bytes], list[int]]] = {
            kind: ([], []) for kind in ("lget", "put", "sget")
        }
        for sequence, number in enumerate(numbers, len(self._due)):
            keys, sequences = columns[self._kinds[number % PLAN]]
            keys.append(self._keys[number % PLAN])
            sequences.append(sequence)
            self._due.append(began + due_at(number, rate))
        self.outstanding += len(numbers)
        gets, puts, spread = (self._operation(kind, *rows) for kind, rows in columns.items())
        self._send_to(self._leader, gets + puts, b"")
        self._send_to(next(self._turn), spread, wire.token_bytes(self._token))

    def _operation(self, kind: str, keys: list[bytes], sequences: list[int]) -> bytes:
        if not keys:
            return b""
        self._rows[sequences[0]] = sequences
        if kind == "put":
            self._puts.add(sequences[0])
            not_after = int(time.time() * 1000) + self._timeout_ms
            body = wire.put_many(keys, [self._put] * len(keys), sequences, [not_after] * len(keys))
        else:
            body = wire.get_many(keys, self._encoded[kind])
        return wire.operation(sequences[0], b"", b"", body)

    def _send_to(self, stream: FrameStream, operations: bytes, token: bytes) -> None:
        if operations:
            stream.send(wire.frame(DEFAULT_NAMESPACE, [operations], token, self._oldest, self._timeout_ms))

    def _take(self, answers: Any, now: float) -> None:
        due, taken = self._due, self.tally.samples.append
        for result in answers.results:
            sequences = self._rows.pop(result.sequence)
            self.outstanding -= len(sequences)
            for sequence, revision in zip_longest(sequences, result.many.revisions[:]):
                if revision or (revision == 0 and result.sequence not in self._puts):
                    taken(now - due[sequence])
                else:
                    self.tally.reasons[Reason(result.error.reason or Reason.INTERNAL).name] += 1
                due[sequence] = 0.0
            self._puts.discard(result.sequence)
        if answers.HasField("token"):
            self._token.raise_to(wire.token_entry(answers.token))
        while self._oldest < len(due) and not due[self._oldest]:
            self._oldest += 1
        if not self.outstanding:
            self.idle.set()


def to_the_next_pack(elapsed: float) -> float:
    """The time until the current PACK_S ends, and a little more, so that the timer is not too early."""
    return PACK_S - elapsed % PACK_S + BURST_S / 10


async def run(load: Load) -> None:
    gateway = Gateway(load)
    async with asyncio.TaskGroup() as tasks:
        working = await gateway.begin(tasks)
        if load.warmup:
            await gateway.ask(load.rate, load.warmup)
        settle()
        say({"event": "warm"})
        await wait_for_start()
        began = time.perf_counter()
        tally = await gateway.ask(load.rate, load.seconds)
        say(measured(tally, time.perf_counter() - began, 1))
        if load.samples:
            percentiles.write(tally.samples, Path(load.samples))
        say({"event": "written"})
        for task in working:
            task.cancel()
        await gateway.close()


if __name__ == "__main__":
    uvloop.run(run(Load.parsed(sys.argv[1])))
