"""Helpers that commands use to call the admin client.

A typical call is `call_admin(options, lambda admin: admin.get_map(pb.GetMapRequest()))`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, TypeVar

import click
from holdfast.errors import InvalidError

from holdfast_cli.commands import CommandError, Options, run
from holdfast_cli.lazy import connection

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection

Answer = TypeVar("Answer")
type Work[Answer] = Callable[["Connection"], Awaitable[Answer]]


def open_admin(options: Options) -> Connection:
    """Returns an admin client for the command's cluster, to use as an async context manager."""
    try:
        return connection.Connection.to(
            options.endpoints, options.timeout_s, pin=options.pin, **options.credentials
        )
    except InvalidError as error:
        if error.field != "endpoints":
            raise
        raise CommandError(f"--{error.message}") from None


@contextmanager
def sendable() -> Iterator[None]:
    """Turns protobuf's rejection of a value, such as a number out of range, into a usage error.

    Text that is not valid UTF-8 is rejected in the same way.
    """
    try:
        yield
    except ValueError as error:
        raise click.UsageError(f"an argument cannot be sent: {error}") from None


def call_admin[Answer](
    options: Options, work: Work[Answer], *, writes: bool = False, next_step: str = "", if_unknown: str = "",
    continues: str = "",
) -> Answer:  # fmt: skip
    """Connects to the cluster, runs `work` with the admin client, and returns its result.

    The keyword arguments are passed on to `run`.
    """
    if writes:
        options.announce_cluster()

    async def connected() -> Answer:
        async with open_admin(options) as admin:
            with sendable():
                answer = work(admin)
            return await answer

    return run(connected(), writes=writes, next_step=next_step, if_unknown=if_unknown, continues=continues)
