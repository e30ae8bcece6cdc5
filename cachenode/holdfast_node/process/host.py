"""Runs several nodes on one host, each in its own process, and starts and stops them together.

If the first node exits, the others stop too and the host exits with its status, as a single node would. Any
other node is restarted, because it cannot join before the cluster has a majority. No node outlives this
process, which is the only one that talks to systemd.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import sys
import threading
from asyncio.subprocess import PIPE, Process
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from holdfast._shared import children, host_port

from holdfast_node.config import Config, ConfigError, processes
from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.network.listener import PortInUseError
from holdfast_node.network.server import reserve_shared
from holdfast_node.node.data_directory import NODE
from holdfast_node.process.readiness import Report, Stage
from holdfast_node.process.systemd import Inbox

log = logging.getLogger(__name__)

HEAD_START_S = 1.0
"""How long the other nodes wait after the first node is started."""
PAUSE_LAST_S = 30.0
STOP_S = 20.0
"""How long a process may take to stop before it is killed."""
_UNUSED_ID = 65_535


def run(config: Config, arguments: Sequence[str]) -> int:
    """Runs the host's nodes until SIGTERM or SIGINT, and returns the exit status. Raises ConfigError."""
    if not shares_certificate(config):
        message = "the nodes of a host share a certificate: issue it with `holdfast certs node`, without --id"
        raise ConfigError("processes", message)
    with _owning_shared_port(config):
        return asyncio.run(_supervise(config, arguments))


async def _supervise(config: Config, arguments: Sequence[str]) -> int:
    stopping = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stopping.set)
    started: dict[int, Process] = {}
    inbox = Inbox(config.processes)

    async def start(process: int) -> Process:
        command = [sys.executable, "-P", "-m", "holdfast_node", *arguments, "--process", str(process)]
        started[process] = await asyncio.create_subprocess_exec(
            *command, stdin=PIPE, process_group=0, **inbox.for_child
        )
        return started[process]

    def died(process: int, child: Process, pause_s: float) -> None:
        message = "host.process_ended process=%d status=%d: it starts again in %g s"
        log.error(message, process, _status(child), pause_s)
        inbox.read()  # pick up the process's final reports
        has_data = (processes.of_host(config)[process - 1].data_dir / NODE).exists()
        if has_data or config.seeds or inbox.start.serves(1):
            inbox.start.ended(process, _status(child))
        else:  # without seeds, an empty node ends instead of waiting
            text = "ended, and is restarting: it cannot join before the cluster has a majority"
            inbox.start.record(process, Report(Stage.SIDELINED, text))

    async def keep_running(process: int) -> None:
        await children.ends_before(asyncio.sleep(HEAD_START_S), stopping)
        await children.keep_running(partial(start, process), partial(died, process), stopping, PAUSE_LAST_S)

    async with asyncio.TaskGroup() as tasks:
        for process in range(2, config.processes + 1):
            tasks.create_task(keep_running(process))
        first = await start(1)
        if await children.ends_before(first.wait(), stopping):
            log.error("host.process_ended process=1 status=%d: the others stop too", _status(first))
            inbox.read()
            inbox.start.ended(1, _status(first))
        inbox.start.stopping()
        stopping.set()
    for child in started.values():
        assert child.stdin is not None, "it was asked for"
        child.stdin.close()
    await children.reap(started.values(), STOP_S, asyncio.Event())
    inbox.close()
    return _status(first)


def shares_certificate(config: Config) -> bool:
    """Returns whether the additional nodes could use the first node's certificate.

    Raises ConfigError if the first node cannot use it either.
    """
    if config.tls is not None:
        NodeCertificates(config)
        try:
            NodeCertificates(replace(config, node=_UNUSED_ID))
        except ConfigError:
            return False
    return True


def _owning_shared_port(config: Config) -> contextlib.ExitStack:
    address = host_port.with_port(config.address, config.shared_port)
    try:
        return reserve_shared(address) if config.shared_port else contextlib.ExitStack()
    except PortInUseError as error:
        raise ConfigError("", str(error)) from None


def _status(ended: Process) -> int:
    """Returns a process's exit status as a shell would report it."""
    assert ended.returncode is not None
    return ended.returncode if ended.returncode >= 0 else 128 - ended.returncode


def end_with_parent() -> None:
    """Makes this node's process shut down when the supervisor closes its standard input."""

    def wait() -> None:
        os.read(sys.stdin.fileno(), 1)
        os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=wait, name="holdfast-parent", daemon=True).start()
