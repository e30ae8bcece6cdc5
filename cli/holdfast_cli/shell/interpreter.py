"""Runs the lines of a shell: the commands of the command line, and `use`, `help` and `exit`.

A failed command prints its error, and the shell continues.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self, TextIO

import click
from holdfast._shared.network.endpoints import parse_endpoints
from holdfast._shared.text_files import TextFileError, TextLines
from holdfast.errors import InvalidError
from holdfast.types import Level

from holdfast_cli import failures
from holdfast_cli.commands import EXIT_USAGE, CommandError, Options, note, run
from holdfast_cli.output import count_text
from holdfast_cli.shell.connection import SharedConnection
from holdfast_cli.shell.lines import lines_of, words_of

# The commands that cannot run in the shell, with the reason for each.
ELSEWHERE: Final = {
    "completion": "it prints a script for bash, zsh or fish",
    "dev": "it runs until Ctrl-C",
    "serve": "it runs until Ctrl-C",
    "shell": "you are already in it",
}
BUILT_IN: Final = {
    "exit": "Exits the shell, like Ctrl-D.",
    "quit": "The same.",
    "help": "Lists the commands. `help get` explains one.",
    "use": "Switches the namespace for the following commands: `use sessions`.",
}


class Interpreter:
    """The state of a shell: its connection, namespace and session. Use it in a `with` statement."""

    def __init__(
        self, root: click.Command, options: Options, namespace: str, session_file: Path | None = None
    ) -> None:
        self.root = root
        self.namespace = namespace
        self.is_over = False
        self.connection = SharedConnection(options)
        self._options = options
        self._session_file = session_file

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.connection.close()

    @property
    def cluster(self) -> str:
        """The cluster's name in the prompt: its first endpoint."""
        try:
            return parse_endpoints(self._options.endpoints)[0]
        except InvalidError:  # the first command reports it; the text may contain a password
            return "?"

    # ---- lines ----

    def run_script(self, lines: TextIO, *, stop_on_error: bool = False) -> int:
        """Runs every line. Returns the exit code of the first command that failed, or 0."""
        first_failure = 0
        with open(os.devnull) as nothing:  # noqa: PTH123 - commands must not read the rest of the script
            sys.stdin = nothing
            try:
                for number, line in enumerate(TextLines(lines.buffer), 1):
                    code = self.run_line(line)
                    if code:
                        is_json = self._options.is_json
                        failed = f"line {number} failed (exit code {code})"
                        note(json.dumps({"line": number, "exit_code": code}) if is_json else failed)
                        first_failure = first_failure or code
                    if self.is_over or (code and stop_on_error):
                        break
            except TextFileError as error:
                raise CommandError(f"stdin: {error}", EXIT_USAGE) from None
            finally:
                sys.stdin = lines
        return first_failure

    def run_input(self, text: str) -> None:
        """Runs the lines entered at the prompt, stopping at the first failure.

        A pasted line may rely on the lines before it, such as a `use`.
        """
        lines = lines_of(text)
        while lines and not self.is_over:
            if self.run_line(lines.pop(0)) and lines:
                note(f"{count_text(len(lines), 'more pasted line')} did not run")
                return

    def run_line(self, line: str) -> int:
        """Runs one line, prints any error, and returns the exit code."""
        try:
            words = words_of(line)
        except ValueError as error:
            note(f"Error: {error}")
            return EXIT_USAGE
        if not words:
            return 0
        name, arguments = words[0], words[1:]
        if name in BUILT_IN:
            with click.Context(self.root, obj=self.options()):
                return self._run_safely(lambda: self._run_built_in(name, arguments))
        if name in ELSEWHERE:
            note(f"Error: run `holdfast {name}` outside of the shell: {ELSEWHERE[name]}")
            return EXIT_USAGE
        return self._run(words)

    def _run_built_in(self, name: str, arguments: list[str]) -> None:
        if name == "use":
            self._use(arguments)
        elif name == "help":
            self._help(arguments)
        else:
            self.is_over = True

    def _run(self, words: list[str]) -> int:
        if self._options.is_json:
            words = ["-o", "json", *words]  # typed, so that errors are JSON too
        return self._run_safely(
            lambda: self.root.main(
                words, prog_name="holdfast", obj=self.options(), default_map=self.defaults(words)
            )
        )

    @staticmethod
    def _run_safely(work: Any) -> int:
        """Runs a command and returns its exit code, without letting it exit the process."""
        try:
            work()
        except SystemExit as end:
            return end.code if isinstance(end.code, int) else int(end.code is not None)
        except click.ClickException as error:
            failures.report(error, as_json=False)
            return error.exit_code
        except KeyboardInterrupt:
            note("interrupted")
            return 1
        return 0

    # ---- what commands get ----

    def options(self) -> Options:
        """Returns a copy of the shell's options, so that a command's own options affect only it."""
        options = Options(self.connection.connect)
        options.given = {name: getattr(self._options, name) for name in ("endpoints", "output", "timeout_s")}
        if not isinstance(tls := self._options.tls, bool):
            options.given |= {f"tls_{field}": value for field, value in tls._asdict().items()}
        options.given["api_token"] = self._options.credentials["api_token"]
        options.run_coroutine = self.connection.run
        return options

    def defaults(self, words: Sequence[str]) -> dict[str, Any]:
        """Returns click's `default_map`, which gives a command the shell's namespace and session."""
        command, path = self.root, list[str]()
        context = click.Context(command)
        for word in words:
            child = command.get_command(context, word) if isinstance(command, click.Group) else None
            if child is not None:
                command = child
                path.append(word)
        options = {param.name: param for param in command.params if isinstance(param, click.Option)}
        values: dict[str, Any] = {}
        if "namespace" in options and options["namespace"].callback is not None:  # not if -n is a filter
            values["namespace"] = self.namespace
        if "session_file" in options and self._session_file is not None:
            values["session_file"] = self._session_file
        for name in reversed(path):
            values = {name: values}
        return values

    # ---- built-in commands ----

    def _help(self, words: list[str]) -> None:
        if words and words[0] in BUILT_IN:
            click.echo(BUILT_IN[words[0]])
        elif words:
            self._run([*words, "--help"])
        else:
            commands = self.root.shell_complete(click.Context(self.root), "")
            lines = {item.value: item.help or "" for item in commands if item.value not in ELSEWHERE}
            formatter = click.HelpFormatter()
            formatter.write_dl(sorted((lines | BUILT_IN).items()))
            click.echo(formatter.getvalue().rstrip("\n"))

    def _use(self, words: list[str]) -> None:
        if len(words) > 1:
            raise click.UsageError("write one namespace: use NAMESPACE")
        if words:
            run(self._check_namespace(words[0]))
            self.namespace = words[0]
        note(f"namespace {self.namespace}")

    async def _check_namespace(self, name: str) -> None:
        """Checks that the namespace exists, and raises HoldfastError if it does not."""
        options = self.options()
        async with options.connect(
            options.endpoints, namespace=name, level=Level.ANY, timeout_s=options.timeout_s
        ) as client:
            await client.get("any key")
