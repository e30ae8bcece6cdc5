"""Reports a failed command on stderr, as a sentence or, with `-o json`, as a JSON object."""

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
    """Returns whether the command line has `-o json`.

    It scans the raw words, because an invalid command line has not been parsed.
    """
    options = words[: words.index("--")] if "--" in words else words
    chosen = ""
    for word, following in zip(options, [*options[1:], ""], strict=False):
        if word in ("-o", "--output"):
            chosen = following
        elif word.startswith(("--output=", "-o")):
            chosen = word.removeprefix("--output=").removeprefix("-o").removeprefix("=")
    return chosen == "json"


def report(error: click.ClickException, *, as_json: bool) -> None:
    """Prints the error to stderr, redacting secrets because click echoes what was typed."""
    if as_json:
        click.echo(json.dumps(failure_fields(error)), err=True)
    else:
        error.show(text := io.StringIO())
        click.echo(redact(text.getvalue()), err=True, nl=False)


def failure_fields(error: click.ClickException) -> dict[str, Any]:
    """Returns the JSON fields that describe a failure."""
    cause = error.cause if isinstance(error, CommandError) else None
    fields: dict[str, Any] = {
        "error": redact(error.format_message()),
        "reason": cause.reason.name if cause else None,
        "outcome": _OUTCOMES.get(error.exit_code),
        "exit_code": error.exit_code,
    }
    return fields | (_details(cause) if cause else {})


def _details(cause: HoldfastError) -> dict[str, Any]:
    """Returns the error's details other than its reason. Revision 0 means that the key is absent."""
    known = {"field": cause.field, "retry_after_ms": cause.retry_after_ms, "leader": cause.leader}
    revision = {"revision": cause.revision} if cause.reason is Reason.CONDITION_FAILED else {}
    return revision | {name: value for name, value in known.items() if value}


def unexpected(error: OSError) -> CommandError:
    """Converts an operating system error, such as a full disk under stdout, to a CommandError."""
    where = f"{error.filename}: " if error.filename else "cannot write the output: "
    return CommandError(f"{where}{error.strerror or error}", EXIT_ERROR)
