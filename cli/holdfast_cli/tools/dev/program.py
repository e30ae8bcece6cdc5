"""Runs the user's command of `holdfast dev -- COMMAND`, as a shell would.

The command gets the standard streams and the signals, and the cluster serves until it has ended, so that a
test's teardown still works after Ctrl-C.

It has a process group of its own. So each signal reaches it once, and whatever it leaves running there is
killed when it ends. It gets the terminal when it first needs it, as a debugger does. Until then a pager in
the same pipeline can use the terminal.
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
    """One run of the user's command.

    Attributes:
        status: The exit status as a shell reports it (128 + N after signal N), or None until the command
            ends.
        died_of_ctrl_c: Whether SIGINT ended the command.
    """

    def __init__(self, words: Sequence[str]) -> None:
        """Checks that the program exists, and raises CommandError if it does not."""
        if shutil.which(words[0], os.F_OK) is None:
            advice = "check its name and PATH. For a shell command line, write -- sh -c 'LINE'"
            raise CommandError(f"there is no program {words[0]!r} to run: {advice}", NOT_FOUND)
        self.status: int | None = None
        self.died_of_ctrl_c = False
        self._words = words
        self._group = 0  # also the id of its first process
        self._status_if_cancelled = 0

    @property
    def is_running(self) -> bool:
        return bool(self._group) and self.status is None

    async def run(self, environment: Mapping[str, str]) -> None:
        """Runs the command to its end, or kills it if the task is cancelled.

        Raises CommandError if the command cannot start.
        """
        loop, changed = asyncio.get_running_loop(), asyncio.Event()
        loop.add_signal_handler(signal.SIGCHLD, changed.set)
        self._start(environment)
        self._pass_on_terminal_signals()
        try:
            while self.status is None:
                pid, wait_status = os.waitpid(self._group, os.WNOHANG | os.WUNTRACED)  # noqa: ASYNC222
                if not pid:
                    await changed.wait()
                    changed.clear()
                elif os.WIFSTOPPED(wait_status):
                    self._follow_stop(os.WSTOPSIG(wait_status))
                else:
                    self._finish(wait_status)
        finally:
            if self.status is None:
                self._send(signal.SIGKILL)
                self._finish(os.waitpid(self._group, 0)[1])  # noqa: ASYNC222 - it is about to end

    def pass_on(self, number: int) -> None:
        """Forwards a signal that this process has received to the command."""
        self._send(number)
        self._send(signal.SIGCONT)
        if number in (signal.SIGTERM, signal.SIGHUP):
            self._status_if_cancelled = 128 + number  # even if it exits cleanly, its work is not done
            asyncio.get_running_loop().call_later(GRACE_S, self._send, signal.SIGKILL)

    def _start(self, environment: Mapping[str, str]) -> None:
        ignored_by_python = (signal.SIGPIPE, signal.SIGXFSZ)
        try:
            self._group = os.posix_spawnp(
                self._words[0], list(self._words), environment, setpgroup=0, setsigdef=ignored_by_python
            )
        except OSError as error:
            raise CommandError(f"cannot run {self._words[0]!r}: {error.strerror}", CANNOT_RUN) from None

    def _finish(self, wait_status: int) -> None:
        _move_terminal(self._group, os.getpgrp())
        self._send(signal.SIGKILL)
        code = os.waitstatus_to_exitcode(wait_status)
        self.died_of_ctrl_c = code == -signal.SIGINT
        self.status = (code if code >= 0 else 128 - code) or self._status_if_cancelled

    def _send(self, number: int) -> None:
        if self.is_running:
            # macOS refuses to signal a group that has only zombies.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self._group, number)

    # ---- job control ----

    def _pass_on_terminal_signals(self) -> None:
        for number in (signal.SIGTSTP, signal.SIGWINCH):
            asyncio.get_running_loop().add_signal_handler(number, self._send, number)

    def _follow_stop(self, number: int) -> None:
        """Gives the terminal to the user's command after a signal has suspended it, and resumes it.

        If that is not possible, or after Ctrl-Z, this process stops too.
        """
        if number == signal.SIGSTOP:  # the sender of that signal will also continue it
            return
        if number == signal.SIGTSTP or not _move_terminal(os.getpgrp(), self._group):
            _move_terminal(self._group, os.getpgrp())
            signal.signal(signal.SIGTSTP, signal.SIG_DFL)
            os.killpg(os.getpgrp(), signal.SIGTSTP)  # returns after the shell's `fg` or `bg`
            self._pass_on_terminal_signals()
        self._send(signal.SIGCONT)


def _move_terminal(owner: int, to: int) -> bool:
    """Moves the terminal between two process groups.

    Returns False if there is no terminal, or if `owner` does not have it.
    """
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTTOU])  # or a background process is stopped
    try:
        with open("/dev/tty", "rb", buffering=0) as terminal:  # noqa: PTH123
            if os.tcgetpgrp(terminal.fileno()) != owner:
                return False
            os.tcsetpgrp(terminal.fileno(), to)
    except OSError:
        return False
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return True
