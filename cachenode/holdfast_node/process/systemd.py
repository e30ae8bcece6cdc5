"""Sends startup reports (readiness.py) from a node to its host's supervisor, and on to systemd.

Without NOTIFY_SOCKET, as under a unit of Type=exec or in a container, nothing is observed or sent.

Invariant: only the service's main process talks to systemd, as NotifyAccess=main demands. The variable is
removed from its environment, so no child inherits it.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import resource
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final

from holdfast._redaction import redact
from holdfast._shared import system
from holdfast_raft.consensus.group import Group

from holdfast_node.monitoring.health import NodeCondition
from holdfast_node.process.readiness import HostStart, Report, Stage, judge

log = logging.getLogger(__name__)

POLL_S: Final = 0.25
"""The interval at which a starting node is polled."""
SEND_S: Final = 1.0
_SUPERVISOR: Final = "_HOLDFAST_SUPERVISOR_FD"  # not a flag, which an older release might not know
_TEXT_CHARACTERS_MAX: Final = 2000
_MESSAGE_BYTES_MAX: Final = 65_536


class Reporter:
    """Observes and reports the start of one node.

    Attributes:
        is_heard: Whether anybody receives the reports.
        stopping: The function to call when the node begins to shut down.
    """

    def __init__(
        self, send: Callable[[Report], None] | None = None, stopping: Callable[[], None] = lambda: None
    ) -> None:
        self.is_heard = send is not None
        self.stopping = stopping
        self._send = send

    def report(self, stage: Stage, text: str, *, has_progressed: bool = False) -> None:
        """Reports the node's present stage."""
        if self._send is not None:
            self._send(Report(stage, redact(text)[:_TEXT_CHARACTERS_MAX], has_progressed))

    @contextlib.contextmanager
    def loading(self) -> Iterator[None]:
        """Reports disk reads and CPU use as progress while the `with` block runs.

        The block must not send reports itself. A thread does the polling, because a long read may block the
        event loop.
        """
        if not self.is_heard:
            yield
            return
        loaded, text = threading.Event(), "loading its data"

        def look() -> None:
            before = _work_done()
            while not loaded.wait(POLL_S):
                if (work := _work_done()) != before:
                    self.report(Stage.STARTING, text, has_progressed=True)
                before = work

        self.report(Stage.STARTING, text, has_progressed=True)
        thread = threading.Thread(target=look, name="holdfast-loading", daemon=True)
        thread.start()
        try:
            yield
        finally:
            loaded.set()
            thread.join()

    async def follow(
        self,
        get_condition: Callable[[], NodeCondition],
        groups: Mapping[int, Group],
        is_open: Callable[[], bool],
        stopping: asyncio.Event,
    ) -> None:
        """Reports the startup progress until the node has caught up and is serving.

        `is_open` tells whether its main port is open.
        """
        applied: dict[int, int] = {}
        while not stopping.is_set():
            condition = get_condition()
            # A replica knows the age of its state once it has applied what a leader had committed.
            unproven = [each for each in condition.replicas if groups[each.group].staleness_ms() is None]
            before, applied = applied, {each.group: groups[each.group].applied_index for each in unproven}
            advancing = {
                group
                for group, index in applied.items()
                if index > before.get(group, index) or groups[group].is_receiving()
            }
            # On a slow link, a replica gets its data before it hears that its leader has a majority.
            behind = advancing | {each.group for each in unproven if each.has_quorum}
            if is_open():
                report = judge(condition, behind, has_progressed=bool(advancing))
            else:
                report = Report(Stage.STARTING, "applying its log", bool(advancing))
            self.report(report.stage, report.text, has_progressed=report.has_progressed)
            if report.stage is Stage.SERVING:
                return
            await asyncio.sleep(POLL_S)


def _work_done() -> tuple[int, int]:
    """Returns the disk blocks read and the whole CPU seconds used, as a measure of progress.

    An idle process takes many minutes to use another CPU second.
    """
    return resource.getrusage(resource.RUSAGE_SELF).ru_inblock, int(system.process_cpu())


def _pop_address() -> str:
    """Removes systemd's socket address from the environment and returns it, or '' if there is none."""
    address = os.environ.pop("NOTIFY_SOCKET", "")
    return f"\0{address[1:]}" if address.startswith("@") else address  # @ marks an abstract socket


def _notify(address: str, message: str) -> None:
    if not address:
        return
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
            channel.settimeout(SEND_S)
            channel.sendto(message.encode(errors="replace"), address)
    except OSError as error:
        log.warning("host.notify_failed: cannot send %r to NOTIFY_SOCKET %r: %s", message, address, error)


def reporter(process: int | None) -> Reporter:
    """Creates this process's reporter.

    `process` is its number under a supervisor, or None if it runs alone.
    """
    if process is None:
        address = _pop_address()
        start = HostStart(1, system.monotonic, partial(_notify, address))
        return Reporter(partial(start.record, 1), start.stopping) if address else Reporter()
    if (descriptor := os.environ.pop(_SUPERVISOR, None)) is None:
        return Reporter()
    os.set_inheritable(int(descriptor), False)

    def send(report: Report) -> None:
        message = json.dumps([process, report.stage.name, report.text, report.has_progressed])
        with contextlib.suppress(OSError):  # the supervisor has ended, so this process is about to
            os.write(int(descriptor), message.encode())

    return Reporter(send)


class Inbox:
    """Receives the nodes' reports in the supervisor, and passes them to `start` until it is closed.

    Attributes:
        start: Combines the reports and notifies systemd.
        for_child: The extra arguments with which to create a node's process.
    """

    def __init__(self, processes: int) -> None:
        address = _pop_address()
        self.start = HostStart(processes, system.monotonic, partial(_notify, address))
        self._own, self._theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._own.setblocking(False)
        descriptor = self._theirs.fileno()
        self.for_child: dict[str, Any] = {}
        if address:
            self.for_child = {"pass_fds": [descriptor], "env": {**os.environ, _SUPERVISOR: str(descriptor)}}
        asyncio.get_running_loop().add_reader(self._own, self.read)

    def read(self) -> None:
        """Reads the nodes' pending startup reports from the socket, and passes them to `start`."""
        with contextlib.suppress(BlockingIOError):
            while True:
                process, stage, text, has_progressed = json.loads(self._own.recv(_MESSAGE_BYTES_MAX))
                self.start.record(process, Report(Stage[stage], text, has_progressed))

    def close(self) -> None:
        """Closes the sockets, after which further reports are lost."""
        asyncio.get_running_loop().remove_reader(self._own)
        self._own.close()
        self._theirs.close()
