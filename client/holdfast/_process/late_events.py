"""Keeps the last events of closed gRPC channels from causing tracebacks in a later event loop.

grpcio reports the end of each cancelled read or write a moment after `close` has returned. It has one queue
of such events for the process, and any loop that uses gRPC passes them on. If the loop of an event is closed
by then, as after `asyncio.run`, the other loop logs "Event loop is closed".
"""

from __future__ import annotations

import logging

import grpc

from holdfast._process import fork_guard


async def wait_for_them() -> None:
    """Call this after closing channels. It puts an event of its own behind theirs, and waits for it."""
    if fork_guard.has_inherited_grpc():
        return
    logging.getLogger("asyncio").addFilter(_is_not_late_event)  # a logger takes the same filter only once
    async with grpc.aio.insecure_channel("127.0.0.1:1") as channel:  # without calls it never connects
        await channel.wait_for_state_change(grpc.ChannelConnectivity.READY)  # it is in another state


def _is_not_late_event(record: logging.LogRecord) -> bool:
    """On a busy machine a thread of grpcio can be later still. It offers no way to wait for that."""
    problem = record.exc_info[1] if record.exc_info else None
    is_for_closed_loop = isinstance(problem, RuntimeError) and str(problem) == "Event loop is closed"
    return not (is_for_closed_loop and "PollerCompletionQueue._handle_events" in str(record.msg))
