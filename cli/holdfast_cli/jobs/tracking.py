"""Connects commands to the job procedures of `holdfast_worker`, and prints jobs.

A command that creates a job resolves --to with `destination_name`, passes the tracker from `open_tracker` to
the `setup.create` function for that kind of job, and reports the result with `print_job`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final

import click
import msgspec
from holdfast._shared.jobs.entries import Entry
from holdfast._shared.jobs.kinds import GIVEN_AS
from holdfast._shared.network.endpoints import parse_endpoints
from holdfast_worker.procedures import ObstacleError, ProcedureError, RequestError, Tracker, UnfinishedError

from holdfast_cli.commands import EXIT_ERROR, EXIT_REFUSED, EXIT_UNKNOWN, CommandError, Options, note
from holdfast_cli.data.client import open_client
from holdfast_cli.output import one_line, print_line
from holdfast_cli.tools.dev import worker as dev_worker

_EXIT_CODES: Final[dict[type, int]] = {ObstacleError: EXIT_REFUSED, UnfinishedError: EXIT_UNKNOWN}


@asynccontextmanager
async def open_tracker(options: Options, namespace: str | None = None) -> AsyncIterator[Tracker]:
    """Yields a connected job `Tracker`, and converts job errors to command-line errors."""
    async with open_client(options, namespace or options.namespace) as client:
        try:
            yield Tracker(client, note, lambda: dev_worker.folder_of(parse_endpoints(options.endpoints)))
        except RequestError as error:
            raise click.UsageError(str(error)) from None
        except ProcedureError as error:
            exit_code = next(
                (code for kind, code in _EXIT_CODES.items() if isinstance(error, kind)), EXIT_ERROR
            )
            raise CommandError(str(error), exit_code, error.cause) from None


def destination_name(options: Options, given: str, kind: str, *namespaces: str) -> str:
    """Converts the value of --to into a name for the `Job.destination` of jobs in `namespaces`.

    `kind` is the type of destination. Only the worker of `holdfast dev` can be given an address; for other
    workers, an address raises click.ClickException.
    """
    if ":" not in given:
        return given
    key, form = GIVEN_AS[kind]
    if (folder := dev_worker.folder_of(parse_endpoints(options.endpoints))) is None:
        raise click.UsageError(
            "give the name of a destination, not its address: addresses and secrets stay with the workers."
            f" Name it there with `holdfast worker --{kind} NAME={form} -n {namespaces[0]}`, or in the file"
            " of --config"
        )
    return dev_worker.add_destination(folder, key, given, *namespaces)


def print_job(options: Options, entry: Entry, problem: str, text: str) -> None:
    """Prints the job as JSON, or as a sentence that ends with `text`."""
    print_line(options, fields_of(entry, problem), one_line(f"job {entry.job.path} {text}"))


def fields_of(entry: Entry, problem: str) -> dict[str, Any]:
    """Returns the JSON fields of a job."""
    # msgspec declares no type for the result, which is a dict.
    return msgspec.to_builtins(entry.job) | {  # type: ignore[no-any-return]
        "phase": entry.phase,
        "worker": entry.holder or None,
        "problem": problem or None,
        "progress": msgspec.to_builtins(entry.progress),
        "since_ms": entry.status.since_ms if entry.status else None,
        "updated_ms": entry.status.updated_ms if entry.status else None,
    }
