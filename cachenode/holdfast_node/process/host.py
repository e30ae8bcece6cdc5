"""Runs several nodes on one host, each in a process, and starts and stops them together.

If the first node ends, all end with its status, as a single node would. A further one is started again: it
cannot join before the cluster has a majority. No node outlives this process.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import sys
import threading
from collections.abc import Sequence
from dataclasses import replace

from holdfast_node.config import Config, ConfigError
from holdfast_node.network.certificates import NodeCertificates

log = logging.getLogger(__name__)

RESTART_S_MIN, RESTART_S_MAX = 1.0, 30.0
STOP_S = 20.0
"""A process that has not stopped by then is killed."""
_UNUSED_ID = 65_535


async def run(config: Config, arguments: Sequence[str]) -> int:
    """Runs until SIGTERM or SIGINT, and returns the exit status. Raises ConfigError."""
    _check_certificate(config)
    stopping = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stopping.set)
    async with asyncio.TaskGroup() as tasks:
        for process in range(2, config.processes + 1):
            tasks.create_task(_keep_running(arguments, process, stopping))
        status = await _run_one(arguments, 1, stopping)
        if not stopping.is_set():
            log.error("host.process_ended process=1 status=%d: the others stop too", status)
        stopping.set()
    return status


def _check_certificate(config: Config) -> None:
    if config.tls is not None:
        NodeCertificates(config)
        try:
            NodeCertificates(replace(config, node=_UNUSED_ID))
        except ConfigError:
            message = (
                "the nodes of a host share a certificate: issue it with `holdfast certs node`, without --id"
            )
            raise ConfigError("processes", message) from None


async def _keep_running(arguments: Sequence[str], process: int, stopping: asyncio.Event) -> None:
    loop, pause = asyncio.get_running_loop(), RESTART_S_MIN
    while not await _is_set_within(stopping, pause):
        began = loop.time()
        status = await _run_one(arguments, process, stopping)
        pause = RESTART_S_MIN if loop.time() - began > RESTART_S_MAX else min(2 * pause, RESTART_S_MAX)
        if not stopping.is_set():
            log.error(
                "host.process_ended process=%d status=%d: it starts again in %d s", process, status, pause
            )


async def _is_set_within(event: asyncio.Event, seconds: float) -> bool:
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(event.wait(), seconds)
    return event.is_set()


async def _run_one(arguments: Sequence[str], process: int, stopping: asyncio.Event) -> int:
    command = [sys.executable, "-P", "-m", "holdfast_node", *arguments, "--process", str(process)]
    child = await asyncio.create_subprocess_exec(*command, stdin=asyncio.subprocess.PIPE, process_group=0)

    async def stop() -> None:
        assert child.stdin is not None, "it was asked for"
        await stopping.wait()
        child.stdin.close()
        await asyncio.sleep(STOP_S)
        child.kill()

    stopped = asyncio.create_task(stop())
    status = await child.wait()
    stopped.cancel()
    return status if status >= 0 else 128 - status


def end_with_parent() -> None:
    """In a node's process: shuts it down when its standard input is closed."""

    def wait() -> None:
        os.read(sys.stdin.fileno(), 1)
        os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=wait, name="holdfast-parent", daemon=True).start()
