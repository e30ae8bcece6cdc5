"""Accepts commands to a running node over a local socket: one JSON object per line, one answer per line.

    {"do": "slow", "seconds": 0.2}                 each sync takes this much longer; "inf": until healed
    {"do": "error", "operation": "sync", "errno": 5}   syncs fail, up to the next one of the WAL
    {"do": "full", "is": true}                     no file can be created
    {"do": "point", "at": "after write wal", "stall_s": 0}   the process ends there, or stops for this time
    {"do": "power_off", "torn": true}              unsynced data is lost, and the process ends
    {"do": "lie"}                                  syncs report success but keep nothing
    {"do": "clock", "jump_ms": 60000, "drift": 0.1}    changes the wall clock
    {"do": "clock"}                                corrects the wall clock
    {"do": "healed"}                               removes all faults
    {"do": "facts"}                                how often each fault took effect

The socket is abstract and named by the node's port, so its name is never too long and leaves no file. A
separate thread serves it, so it works even if the node's event loop is blocked.
"""

from __future__ import annotations

import json
import os
import socketserver
import threading
from collections.abc import Callable
from typing import Any

from holdfast_chaos.cluster.control_client import name_of
from holdfast_chaos.node.faulty_disk import KILLED_STATUS, DiskFaults, Failpoint, FaultyDisk, SkewedTime
from holdfast_chaos.node.unsynced_disk import UnsyncedDisk


class Control:
    """Applies the harness's commands to a node's disk and wall clock."""

    def __init__(
        self, disk: FaultyDisk, clock: SkewedTime, end: Callable[[], None] = lambda: os._exit(KILLED_STATUS)
    ) -> None:
        """Creates a controller that calls `end` to exit the process after a simulated power loss."""
        self._disk = disk
        self._clock = clock
        self._end = end

    def execute(self, command: dict[str, Any]) -> dict[str, Any]:
        """Executes a command and returns the response.

        Raises KeyError or ValueError if the command is invalid.
        """
        faults = self._disk.faults
        match command["do"]:
            case "slow":
                faults.slow_s = float(command["seconds"])
            case "error":
                faults.errors[command["operation"]] = int(command["errno"])
            case "full":
                faults.is_full = bool(command["is"])
            case "point":
                faults.stall_s = float(command.get("stall_s", 0.0))
                faults.point = Failpoint.named(command["at"])
            case "power_off":
                self._power_off(torn=bool(command.get("torn")))
            case "lie":
                self._forgetful().lies = True
            case "clock":
                self._set_clock(command)
            case "healed":
                self._disk.faults = DiskFaults(fired=faults.fired)
                self._clock.right()
            case "facts":
                pass
            case other:
                raise ValueError(f"unknown command {other!r}")
        return {"fired": dict(faults.fired), "clock_offset_ms": self._clock.offset_ms}

    def _set_clock(self, command: dict[str, Any]) -> None:
        if "jump_ms" in command or "drift" in command:
            self._clock.change(
                jump_ms=float(command.get("jump_ms", 0.0)), drift=float(command.get("drift", 0.0))
            )
        else:
            self._clock.right()

    def _forgetful(self) -> UnsyncedDisk:
        under = self._disk.under
        if not isinstance(under, UnsyncedDisk):
            raise ValueError("this node's disk keeps unsynced data")  # noqa: TRY004 - the command is wrong, not a type
        return under

    def _power_off(self, *, torn: bool) -> None:
        disk = self._forgetful()
        try:
            disk.power_off(torn=torn and not disk.lies)
        finally:
            self._end()


class _Handler(socketserver.StreamRequestHandler):
    """Serves one connection, writing one line of response for each command."""

    server: _Server

    def handle(self) -> None:
        for line in self.rfile:
            try:
                answer = self.server.control.execute(json.loads(line))
            except (KeyError, ValueError, TypeError) as error:
                answer = {"error": f"{type(error).__name__}: {error}"}
            self.wfile.write(json.dumps(answer).encode() + b"\n")
            self.wfile.flush()


class _Server(socketserver.ThreadingUnixStreamServer):
    daemon_threads = True

    def __init__(self, name: str, control: Control) -> None:
        self.control = control
        super().__init__(name, _Handler)


def serve(port: int, control: Control) -> Callable[[], None]:
    """Starts the control server in a separate thread, and returns a function that stops it."""
    server = _Server(name_of(port), control)
    threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.1}, daemon=True).start()

    def stop() -> None:
        server.shutdown()
        server.server_close()

    return stop
