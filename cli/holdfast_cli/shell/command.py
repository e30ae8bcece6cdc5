"""`holdfast shell`: chooses between the prompt and a script on stdin."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import click
from holdfast._shared.distribution import install_command

from holdfast_cli.commands import CommandError, Options, cluster_options, namespace_option, subcommand

if TYPE_CHECKING:
    from holdfast_cli.shell.interpreter import Interpreter

EXAMPLES = """
# Type commands without the leading `holdfast`; Tab completes, Ctrl-D exits
$ holdfast shell

# Start in a namespace of another cluster
$ holdfast shell --endpoints 10.0.0.1:7400 -n sessions

# Run the commands in a file, one per line; the first one that fails sets the exit code
$ holdfast shell < commands.txt
"""


def register(root: click.Group) -> None:
    subcommand(root, "shell", EXAMPLES)(shell)


@cluster_options
@namespace_option
@click.option(
    "--session", "session_file", type=click.Path(path_type=Path, dir_okay=False),
    help="Keep a session token in this file, shared by all commands in the shell.",
)  # fmt: skip
@click.option("--stop-on-error", is_flag=True, help="End a script at the first command that fails.")
@click.pass_context
def shell(
    ctx: click.Context, options: Options, namespace: str, session_file: Path | None, stop_on_error: bool
) -> None:
    """Runs commands interactively, over one connection.

    `use NAMESPACE` switches the namespace, and `help` lists the commands. Ctrl-C stops the current command,
    not the shell. Pasted lines run one after another until one fails. If stdin is not a terminal, it is read
    as a script.

    The command history is kept in ~/.local/state/holdfast/history, which only you can read. Lines that start
    with a space are not recorded.
    """
    from holdfast_cli.shell.interpreter import Interpreter  # late: it loads the client

    interpreter = Interpreter(ctx.find_root().command, options, namespace, session_file)
    with interpreter:
        if sys.stdin.isatty() and sys.stdout.isatty():
            _prompt()(interpreter)
        else:
            ctx.exit(interpreter.run_script(sys.stdin, stop_on_error=stop_on_error))


def _prompt() -> Callable[[Interpreter], None]:
    """Imports and returns `run_prompt` on demand, because scripts do not need prompt_toolkit."""
    try:
        from holdfast_cli.shell.prompt import run_prompt
    except ModuleNotFoundError as error:
        raise CommandError(f"{error.name} is not installed: {install_command('cli')}") from None
    return run_prompt
