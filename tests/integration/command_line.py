"""Runs the `holdfast` command as a process and returns its exit status, stdout and stderr."""

from __future__ import annotations

import json
import os
import pty
import re
import select
import shlex
import signal
import subprocess
import sys
import termios
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple, Self

from tests import warm

COMMAND = (sys.executable, "-m", "holdfast_cli")
WITHIN_S = 60
_CONTROLS = re.compile(r"\x1b\[[0-9;?]*[a-zA-Z]")


class Done(NamedTuple):
    """A command that has ended."""

    status: int
    out: str
    err: str

    def json(self) -> Any:
        return json.loads(self.out)

    def lines(self) -> list[Any]:
        """The output as JSON Lines."""
        return [json.loads(line) for line in self.out.splitlines()]


class Holdfast:
    """The command with its endpoints set."""

    def __init__(self, endpoints: str) -> None:
        self.environment = {**os.environ, "HOLDFAST_ENDPOINTS": endpoints, "NO_COLOR": "1"}

    def __call__(self, *arguments: str, stdin: str = "") -> Done:
        return _ended(self.begin(*arguments, stdin=subprocess.PIPE), stdin)

    def json(self, *arguments: str, stdin: str = "") -> Any:
        """Runs a command that must succeed and returns its JSON."""
        done = self(*arguments, "-o", "json", stdin=stdin)
        assert done.status == 0, done
        return done.json()

    def shell(self, line: str) -> None:
        """Runs a line of bash in which `holdfast` is the command. All its commands must succeed."""
        function = f'set -e -o pipefail; holdfast() {{ {shlex.join(COMMAND)} "$@"; }}'
        done = subprocess.run(
            ["bash", "-c", f"{function}\n{line}"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=WITHIN_S,
            check=False,
            env=self.environment,
        )
        assert done.returncode == 0, done

    def begin(self, *arguments: str, stdin: int = subprocess.DEVNULL) -> subprocess.Popen[str]:
        """Starts a command that runs until `end` stops it."""
        return warm.Popen(
            [*COMMAND, *arguments],
            imports=warm.COMMAND,
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env=self.environment,
        )


def end(running: subprocess.Popen[str], number: signal.Signals = signal.SIGINT) -> Done:
    """Sends a signal to a command started with `begin`, and waits until it ends. Kills it if it does not."""
    if running.poll() is None:
        running.send_signal(number)
    return _ended(running)


def _ended(running: subprocess.Popen[str], stdin: str | None = None) -> Done:
    try:
        out, err = running.communicate(stdin, timeout=WITHIN_S)
    except BaseException:  # also the timeout of the test
        end_by_force(running)
        raise
    return Done(running.returncode, out, err)


def end_by_force(running: subprocess.Popen[str]) -> None:
    """Kills the commands that a test left running."""
    if running.poll() is None:
        running.kill()
    running.communicate()


def config_of(home: Path, node: int) -> Path:
    """The path of a node's configuration, in `holdfast dev` and in the tests' clusters."""
    return home / f"node-{node}" / "config.toml"


class Terminal:
    """A command at a terminal of its own."""

    def __init__(self, holdfast: Holdfast, state: Path, *arguments: str) -> None:
        self._ours, theirs = pty.openpty()
        termios.tcsetwinsize(theirs, (40, 120))
        self.process = subprocess.Popen(
            ["setsid", "--ctty", "--wait", *COMMAND, *arguments],  # so that Ctrl-C reaches the command
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            env={
                **holdfast.environment,
                "TERM": "xterm",
                "XDG_STATE_HOME": str(state),
                "PROMPT_TOOLKIT_NO_CPR": "1",
            },
        )
        os.close(theirs)
        self._unread = ""

    def type(self, text: str) -> None:
        os.write(self._ours, text.encode())

    def expect(self, text: str) -> None:
        """Reads until the command has written this text, colours and cursor movements aside."""
        deadline = time.monotonic() + WITHIN_S
        while text not in (plain := _CONTROLS.sub("", self._unread)):
            ready, _, _ = select.select([self._ours], [], [], max(0, deadline - time.monotonic()))
            assert ready, f"{text!r} is not in {plain!r}"
            self._unread += os.read(self._ours, 65536).decode(errors="replace")
        self._unread = plain.partition(text)[2]

    def rest(self) -> str:
        """Reads until the command has ended; returns what it wrote, colours and cursor movements aside."""
        with suppress(OSError):  # the end of a terminal
            while data := os.read(self._ours, 65536):
                self._unread += data.decode(errors="replace")
        self.process.wait()
        return _CONTROLS.sub("", self._unread)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.process.poll() is None:
            self.process.kill()
        self.process.wait()
        os.close(self._ours)
