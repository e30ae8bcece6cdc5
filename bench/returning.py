"""Many clients that connect at the same moment: `python -m bench.returning [--clients 500] [--processes
4] [--again]`.

Each client has its own session and connections, and reads one key until it gets an answer, like a program
that connects in a loop. Prints how many were served within which time, and the CPU time used. --again: when
all clients are served, all nodes are killed and restarted, and the same clients return together.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import holdfast

from bench.generator import say, wait_for_start
from bench.processes import CpuMeter
from tests.integration.process_cluster import ProcessCluster, running

MARKS_S = (1, 2, 5, 10, 15, 20, 30, 60)
GIVE_UP_S = 120.0


async def served(endpoints: str, clients: list[holdfast.Client], begun: float) -> tuple[float, int]:
    """Connects a client until it gets an answer; returns the time and the number of failed attempts."""
    failed = 0
    while time.monotonic() < begun + GIVE_UP_S:
        client = None
        try:
            client = await holdfast.connect(endpoints)
            await client.get("returning")
        except holdfast.HoldfastError:
            failed += 1
            if client is not None:
                await client.aclose()
        else:
            clients.append(client)
            return time.monotonic() - begun, failed
    return GIVE_UP_S, failed


async def answered(client: holdfast.Client, begun: float) -> tuple[float, int]:
    """The same for a client that was connected before."""
    failed = 0
    while time.monotonic() < begun + GIVE_UP_S:
        try:
            await client.get("returning")
        except holdfast.HoldfastError:
            failed += 1
        else:
            return time.monotonic() - begun, failed
    return GIVE_UP_S, failed


async def work(endpoints: str, count: int) -> None:
    """Runs the clients of one process."""
    clients: list[holdfast.Client] = []
    await wait_for_start()
    begun = time.monotonic()
    say({"served": await asyncio.gather(*(served(endpoints, clients, begun) for _ in range(count)))})
    await wait_for_start()
    begun = time.monotonic()
    say({"served": await asyncio.gather(*(answered(client, begun) for client in clients))})
    os._exit(0)  # closing all clients would take longer than the measurement


def round_of(workers: list[subprocess.Popen[str]], cluster: ProcessCluster, what: str) -> None:
    """Starts the clients of all processes, and prints the result."""
    pids = {f"node {node.number}": node.pid for node in cluster.nodes.values()}
    meter = CpuMeter(pids | {f"clients {n}": worker.pid for n, worker in enumerate(workers)})
    found: list[tuple[float, int]] = []
    for worker in workers:
        assert worker.stdin is not None
        worker.stdin.write("go\n")
        worker.stdin.flush()
    for worker in workers:
        assert worker.stdout is not None
        found += [(after, failed) for after, failed in json.loads(worker.stdout.readline())["served"]]
    spent = meter.seconds()
    times = sorted(after for after, _ in found)
    within = ", ".join(f"{sum(after <= mark for after in times)} in {mark} s" for mark in MARKS_S)
    nodes = sum(seconds for name, seconds in spent.items() if name.startswith("node"))
    print(f"{what}: {len(found)} clients, {sum(failed for _, failed in found)} failed attempts; {within}")
    print(f"  last {times[-1]:.1f} s; CPU: nodes {nodes:.1f} s, clients {sum(spent.values()) - nodes:.1f} s")


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", type=int, default=500)
    parser.add_argument("--processes", type=int, default=4)
    parser.add_argument("--again", action="store_true")
    parser.add_argument("--work", nargs=2, help=argparse.SUPPRESS)
    asked = parser.parse_args()
    if asked.work:
        asyncio.run(work(asked.work[0], int(asked.work[1])))
        return
    with tempfile.TemporaryDirectory() as home, running(Path(home)) as cluster:
        command = [sys.executable, "-m", "bench.returning", "--work", cluster.endpoints]
        share = asked.clients // asked.processes
        workers = [
            subprocess.Popen([*command, str(share)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            for _ in range(asked.processes)
        ]
        try:
            round_of(workers, cluster, "start")
            if asked.again:
                for node in cluster.nodes.values():
                    node.kill()
                cluster.start()
                round_of(workers, cluster, "return")
        finally:
            for worker in workers:
                worker.kill()
                worker.wait()


if __name__ == "__main__":
    main()
