"""Floods one node of its own with bad clients: `python -m bench.bad_clients [FLOOD...]`.

The node's address space is capped. An ordinary caller writes and reads beside each flood. The exit status is
1 if a call of that caller fails, or the node ends or logs an error. Limits: docs/reference/limits.md.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gzip
import resource
import sys
import threading
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import grpc
import uvloop
from holdfast._shared.network.direct import OPENING, framed
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast_chaos.cluster.layout import initial_config, node_specs
from holdfast_chaos.cluster.node_process import NodeProcess
from holdfast_node import limits
from holdfast_node.limits import KIB, MIB

from bench import processes
from bench import raw_http2 as h2
from bench.raw_http2 import RawClient, call_block, frame, get_of, message

GET, PUT, STREAM = (f"/holdfast.v1.Cache/{name}" for name in ("Get", "Put", "Stream"))
HELLO = pb.StreamRequest(hello={"session": bytes(16)}).SerializeToString()
VALUES = {b"medium": 7 * KIB, b"large": MIB}
CALM_S = 0.2
"""A flood is over when the node has used less than half of its CPU for this long."""

Connect = Callable[..., Awaitable[RawClient]]


# ---- what one bad client does; it is started again when it returns ----


async def sends(first: bytes, connect: Connect) -> None:
    await (await connect(first)).until()


async def repeats(frames: bytes, connect: Connect) -> None:
    client = await connect()
    while not client.is_closed:
        client.send(frames)
        await client.until(lambda: not client.is_full)
        await asyncio.sleep(0)


async def opens(
    fields: bytes, body: bytes | None, connect: Connect, *, ends: bool = True, window: int = h2.WINDOW_MAX
) -> None:
    """Opens as many calls as a connection allows, with `window` bytes for their responses."""
    client = await connect(h2.preface(window))
    for count in range(limits.STREAMS_MAX):
        client.start(fields, body, ends=ends)
        if count % 500 == 0:
            await client.settle()
    await client.until()


async def resets(connect: Connect, *, reads: bool) -> None:
    client, fields, body = await connect(), call_block(GET), get_of(b"medium")
    if not reads:
        client.transport.pause_reading()
    while not client.is_closed:
        for _ in range(100):
            client.send(h2.reset(client.start(fields, body)))
            client.start(fields, body)
        await client.until(lambda: not client.is_full)
        await asyncio.sleep(0)


async def uploads(fields: bytes, body: bytes, connect: Connect, *, ends: bool) -> None:
    client = await connect()
    while not client.is_closed:
        await client.upload(number := client.start(fields), body, ends=ends)
        await client.until(lambda number=number: client.responses[number].blocks)


def floods() -> dict[str, tuple[int, Callable[[Connect], Awaitable[None]]]]:
    """Returns each flood by name: its number of concurrent clients, and what each client does."""
    largest = pb.PutRequest(put={"value": bytes(16 * MIB - 100)}).SerializeToString()
    bomb, zipped = message(gzip.compress(bytes(64 * MIB)), 1), message(gzip.compress(largest), 1)
    put, stream = (call_block(path, {"grpc-encoding": "gzip"}) for path in (PUT, STREAM))
    watch = message(pb.WatchPrefixRequest(prefix=b"quiet/").SerializeToString())
    indexed = b"\x40" + h2.block({"a": "b" * 4000})[1:] + b"\xbe" * 30
    unfinished = h2.preface() + frame(h2.HEADERS, 0, 1, call_block(GET) + indexed)
    return {
        "not-http2": (50, partial(sends, b"GET / HTTP/1.1\r\n\r\n")),
        "not-grpc": (15, partial(opens, call_block("/", {":method": "GET"}), None, ends=False, window=0)),
        "too-large": (20, partial(uploads, put, b"\0\x7f\0\0\0" + bytes(MIB), ends=True)),
        "unfinished-messages": (100, partial(uploads, put, message(largest)[:-1], ends=False)),
        "unfinished-frames": (100, partial(sends, framed(OPENING) + framed(largest)[:-1])),
        "gzip-bombs": (8, partial(uploads, put, bomb, ends=True)),
        "gzip-on-streams": (8, partial(uploads, stream, zipped, ends=False)),
        "unfinished-calls": (15, partial(opens, put, b"\0\0\0\4\0" + bytes(1000), ends=False)),
        "streams": (15, partial(opens, stream, message(HELLO), ends=False)),
        "watches": (15, partial(opens, call_block("/holdfast.v1.Watch/WatchPrefix"), watch)),
        "resets": (8, partial(resets, reads=True)),
        "pings": (8, partial(repeats, frame(h2.PING, payload=bytes(8)) * 500)),
        "settings": (8, partial(repeats, frame(h2.SETTINGS) * 500)),
        "header-fragments": (8, partial(sends, unfinished + frame(h2.CONTINUATION, 0, 1) * 1000)),
        "unfinished-headers": (2000, partial(sends, unfinished)),
        "untaken-small": (15, partial(opens, call_block(GET), get_of(b"medium"), window=0)),
        "untaken-large": (2, partial(opens, call_block(GET), get_of(b"large"), window=0)),
        "unread-socket": (50, partial(resets, reads=False)),
    }


class OrdinaryCaller(threading.Thread):
    """Puts and gets 4 KB, one call at a time, with a deadline of 5 s and no retry."""

    def __init__(self, stub: CacheStub) -> None:
        super().__init__()
        self.calls, self.slowest_s = 0, 0.0
        self.failures: Counter[str] = Counter()
        self.stop = threading.Event()
        self._stub = stub

    def run(self) -> None:
        put = pb.PutRequest(key={"key": b"ordinary"}, put={"value": bytes(4000)})
        while not self.stop.wait(0.01):
            for method, request in ((self._stub.Put, put), (self._stub.Get, pb.GetRequest(key=put.key))):
                began = time.monotonic()
                try:
                    method(request, timeout=5)
                except grpc.RpcError as failure:
                    self.failures[failure.code().name] += 1
                self.calls += 1
                self.slowest_s = max(self.slowest_s, time.monotonic() - began)


async def flood(address: str, count: int, act: Callable[[Connect], Awaitable[None]], seconds: float) -> None:
    async def one() -> None:
        clients: list[RawClient] = []

        async def connect(*first: bytes) -> RawClient:
            clients.append(await RawClient.connect(address, *first))
            return clients[-1]

        while True:
            try:
                await act(connect)
            finally:
                while clients:
                    clients.pop().abort()

    tasks = [asyncio.create_task(one()) for _ in range(count)]
    await asyncio.wait(tasks, timeout=seconds)
    for task in tasks:
        task.cancel()
    for outcome in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(outcome, Exception) and not isinstance(outcome, ConnectionError):
            raise outcome


async def calm(node: NodeProcess) -> None:
    with contextlib.suppress(OSError):  # the node has ended
        meter = processes.CpuMeter({"node": node.pid})
        while await asyncio.sleep(CALM_S) or meter.seconds()["node"] > CALM_S / 2:
            meter.start()


async def vanish(address: str, after_s: float) -> float:
    """Returns how many seconds the node keeps a client that opens a stream and then goes silent."""
    await asyncio.sleep(after_s)
    client = await RawClient.connect(address)
    client.start(call_block(STREAM), message(HELLO), ends=False)
    await client.settle()
    client.answers, began = False, time.monotonic()
    await client.until()
    return time.monotonic() - began


async def measure(node: NodeProcess, stub: CacheStub, names: list[str], seconds: float) -> bool:
    """Prints a line for each flood. Returns whether the ordinary caller was always served."""
    address, is_served, every = node.spec.address, True, floods()
    for key, size in VALUES.items():
        stub.Put(pb.PutRequest(key={"key": key}, put={"value": bytes(size)}), timeout=10)
    print(f"{'flood':20} clients  peak MiB  other calls  slowest s  failed")
    for name in names or every:
        Path(f"/proc/{node.pid}/clear_refs").write_text("5")  # noqa: ASYNC240 - no disk; forgets the peak
        (caller := OrdinaryCaller(stub)).start()
        try:
            await flood(address, *every[name], seconds)
            await calm(node)
        finally:
            caller.stop.set()
            await asyncio.to_thread(caller.join)
        if not node.is_running:
            print(f"the node has ended during {name}")
            return False
        is_served &= not caller.failures
        figures = f"{processes.peak_rss_bytes(node.pid) // MIB:9} {caller.calls:12} {caller.slowest_s:10.2f}"
        print(f"{name:20} {every[name][0]:7} {figures}  {dict(caller.failures) or 0}", flush=True)
    if not names:
        took_s = await asyncio.gather(*(vanish(address, n / 10) for n in range(30)))
        print(
            f"{len(took_s)} clients that vanished were closed after {min(took_s):.1f} to {max(took_s):.1f} s"
        )
    return is_served


def run(folder: Path, options: argparse.Namespace) -> bool:
    (spec,) = node_specs(folder, 1)
    spec = spec._replace(proxy=spec.port)
    spec.folder.mkdir()
    spec.config.write_text(initial_config(spec, [spec], (), ""))
    # Each thread's arena would reserve 64 MiB of addresses that it never uses.
    node = NodeProcess(spec, ("-m", "holdfast_node"), {"MALLOC_ARENA_MAX": "1"})
    node.start(init=True)
    try:
        resource.prlimit(node.pid, resource.RLIMIT_AS, (options.mib * MIB,) * 2)
        uvloop.run(node.ready())
        print(
            f"one node with RLIMIT_AS {options.mib} MiB, {processes.rss_bytes(node.pid) // MIB} MiB resident"
        )
        with grpc.insecure_channel(spec.address) as channel:
            is_served = uvloop.run(measure(node, CacheStub(channel), options.floods, options.seconds))
        log = spec.log.read_text(errors="replace")
        if has_errors := "ERROR" in log or "Traceback" in log or not node.is_running:
            print(log[:4000])
        return is_served and not has_errors
    finally:
        node.kill()


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.bad_clients", description=__doc__)
    parser.add_argument("floods", nargs="*", help="default: all, and then clients that vanish")
    parser.add_argument("--seconds", type=float, default=6, help="of each flood")
    parser.add_argument("--mib", type=int, default=1024, help="the node's address space")
    options = parser.parse_args()
    if options.floods and (unknown := set(options.floods) - set(known := floods())):
        parser.error(f"no such flood: {', '.join(sorted(unknown))}; choose from {', '.join(known)}")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with TemporaryDirectory() as folder:
        return int(not run(Path(folder), options))


if __name__ == "__main__":
    sys.exit(main())
