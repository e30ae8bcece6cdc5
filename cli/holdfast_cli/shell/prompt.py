"""The prompt of the shell, with history and completion.

The history is in a file that only its user can read, because lines contain values. A line with a secret that
`redact` recognises stays out of it. A line that starts with a space is not kept at all, as in bash.
"""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from holdfast._redaction import redact
from holdfast._shared import atomic_files
from prompt_toolkit import PromptSession
from prompt_toolkit.history import History
from prompt_toolkit.shortcuts import CompleteStyle

from holdfast_cli.commands import CommandError, note
from holdfast_cli.shell.completion import ShellCompleter
from holdfast_cli.shell.interpreter import Interpreter
from holdfast_cli.shell.lines import lines_of

WELCOME = (
    "Type commands without the leading `holdfast`. Tab completes, `help` lists the commands, Ctrl-D exits."
)
LINES_MAX: Final = 5000
BYTES_MAX: Final = 4 * 1024 * 1024  # a larger file is cut when a shell starts


def default_file() -> Path:
    """Returns the path of the history file, following the XDG specification."""
    state = Path(os.environ.get("XDG_STATE_HOME", ""))
    folder = state if state.is_absolute() else Path("~/.local/state").expanduser()
    return folder / "holdfast" / "history"


class FileHistory(History):
    """Shell history that is stored in a file, or only in memory if the file cannot be written."""

    def __init__(self, file: Path) -> None:
        super().__init__()
        self._file: Path | None = file
        try:
            file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            if file.exists() and file.stat().st_size > BYTES_MAX:
                self._rewrite(file)
            self._append(file, "")
        except OSError as error:
            self._give_up(error)

    def load_history_strings(self) -> Iterable[str]:
        """Returns the stored lines, newest first."""
        if self._file is None:
            return []
        lines = self._file.read_text(encoding="utf-8", errors="replace").split("\n")
        return [line for line in reversed(lines) if line][:LINES_MAX]

    def append_string(self, string: str) -> None:
        """Adds each typed or pasted line to the history, unless it starts with a space."""
        for line in lines_of(string):
            if not line.startswith(" "):
                super().append_string(line)

    def store_string(self, string: str) -> None:
        """Appends a line to the file, unless it contains a secret."""
        if self._file is not None and redact(string) == string:
            try:
                self._append(self._file, string.replace("\n", " ") + "\n")
            except OSError as error:
                self._give_up(error)

    @staticmethod
    def _append(file: Path, text: str) -> None:
        handle = os.open(file, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        try:
            file.chmod(0o600)
            os.write(handle, text.encode("utf-8", "replace"))
        finally:
            os.close(handle)

    def _rewrite(self, file: Path) -> None:
        kept = list(self.load_history_strings())
        with atomic_files.replacing(file) as new:
            new.writelines(f"{line}\n".encode() for line in reversed(kept))

    def _give_up(self, error: OSError) -> None:
        note(f"the history is not kept: {error}")
        self._file = None


class InterruptedLineError(Exception):
    """The user pressed Ctrl-C at the prompt."""


def run_prompt(interpreter: Interpreter) -> None:
    """Reads and runs lines until Ctrl-D or `exit`."""
    session: PromptSession[str] = PromptSession(
        history=FileHistory(default_file()),
        completer=ShellCompleter(interpreter),
        complete_while_typing=False,
        complete_style=CompleteStyle.COLUMN,
        enable_history_search=True,
        interrupt_exception=InterruptedLineError,
    )
    note(WELCOME)
    while not interpreter.is_over:
        try:
            text = interpreter.connection.run(
                session.prompt_async(f"{interpreter.cluster} {interpreter.namespace}> ")
            )
        except InterruptedLineError:
            continue
        except EOFError:
            return
        except NotImplementedError:  # prompt_toolkit needs signal handlers on all systems but Windows
            raise CommandError("this system cannot show a prompt: use `holdfast shell < FILE`") from None
        interpreter.run_input(text)
        _start_line()


def _start_line() -> None:
    """Moves the cursor to the next line unless it is at the start of one, as after `get --raw` and ^C.

    The blanks wrap to the next line only if there is something before them. zsh does the same.
    """
    sys.stdout.write(" " * (shutil.get_terminal_size().columns - 1) + "\r")
    sys.stdout.flush()
