"""Nemeses that partition the network by cutting one-way links between nodes.

Pure functions choose the links to cut. The bytes that a cut link held back prove that the fault had an
effect.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from holdfast_chaos.cluster.admin import poll_replicas
from holdfast_chaos.cluster.links import CLIENTS, between
from holdfast_chaos.nemesis.fault_context import FaultContext

Pairs = set[tuple[int, int]]
FLAP_S: Final = (0.1, 1.0)


def isolated(node: int, nodes: Collection[int]) -> Pairs:
    """Returns the links to cut to separate one node from the others."""
    return between({node}, set(nodes) - {node})


def halves(nodes: Sequence[int], rng: random.Random) -> Pairs:
    """Returns the links to cut to separate a random minority from the majority."""
    small = set(rng.sample(list(nodes), max(1, (len(nodes) - 1) // 2)))
    return between(small, set(nodes) - small)


def ring(nodes: Sequence[int]) -> Pairs:
    """Returns the links to cut to arrange the nodes in a ring.

    With three nodes, each receives only from its predecessor. With more, each receives from its two
    neighbours.
    """
    count = len(nodes)
    heard: Pairs = set()
    for at, node in enumerate(nodes):
        heard.add((node, nodes[(at + 1) % count]))
        if count > 3:
            heard.add((nodes[(at + 1) % count], node))
    return {(a, b) for a in nodes for b in nodes if a != b} - heard


def bridge(nodes: Sequence[int], rng: random.Random) -> Pairs:
    """Returns the links to cut to leave two sides that are connected only through one node."""
    middle = rng.choice(list(nodes))
    others = [node for node in nodes if node != middle]
    rng.shuffle(others)
    return between(others[: len(others) // 2], others[len(others) // 2 :])


def one_way(node: int, nodes: Collection[int], *, deaf: bool) -> Pairs:
    """Returns all links into a node if `deaf` is true, and otherwise all links out of it."""
    others = set(nodes) - {node}
    return {(other, node) for other in others} if deaf else {(node, other) for other in others}


async def cut(fault: FaultContext, pairs: Pairs) -> None:
    """Cuts these one-way links until the fault ends, and records the held-back bytes as its proof."""
    links = fault.cluster.links
    before = links.held
    links.cut(pairs)
    try:
        await fault.wait_until_end()
        while not (held := links.held - before) and fault.should_continue:  # noqa: ASYNC110 - only a count
            await asyncio.sleep(0.05)
        if held:
            fault.prove(f"{held} bytes had to wait, on {_shown(pairs)}")
    finally:
        links.restore(pairs)


def _shown(pairs: Pairs) -> str:
    return ", ".join(f"{source}>{target}" for source, target in sorted(pairs))


async def isolate_leader(fault: FaultContext) -> None:
    """Separates the leader from its peers, half of the time from clients too."""
    node = await fault.leader()
    pairs = isolated(node, fault.cluster.numbers)
    if fault.rng.random() < 0.5:
        pairs |= between({node}, {CLIENTS})
    await cut(fault, pairs)


async def isolate_briefly(fault: FaultContext) -> None:
    """Separates the leader from its peers until one of them leads, then lets it receive the new entries."""
    node = await fault.leader()
    links, admin = fault.cluster.links, fault.cluster.admin
    led = {replica.group: replica.term for replica in await admin.replicas(node) if replica.is_leader}
    peers = [number for number in fault.healthy() if number != node]
    pairs, before = isolated(node, fault.cluster.numbers), links.held
    if not peers:
        return
    pollers = [asyncio.ensure_future(_wait_for_later_term(fault, number, led)) for number in peers]
    links.cut(pairs)
    try:
        await asyncio.wait(pollers, timeout=fault.remaining_s, return_when=asyncio.FIRST_COMPLETED)
        if links.held > before:
            fault.prove(f"{links.held - before} bytes to and from node {node} had to wait")
    finally:
        links.restore(pairs)
        for task in pollers:
            task.cancel()
        await asyncio.gather(*pollers, return_exceptions=True)
    await fault.wait_until_end()


async def _wait_for_later_term(fault: FaultContext, number: int, led: Mapping[int, int]) -> None:
    """Waits until a node leads one of the groups in `led` in a later term than the one given."""
    async for replicas in poll_replicas(fault.cluster.admin, number):
        if any(r.is_leader and r.term > led.get(r.group, r.term) for r in replicas):
            return


async def partition_halves(fault: FaultContext) -> None:
    """Separates a minority from a majority. Clients reach both sides."""
    await cut(fault, halves(fault.cluster.numbers, fault.rng))


async def partition_ring(fault: FaultContext) -> None:
    """Arranges the nodes in a ring, in which each receives only from its neighbours."""
    await cut(fault, ring(fault.pick_healthy(len(fault.cluster.numbers)) or fault.cluster.numbers))


async def partition_bridge(fault: FaultContext) -> None:
    """Splits the cluster into two sides that are connected only through one node."""
    await cut(fault, bridge(fault.cluster.numbers, fault.rng))


async def partition_one_way(fault: FaultContext) -> None:
    """Blocks either all incoming or all outgoing peer traffic of the leader."""
    node = await fault.leader()
    await cut(fault, one_way(node, fault.cluster.numbers, deaf=fault.rng.random() < 0.5))


async def partition_clients(fault: FaultContext) -> None:
    """Separates the leader from clients, but not from its peers. Requests wait on the way until the end."""
    await cut(fault, between({await fault.leader()}, {CLIENTS}))


async def partition_flapping(fault: FaultContext) -> None:
    """Repeatedly cuts off the current leader and reconnects it."""
    links = fault.cluster.links
    while fault.remaining_s > 0:
        node, before = await fault.leader(), links.held
        pairs = isolated(node, fault.cluster.numbers)
        links.cut(pairs)
        try:
            await asyncio.sleep(min(fault.rng.uniform(*FLAP_S), fault.remaining_s))
        finally:
            links.restore(pairs)
        if links.held > before:
            fault.prove(f"{links.held - before} bytes to and from node {node} had to wait")
        await asyncio.sleep(min(fault.rng.uniform(*FLAP_S), fault.remaining_s))
