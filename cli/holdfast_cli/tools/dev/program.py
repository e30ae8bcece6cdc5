"""Runs the user's command of `holdfast dev -- COMMAND`, as a shell would.

The command gets the standard streams and the signals, and the cluster serves until it has ended, so that a
test's teardown still works after Ctrl-C.

At a terminal it stays in our process group, because a debugger must be able to read from the terminal.
Without one it gets a group of its own, and whatever it leaves running there is killed when it ends.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import signal
from collections.abc import Mapping, Sequence
from typing import Final

from holdfast_cli.commands import CommandError

GRACE_S: Final = 10.0
"""After SIGTERM or SIGHUP, the command has this long to end. It may ignore Ctrl-C, as a prompt does."""
CANNOT_RUN, NOT_FOUND = 126, 127  # a shell's exit statuses


class Program:
    """One run of the command.

    Attributes:
        status: as a shell gives it, so 128 + N after signal N. None: it has not ended.
    """

    def __init__(self, words: Sequence[str]) -> None:
        """Raises CommandError if there is no such program."""
        if shutil.which(words[0], os.F_OK) is None:
            raise CommandError(f"there is no program {words[0]!r} to run: check its name and PATH", NOT_FOUND)
        self.status: int | None = None
        self._words = words
        self._process: asyncio.subprocess.Process | None = None
        self._has_own_group = _foreground_group() is None

    @property
    def has_started(self) -> bool:
        return self._process is not None

    async def run(self, environment: Mapping[str, str]) -> None:
        """Returns when it has ended. If cancelled, it kills the command. Raises CommandError."""
        try:
            self._process = await asyncio.create_subprocess_exec(
                *self._words, env=environment, process_group=0 if self._has_own_group else None
            )
        except OSError as problem:
            raise CommandError(f"cannot run {self._words[0]!r}: {problem.strerror}", CANNOT_RUN) from None
        try:
            await self._process.wait()
        finally:
            self._send(signal.SIGKILL)
            code = await self._process.wait()
            self.status = code if code >= 0 else 128 - code

    def pass_on(self, number: int) -> None:
        """Gives the command a signal that this process has received."""
        if number != signal.SIGINT:
            self._send(number)
            asyncio.get_running_loop().call_later(GRACE_S, self._send, signal.SIGKILL)
        elif _foreground_group() != os.getpgrp():  # otherwise the terminal has sent it to the command too
            self._send(number)

    def _send(self, number: int) -> None:
        if self._process is None or self.status is not None:
            return
        # macOS refuses to signal a group that has only zombies.
        with contextlib.suppress(ProcessLookupError, PermissionError):
            if self._has_own_group:
                os.killpg(self._process.pid, number)
            else:
                self._process.send_signal(number)


def _foreground_group() -> int | None:
    """The process group that gets Ctrl-C. None: this process has no terminal."""
    try:
        with open("/dev/tty", "rb", buffering=0) as terminal:  # noqa: PTH123
            return os.tcgetpgrp(terminal.fileno())
    except OSError:
        return None
