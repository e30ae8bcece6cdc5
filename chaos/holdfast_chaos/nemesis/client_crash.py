"""Clients that crash, some in the middle of an operation. New clients continue with their tokens."""

from __future__ import annotations

import asyncio

from holdfast_chaos.nemesis.fault_context import FaultContext


async def client_crash(fault: FaultContext) -> None:
    """Crashes a third of the clients and replaces them."""
    count = max(1, len(fault.clients) // 3)
    chosen = fault.rng.sample(fault.clients, min(count, len(fault.clients)))
    interrupted = await asyncio.gather(*(client.crash() for client in chosen))
    fault.prove(f"{len(chosen)} clients ended, {sum(interrupted)} in the middle of an operation")
    await fault.wait_until_end()
