"""How a failed command ends: a sentence on stderr, or with `-o json` one JSON object, and the exit code."""

from __future__ import annotations

import io
import json
from collections.abc import Sequence
from typing import Any

import click
from holdfast._redaction import redact
from holdfast.errors import HoldfastError, Reason

from holdfast_cli.commands import EXIT_ERROR, EXIT_REFUSED, EXIT_UNKNOWN, CommandError

_OUTCOMES = {EXIT_REFUSED: "REFUSED", EXIT_UNKNOWN: "UNKNOWN"}


def asks_for_json(words: Sequence[str]) -> bool:
    """Whether the command line has `-o json`. Reads the words: a wrong command line is not parsed."""
    options = words[: words.index("--")] if "--" in words else words
    chosen = ""
    for word, following in zip(options, [*options[1:], ""], strict=False):
        if word in ("-o", "--output"):
            chosen = following
        elif word.startswith(("--output=", "-o")):
            chosen = word.removeprefix("--output=").removeprefix("-o").removeprefix("=")
    return chosen == "json"


def report(problem: click.ClickException, *, as_json: bool) -> None:
    """Prints the problem to stderr, without secrets: click repeats what was typed."""
    if as_json:
        click.echo(json.dumps(failure_fields(problem)), err=True)
    else:
        problem.show(text := io.StringIO())
        click.echo(redact(text.getvalue()), err=True, nl=False)


def failure_fields(problem: click.ClickException) -> dict[str, Any]:
    """The JSON fields of a failure."""
    cause = problem.cause if isinstance(problem, CommandError) else None
    fields: dict[str, Any] = {
        "error": redact(problem.format_message()),
        "reason": cause.reason.name if cause else None,
        "outcome": _OUTCOMES.get(problem.exit_code),
        "exit_code": problem.exit_code,
    }
    return fields | (_details(cause) if cause else {})


def _details(cause: HoldfastError) -> dict[str, Any]:
    """The node's details besides the reason. `revision` 0: the key does not exist."""
    known = {"field": cause.field, "retry_after_ms": cause.retry_after_ms, "leader": cause.leader}
    revision = {"revision": cause.revision} if cause.reason is Reason.CONDITION_FAILED else {}
    return revision | {name: value for name, value in known.items() if value}


def unexpected(problem: OSError) -> CommandError:
    """A failure of the system, such as a full disk under the output."""
    where = f"{problem.filename}: " if problem.filename else "cannot write the output: "
    return CommandError(f"{where}{problem.strerror or problem}", EXIT_ERROR)
