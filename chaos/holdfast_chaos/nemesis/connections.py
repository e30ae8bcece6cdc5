"""Bad networks: delays, resets and half-open connections."""

from __future__ import annotations

import asyncio
from typing import Final

from holdfast_chaos.cluster.links import CLIENTS
from holdfast_chaos.nemesis.fault_context import FaultContext

RESET_EVERY_S: Final = 0.3
SLOW_BYTES_PER_S: Final = 256 << 10


async def delay(fault: FaultContext) -> None:
    """Delays peer traffic by tens of ms, and sometimes also delays clients or limits bandwidth."""
    links = fault.cluster.links
    parties = list(fault.cluster.numbers) + ([CLIENTS] if fault.rng.random() < 0.3 else [])
    shaped = [links(a, b) for a in parties for b in parties if a != b]
    late_s = fault.rng.uniform(0.005, 0.06)
    slow = SLOW_BYTES_PER_S if fault.rng.random() < 0.3 else 0
    before = sum(link.passed for link in shaped)
    try:
        for link in shaped:
            link.change(delay_s=late_s, jitter_s=late_s / 2, bytes_per_s=slow)
        await fault.wait_until_end()
        passed = sum(link.passed for link in shaped) - before
        if passed:
            fault.prove(f"{passed} bytes passed {late_s * 1000:.0f} ms late or later")
    finally:
        for link in shaped:
            link.change(delay_s=0.0, jitter_s=0.0, bytes_per_s=0)


async def reset(fault: FaultContext) -> None:
    """Repeatedly resets all connections to a random node, including those from clients."""
    while fault.should_continue:
        for number in fault.pick_healthy(1):
            count = fault.cluster.proxies[number].reset()
            if count:
                fault.prove(f"{count} connections to node {number} were reset")
        await asyncio.sleep(RESET_EVERY_S)


async def half_open(fault: FaultContext) -> None:
    """Drops the leader's side of its connections without telling the other side; resets them at the end."""
    number = await fault.leader()
    proxy = fault.cluster.proxies[number]
    left = set(proxy.connections)
    try:
        while not (count := proxy.forget_far_ends()) and fault.should_continue:
            await asyncio.sleep(0.05)  # another fault closed them; they will be opened again
            left |= proxy.connections
        if count:
            fault.prove(f"{count} connections to node {number} were left half open")
        await fault.wait_until_end()
    finally:
        proxy.reset(of=left.__contains__)
