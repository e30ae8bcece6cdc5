"""The prompt of the shell, with history and completion."""

from __future__ import annotations

import shutil
import sys

from prompt_toolkit import PromptSession
from prompt_toolkit.shortcuts import CompleteStyle

from holdfast_cli.commands import CommandError, note
from holdfast_cli.shell.completion import ShellCompleter
from holdfast_cli.shell.history import FileHistory, default_file
from holdfast_cli.shell.interpreter import Interpreter

WELCOME = "Commands as after `holdfast`; Tab completes, `help` lists them, Ctrl-D leaves."


class InterruptedLineError(Exception):
    """Ctrl-C at the prompt."""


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
