"""Faults that leave a node half alive, on real processes. tests/virtual/test_half_broken.py has more.

They run only in `make clients`, because they are judged by times.
"""

from __future__ import annotations

import asyncio

import holdfast
from holdfast_chaos.cluster.links import CLIENTS, between

from tests.clients.faults import NAMESPACE, Load, Stage

SETTLED_S = 3
LASTS_S = 15
QUICK_S = 0.5


async def _with_cut(stage: Stage, pairs) -> None:
    """pairs: of the node that leads most, and the others."""
    cluster, victim = stage.cluster, (await stage.victim()).number
    cluster.links.cut(pairs(victim, sorted(set(cluster.numbers) - {victim})))
    try:
        await stage.hold(LASTS_S)
    finally:
        cluster.links.heal()
    await cluster.all_ready()


async def broken_link(stage: Stage) -> None:
    await _with_cut(stage, lambda victim, others: between([victim], others[:1]))


async def one_way(stage: Stage) -> None:
    await _with_cut(stage, lambda victim, others: {(victim, other) for other in others})


async def unreachable(stage: Stage) -> None:
    await _with_cut(stage, lambda victim, _: between([victim], [CLIENTS]))


async def catching_up(stage: Stage) -> None:
    """A node returns, and needs 20 s for what it has missed."""
    cluster, node = stage.cluster, await stage.victim()
    await asyncio.to_thread(node.stop, 60)
    async with holdfast.connect(cluster.endpoints, namespace=NAMESPACE, timeout_s=60) as writer:
        for number in range(80):
            await writer.put(f"large/{number}", bytes(500_000))
    for other in set(cluster.numbers) - {node.number}:
        cluster.links(other, node.number).change(bytes_per_s=1_000_000)
    node.start()
    try:
        await stage.hold(LASTS_S)
    finally:
        cluster.links.heal()
    await node.ready()


FAULTS = {fault.__name__: fault for fault in (broken_link, one_way, unreachable, catching_up)}


def figures(stage: Stage, load: Load):
    """As `figures` of __main__.py, for the calls that began once the fault had settled."""
    since = stage.began + SETTLED_S
    times = [end - began for began, end in load.calls if since <= began < stage.ended]
    failed = sum(since <= began < stage.ended for began in load.failed_at)
    slow = sum(took_s >= QUICK_S for took_s in times)
    yield (
        f"{len(times)} calls, {failed} failed, {slow} slow, up to {max(times, default=0):.2f} s",
        f"none; 99% < {QUICK_S} s",
        bool(times) and not failed and slow <= len(times) / 100,
    )
    yield from ((problem, "", False) for problem in (*load.wrong_counters, *load.gaps)[:3])
