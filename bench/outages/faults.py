"""The faults to inject. Each lasts for `seconds`, and returns the time at which the cache was back."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Sequence

from bench.outages.caches import Cache, Node
from bench.outages.services import Service
from bench.quiet import wait
from tests.integration.process_cluster import eventually


def back(cache: Cache, nodes: Sequence[Node]) -> float:
    """Waits until these nodes serve all keys, and returns the start time of the check that saw it."""
    checks = []

    def serves() -> bool:
        checks.append(time.monotonic())
        return cache.serves(nodes)

    eventually(serves, f"{cache.name} is back")
    return checks[-1]


def _outage(
    cache: Cache,
    victims: Sequence[Node],
    stop_signal: signal.Signals,
    seconds: float,
    halfway: Callable[[], object] = lambda: None,
) -> float:
    others, end = [node for node in cache.nodes if node not in victims], time.monotonic() + seconds
    for node in victims:
        node.signal(stop_signal)
    taken_over = back(cache, others) if others else None
    wait(max(0, end - time.monotonic()) / 2)
    halfway()
    wait(max(0, end - time.monotonic()))
    for node in victims:
        if stop_signal is signal.SIGSTOP:
            node.signal(signal.SIGCONT)
        else:
            node.reap()
            node.start()
    return taken_over or back(cache, cache.nodes)


def killed_leader(cache: Cache, _: Sequence[Service], seconds: float) -> float:
    return _outage(cache, [cache.leader()], signal.SIGKILL, seconds)


def frozen_leader(cache: Cache, _: Sequence[Service], seconds: float) -> float:
    return _outage(cache, [cache.leader()], signal.SIGSTOP, seconds)


def frozen_cluster(cache: Cache, _: Sequence[Service], seconds: float) -> float:
    return _outage(cache, cache.nodes, signal.SIGSTOP, seconds)


def stopped_cluster(cache: Cache, _: Sequence[Service], seconds: float) -> float:
    return _outage(cache, cache.nodes, signal.SIGTERM, seconds)


def killed_worker(cache: Cache, services: Sequence[Service], seconds: float) -> float:
    """Kills all nodes, and halfway through the outage also one worker of each service."""
    return _outage(cache, cache.nodes, signal.SIGKILL, seconds, lambda: [*map(Service.kill_worker, services)])


# A killed worker can leave old rows behind, so it comes last.
FAULTS = {
    fault.__name__.replace("_", "-"): fault
    for fault in (killed_leader, frozen_leader, frozen_cluster, stopped_cluster, killed_worker)
}
