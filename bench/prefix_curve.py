"""The curve of WatchPrefix calls on one node of 1 GiB, in a hashed namespace of 16 shards.

First all calls are idle: once with one prefix, once each with its own. Then, beside them, up to 1,000 calls
get one value of 1 MiB. As many more watch it too, but read nothing until further values have been written.
The calls share connections, like those of gateways.
"""

from __future__ import annotations

import asyncio
import os
import resource
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack

import holdfast
from holdfast.v1 import cache_pb2 as pb

from bench import raw_http2
from bench.bench import Bench
from bench.load_curves import Points
from bench.processes import cpu_seconds, peak_rss_bytes, rss_bytes
from bench.raw_http2 import RawClient, Response
from bench.scale_record import Figures
from tests.integration import command_line
from tests.integration.process_cluster import NodeProcess

CAP_BYTES = 1 << 30
VALUE_BYTES = 1 << 20
CALLS_A_CONNECTION = 500
READERS = 1000
IDLE_S = 16.0
"""The duration of the idle measurement, which is a multiple of the time between heartbeats."""
FURTHER_VALUES = 5
STALL_S = 6.0
WITHIN_S = 300
_CALL = raw_http2.call_block("/holdfast.v1.Watch/WatchPrefix")
_UNAVAILABLE = 14


class Gateway(RawClient):
    """Counts the bytes of each call instead of keeping them."""

    def __init__(self) -> None:
        super().__init__()
        self.sizes: dict[int, int] = {}

    def _take(self, response: Response, kind: int, flags: int, payload: bytes) -> None:
        if kind == raw_http2.DATA:
            self.sizes[id(response)] = self.sizes.get(id(response), 0) + len(payload)
        super()._take(response, kind, flags, b"" if kind == raw_http2.DATA else payload)

    def count(self, size_bytes: int) -> int:
        """Returns the number of calls that have received at least `size_bytes`."""
        return sum(size >= size_bytes for size in self.sizes.values())

    def ended(self) -> list[Response]:
        return [response for response in self.responses.values() if response.is_over]


def prefixes(bench: Bench, points: Sequence[float]) -> Points:
    for count in points:
        figures: Figures = {}
        for name, pattern in (("one", "config/"), ("own", "device/{:06}/")):
            with bench.ours(nodes=1) as side, ExitStack() as stack:
                (node,) = side.nodes
                resource.prlimit(node.pid, resource.RLIMIT_DATA, (CAP_BYTES, CAP_BYTES))
                run = command_line.Holdfast(side.endpoints)
                assert not run("namespace", "create", "wide", "--hashed", "--shards", "16").status
                runner = stack.enter_context(asyncio.Runner())
                names = [pattern.format(number) for number in range(int(count))]
                idle_stats = runner.run(_idle(stack, node, names, IDLE_S * bench.scale))
                figures |= {f"{name}_{key}": value for key, value in idle_stats.items()}
                if name == "own":
                    figures |= runner.run(_large(stack, node, min(READERS, int(count))))
        yield count, figures


async def _opened(stack: ExitStack, node: NodeProcess, names: Sequence[str], window: int) -> list[Gateway]:
    """Opens a watch on each prefix, and returns the gateways once each has a response or was refused."""
    gateways = []
    for low in range(0, len(names), CALLS_A_CONNECTION):
        gateways.append(gateway := await Gateway.connect(node.address, raw_http2.preface(window)))
        stack.callback(gateway.abort)
        some = names[low : low + CALLS_A_CONNECTION]
        for name in some:
            request = pb.WatchPrefixRequest(namespace="wide", prefix_text=name)
            gateway.start(_CALL, raw_http2.message(request.SerializeToString()))
        await gateway.until(lambda gateway=gateway, some=some: len(gateway.responses) == len(some))
    return gateways


async def _cpu_percent(node: NodeProcess, seconds: float) -> float:
    await asyncio.sleep(seconds / 8)
    before, began = cpu_seconds(node.pid), time.monotonic()
    await asyncio.sleep(seconds)
    return 100 * (cpu_seconds(node.pid) - before) / (time.monotonic() - began)


async def _idle(stack: ExitStack, node: NodeProcess, names: Sequence[str], seconds: float) -> Figures:
    without = await _cpu_percent(node, seconds / 4)
    empty, cpu_before = rss_bytes(node.pid), cpu_seconds(node.pid)
    gateways = await _opened(stack, node, names, raw_http2.WINDOW_MAX)
    opening_s = cpu_seconds(node.pid) - cpu_before
    return {
        "idle_cpu_percent": await _cpu_percent(node, seconds),
        "cpu_percent_without": without,
        "bytes_a_call": (rss_bytes(node.pid) - empty) / len(names),
        "start_cpu_us": 1e6 * opening_s / len(names),
        "open": sum(len(each.responses) - len(each.ended()) for each in gateways if not each.is_closed),
    }


async def _large(stack: ExitStack, node: NodeProcess, count: int) -> Figures:
    stalled = await _opened(stack, node, ["large/"] * count, 65_535)
    readers = await _opened(stack, node, ["large/one"] * count, raw_http2.WINDOW_MAX)
    async with holdfast.connect(node.address, namespace="wide") as client, asyncio.timeout(WITHIN_S):
        began, cpu_before, gets_ms = time.monotonic(), cpu_seconds(node.pid), []
        await client.put("large/one", os.urandom(VALUE_BYTES))
        while any(
            each.count(VALUE_BYTES) + len(each.ended()) < len(each.responses) for each in _open(readers)
        ):
            sent_at = time.monotonic()
            await client.get("large/one")  # a failure ends the run
            gets_ms.append(1000 * (time.monotonic() - sent_at))
            await asyncio.sleep(0.05)
        figures = {
            "large_reached": sum(each.count(VALUE_BYTES) for each in readers),
            "large_s": time.monotonic() - began,
            "large_cpu_s": cpu_seconds(node.pid) - cpu_before,
            "large_get_max_ms": max(gets_ms, default=0),
        }
        for _ in range(FURTHER_VALUES):
            await client.put("large/further", os.urandom(VALUE_BYTES))
        await asyncio.sleep(STALL_S)
        for gateway in stalled:
            gateway.send(*(raw_http2.grant(number, 2 * VALUE_BYTES) for number in gateway.responses))
        while any(len(each.ended()) < len(each.responses) for each in _open(stalled)):  # noqa: ASYNC110 - polls
            await asyncio.sleep(0.1)
    ends = [response for each in stalled for response in each.ended() if response.reset is None]
    return figures | {
        "stalled_ended": sum(response.status == _UNAVAILABLE for response in ends),
        "peak_rss_mb": peak_rss_bytes(node.pid) / 1e6,
    }


def _open(gateways: Sequence[Gateway]) -> Iterator[Gateway]:
    return (gateway for gateway in gateways if not gateway.is_closed)
