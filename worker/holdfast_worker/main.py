"""Runs the worker process: opens its HTTP port and handles the signals that stop it."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
from typing import Final

from holdfast._shared import host_port

from holdfast_worker import monitoring
from holdfast_worker.config import ConfigError
from holdfast_worker.worker import WorkerProcess

DEFAULT_HTTP: Final = ("127.0.0.1", 7600)
STOP_S: Final = 15.0

log = logging.getLogger(__name__)


async def run_until_signal(worker: WorkerProcess, http: tuple[str, int] | None) -> None:
    """Runs the worker until SIGINT or SIGTERM.

    If `http` is None, the default address is used when it is free. Raises ConfigError or HoldfastError if the
    worker cannot start.
    """
    logging.getLogger("holdfast").setLevel(logging.WARNING)  # or every attempt would log its connection
    host, port = http or DEFAULT_HTTP
    async with contextlib.AsyncExitStack() as stack:
        try:
            await monitoring.serve(worker, host, port, stack)
        except OSError as error:
            cause = str(error.strerror or error).rpartition(": ")[2]  # asyncio repeats the address
            address = host_port.join(host, port)
            text = f"cannot serve health and metrics on {address}: {cause}; choose another --http"
            if http:
                raise ConfigError(text) from None
            log.warning("worker.no_http problem=%r", text)
        loop, running = asyncio.get_running_loop(), asyncio.create_task(worker.run())
        is_stopping = False  # `running.cancelling()` would also count a timeout inside the task

        def stop() -> None:
            nonlocal is_stopping
            if is_stopping:
                _abandon(worker)
            is_stopping = True
            log.info("worker.stopping")
            running.cancel()
            loop.call_later(STOP_S, _abandon, worker)

        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, stop)
        loop.add_signal_handler(signal.SIGHUP, lambda: None)  # the configuration is reloaded continually
        await asyncio.wait([running])
        if not running.cancelled():
            running.result()


def _abandon(worker: WorkerProcess) -> None:
    """Exits immediately, because Python would wait for hung threads. The leases expire, as after a kill."""
    log.error("worker.abandons jobs=%s", ",".join(worker.holders) or "none")
    os._exit(1)
