"""What events and samples cost a node: `python -m bench.events`. It takes about a minute.

Three real nodes run in this process. Their lists and rings are filled to the limits, with the longest texts
and 50 busy namespaces. Each piece of work is then called, and its least CPU time of several calls is divided
by the time between two calls in a node. So the figures hold on a busy machine too. A look at the findings
counts with the answers of the other two nodes, because each node also answers their looks.
"""

from __future__ import annotations

import argparse
import asyncio
import inspect
import tempfile
import time
import tracemalloc
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any
from unittest.mock import patch

from holdfast.v1 import cluster_pb2 as pb
from holdfast.v1.cluster_pb2_grpc import ClusterStub
from holdfast_chaos.cluster.layout import free_ports
from holdfast_node.config import from_mapping
from holdfast_node.monitoring.memory import resident_bytes
from holdfast_node.monitoring.namespace_traffic import Counts
from holdfast_node.status import gathering
from holdfast_node.status.events import event_list, files, recorder, samples, service
from holdfast_node.status.events.diary import Diary

from tests.one_node import one_node

NODES = (1, 2, 3)
# On a busy machine 1 000 shards keep electing leaders.
PATIENT = {"election_min_ms": 20_000, "election_max_ms": 40_000, "heartbeat_ms": 4000}


def fill(diary: Diary) -> None:
    """With events that no other node has, so that none are merged."""
    now_ms, traffic = diary.now_ms(), {f"namespace-{n:02}": Counts() for n in range(samples.NAMESPACES_MAX)}
    for number in range(event_list.EVENTS_MAX):
        name, text = f"namespace-{diary.node}-{number}", "x" * event_list.TEXT_CHARS_MAX
        diary.events.add(pb.ClusterEvent(time_ms=now_ms - number, kind="plan", namespace=name, text=text))
    for step in range(samples.STEPS):
        sample = pb.Sample(time_ms=(now_ms // samples.STEP_MS - samples.STEPS + step) * samples.STEP_MS)
        for name, counts in traffic.items():
            sample.sizes[name].bytes = 1 << 30
            for histogram in (counts.reads, counts.writes):
                histogram.counts = [count + 1000 for count in histogram.counts]
        diary.ring.add(sample, traffic)


async def least_cpu_s(work: Callable[[], Any], times: int = 5) -> float:
    """Of all threads."""
    found = []
    for _ in range(times):
        began = time.process_time()
        if inspect.isawaitable(result := work()):
            await result
        found.append(time.process_time() - began)
    return min(found)


async def measure(own: recorder.Recorder, look: Any, stub: Any, folder: Path) -> None:
    """Prints the figures of one node."""
    diary, refresh_ms = own._diary, (await look()).refresh_ms

    def storm() -> None:
        own._leader_changes, own._terms = (0, 0), dict.fromkeys(own._terms, 0)
        own.tick()

    def write(name: str, message: Callable[[], Any]) -> None:
        diary._writer._store(f"{name}.copy", files.packed({}, message()))

    def sample() -> None:
        own._step = 0, own._now() - 30, 0.0
        own._sample(own._now(), diary.now_ms())
        write(files.SAMPLES, diary.ring.message)

    diary.save = diary.save_samples = lambda: None  # type: ignore[method-assign]  # `write` is measured
    pause_s = max(recorder.LOOK_S_MIN, recorder.LOOK_FACTOR * refresh_ms / 1000)
    parts: dict[str, tuple[Callable[[], Any], float]] = {
        "a look at the node": (own.tick, recorder.TICK_S),
        "a look at the findings": (look, pause_s),
        "a sample, written": (sample, samples.STEP_MS / 1000),
        "in a storm: all shards elect": (storm, recorder.TICK_S),
        "in a storm: the events, written": (
            lambda: write(files.EVENTS, lambda: pb.ListEventsResponse(events=diary.events.events)),
            recorder.SAVE_S,
        ),
    }
    total = 0.0
    for name, (work, every_s) in parts.items():
        total += (seconds := await least_cpu_s(work)) / every_s
        print(f"{name}: {1000 * seconds:.2f} ms every {every_s:.0f} s; so far {100 * total:.3f} % of a core")
    for name in ("ListEvents", "ListSamples"):
        request = getattr(pb, f"{name}Request")()
        seconds = await least_cpu_s(lambda: getattr(stub, name)(request), 3)  # noqa: B023 - awaited at once
        print(f"{name}, not reused, with the caller and all three nodes: {1000 * seconds:.0f} ms")
    tracemalloc.start()
    peaks = []
    for _ in range(5):
        tracemalloc.clear_traces()
        await look()
        peaks.append(tracemalloc.get_traced_memory()[1])
    print(f"Python objects during a look, of all three nodes: {min(peaks) / 1e6:.1f} MB")
    tracemalloc.stop()
    print(
        *(
            f"file {n}: {(folder / f'{n}.copy').stat().st_size / 1e6:.2f} MB"
            for n in (files.EVENTS, files.SAMPLES)
        ),
        sep="\n",
    )


async def run(home: Path, shards: int) -> None:
    ports, looks = free_ports(2 * len(NODES)), dict[int, Any]()
    nodes = [
        {"id": n, "address": f"127.0.0.1:{ports[n - 1]}", "http": f"127.0.0.1:{ports[-n]}"} for n in NODES
    ]
    spaces = [{"name": "default", "splits": [f"{number:04}" for number in range(1, shards)]}]
    common = {"cluster_id": "bench", "init": True, "nodes": nodes, "namespaces": spaces, "raft": PATIENT}
    common["compare_interval_ms"] = 0

    async def hand_over(own: recorder.Recorder, look: Any, _: object) -> None:
        looks[own._core.node] = own, look

    async with AsyncExitStack() as stack:
        stack.enter_context(patch.object(recorder.Recorder, "watch_findings", hand_over))
        stack.enter_context(patch.multiple(service, SHARED_S_MIN=0, SHARED_FACTOR=0, ANSWER_S=60))
        stack.enter_context(patch.object(gathering, "ANSWER_S", 60))
        configs = [from_mapping({**common, "node": n, "data_dir": str(home / str(n))}) for n in NODES]
        channels = await asyncio.gather(*(stack.enter_async_context(one_node(each)) for each in configs))
        while len(looks) < len(NODES) or not (await looks[1][1]()).picture.is_served:  # noqa: ASYNC110 - it polls
            await asyncio.sleep(3)
        await asyncio.sleep(5)  # until the groups sleep
        before = resident_bytes()
        for own, _ in looks.values():
            fill(own._diary)
        print(f"{shards} shards. A full list and ring: {(resident_bytes() - before) / 3e6:.1f} MB of memory")
        await measure(*looks[1], ClusterStub(channels[0]), home / "1")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--shards", type=int, default=1000)
    shards = parser.parse_args().shards
    with tempfile.TemporaryDirectory() as home:
        asyncio.run(run(Path(home), shards))


if __name__ == "__main__":
    main()
