"""Runs `holdfast dev` as a process, from this checkout or from another installation."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from holdfast_chaos.cluster import layout

CLI = [sys.executable, "-m", "holdfast_cli"]
START_WITHIN_S = 60
STOP_WITHIN_S = 30
HTTP_ABOVE = 100
DEVICES_ABOVE = 300


def free_base_port(nodes: int = 3) -> int:
    """A --base-port with reserved ports for gRPC, HTTP and devices of each node."""
    offsets = (0, HTTP_ABOVE, DEVICES_ABOVE)
    return layout.free_base_port(above + node for above in offsets for node in range(nodes))


class Dev:
    """A running `holdfast dev`."""

    def __init__(
        self, process: subprocess.Popen[str], facts: dict, endpoints: str, command: Sequence[str]
    ) -> None:
        self.process = process
        self.facts = facts
        self.endpoints = endpoints
        self.command = command

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs a command against the cluster."""
        return subprocess.run(
            [*self.command, *arguments],
            env={**os.environ, "HOLDFAST_ENDPOINTS": self.endpoints},
            capture_output=True,
            text=True,
            check=False,
            timeout=60,
        )

    def json(self, *arguments: str):
        """Runs a command with -o json and returns its document."""
        done = self.run(*arguments, "-o", "json")
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def said(self, words: str) -> str:
        """The next line on stderr with this text."""
        for line in self.process.stderr:
            if words in line:
                return line
        raise AssertionError(f"it ended without saying {words!r}")

    def stop(self, number: signal.Signals = signal.SIGINT) -> str:
        """Stops the cluster with Ctrl-C. Returns the rest of its stderr."""
        self.process.send_signal(number)
        _, said = self.process.communicate(timeout=STOP_WITHIN_S)
        assert self.process.returncode == 0, said
        return said


@contextmanager
def dev(data: Path, base: int, *options: str, command: Sequence[str] = CLI) -> Iterator[Dev]:
    """Starts `holdfast dev -o json` and waits for its document.

    command: the `holdfast` to run.
    """
    process = subprocess.Popen(
        [*command, "dev", "--data", str(data), "--base-port", str(base), "-o", "json", *options],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )
    with process:
        try:
            line = process.stdout.readline()
            assert line, process.stderr.read()
            yield Dev(process, json.loads(line), f"127.0.0.1:{base}", command)
        finally:
            if process.poll() is None:
                process.send_signal(signal.SIGTERM)
                try:
                    process.communicate(timeout=STOP_WITHIN_S)
                finally:
                    process.kill()
