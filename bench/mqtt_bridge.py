"""Measures what a report costs the MQTT bridge: `python -m bench.mqtt_bridge`. It needs Mosquitto.

Each device has 20 settings, reports them all, and changes one further field in each report, with QoS 1 and a
token. One connection without TLS sends for all devices, keeps 500 reports under way, and gets the answers.
With `--before COMMIT`, a worker of that commit serves a second cluster, and the two take turns.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import holdfast
from holdfast_chaos.cluster import releases
from holdfast_chaos.cluster.worker_process import WorkerProcess
from holdfast_cli.tools.dev.mosquitto import HOST, Mosquitto
from holdfast_worker.destinations import Broker
from holdfast_worker.mqtt.connection import Connection, Message

from bench.bench import Bench
from bench.processes import CpuMeter

SETTINGS = {f"setting_{number}": number for number in range(20)}
UNDER_WAY = 500


class Side:
    """A cluster with a broker and a bridge."""

    def __init__(self, stack: ExitStack, bench: Bench, commit: str, nodes: int) -> None:
        self.name, home = commit or "now", bench.folder / (commit or "now")
        environment = releases.environment(commit) if commit else {}
        self._cluster = stack.enter_context(bench.ours(nodes=nodes, environment=environment))
        self._broker = stack.enter_context(Mosquitto(home / "broker"))
        environment |= {"HOLDFAST_ENDPOINTS": self._cluster.endpoints}
        destinations = {"default": {"broker": self._broker.url, "namespaces": ["fleet"]}}
        worker = WorkerProcess(1, home, destinations, environment)
        worker.start()
        stack.callback(worker.kill)
        asyncio.run(worker.ready())
        for words in ("namespace create fleet --hashed --noevict --shards 3", "mqtt create -n fleet"):
            command = [sys.executable, "-m", "holdfast_cli", *words.split()]
            subprocess.run(command, env=environment, check=True, capture_output=True)
        self._meter, self._numbers = (
            CpuMeter(self._cluster.pids() | {"worker": worker.pid}),
            itertools.count(),
        )

    async def fill(self, devices: int) -> None:
        async with holdfast.connect(self._cluster.endpoints, namespace="fleet", timeout_s=60) as client:
            for first in range(0, devices, 100):
                names = (f"d{number}" for number in range(first, min(devices, first + 100)))
                await asyncio.gather(
                    *(client.devices.update(it, SETTINGS, reported=SETTINGS) for it in names)
                )

    async def measure(self, devices: int, reports: int) -> tuple[float, float, float]:
        """Returns the reports per second, and the worker's and the nodes' CPU time per report in ms."""
        link, turns = Connection(Broker(HOST, self._broker.port), "fleet"), asyncio.Semaphore(UNDER_WAY)

        def receive(message: Message) -> None:
            if b'"clientToken"' in message.payload:  # the others are about `fill`
                turns.release()
            link.acknowledge(message)

        await link.open(["$aws/things/+/shadow/update/accepted"], "unused", receive)
        self._meter.start()
        began = time.monotonic()
        async with asyncio.timeout(60 + reports / 100):
            for number in itertools.islice(self._numbers, reports):
                await turns.acquire()
                payload = b'{"state":{"reported":{"uptime":%d}},"clientToken":"%d"}' % (number, number)
                link.publish(f"$aws/things/d{number % devices}/shadow/update", payload)
            for _ in range(UNDER_WAY):
                await turns.acquire()
        rate, used = reports / (time.monotonic() - began), self._meter.seconds()
        link.close()
        return rate, 1000 * used.pop("worker") / reports, 1000 * sum(used.values()) / reports


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.mqtt_bridge", description=__doc__)
    parser.add_argument("--before", metavar="COMMIT", help="compare with its worker and nodes")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--devices", type=int, default=2000)
    parser.add_argument("--reports", type=int, default=6000, help="of each side in a round")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    if options.before and (obstacle := releases.obstacle(options.before)):
        parser.error(obstacle)
    with ExitStack() as stack:
        bench = Bench(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        sides = [Side(stack, bench, each, options.nodes) for each in ("", options.before) if each is not None]
        for side in sides:
            asyncio.run(side.fill(options.devices))
            asyncio.run(side.measure(options.devices, UNDER_WAY))  # to warm up
        rounds = [
            [asyncio.run(side.measure(options.devices, options.reports)) for side in sides]
            for _ in range(options.rounds)
        ]
    for side, results in zip(sides, zip(*rounds, strict=True), strict=True):
        rate, worker_ms, nodes_ms = map(statistics.median, zip(*results, strict=True))
        each = ", ".join(f"{result[1]:.3f}" for result in results)
        cpu = f"worker {worker_ms:.3f} ms ({each}), nodes {nodes_ms:.3f} ms"
        print(f"{side.name}: {rate:.0f} reports/s; CPU for each: {cpu}")


if __name__ == "__main__":
    main()
