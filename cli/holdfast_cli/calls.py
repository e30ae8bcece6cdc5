"""How a command calls the admin client: `ask(options, lambda admin: admin.get_map(pb.GetMapRequest()))`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, TypeAlias, TypeVar

import click
from holdfast.errors import InvalidError

from holdfast_cli.commands import CommandError, Options, run
from holdfast_cli.lazy import connection

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection

Answer = TypeVar("Answer")
Work: TypeAlias = Callable[["Connection"], Awaitable[Answer]]


def open_admin(options: Options) -> Connection:
    """The admin client for the command's cluster. Use it as an async context manager."""
    try:
        return connection.Connection.to(
            options.endpoints, options.timeout_s, pin=options.pin, **options.credentials
        )
    except InvalidError as problem:
        if problem.field != "endpoints":
            raise
        raise CommandError(f"--{problem.message}") from None


@contextmanager
def sendable() -> Iterator[None]:
    """Makes wrong usage of what protobuf refuses: text that is not UTF-8, a number that is too large."""
    try:
        yield
    except ValueError as problem:
        raise click.UsageError(f"an argument cannot be sent: {problem}") from None


def ask(
    options: Options, work: Work[Answer], *, writes: bool = False, next_step: str = "", if_unknown: str = "",
    continues: str = "",
) -> Answer:  # fmt: skip
    """Connects, runs `work` with the client and returns its answer. For the other arguments see `run`."""
    if writes:
        options.note_cluster()

    async def connected() -> Answer:
        async with open_admin(options) as admin:
            with sendable():
                answer = work(admin)
            return await answer

    return run(connected(), writes=writes, next_step=next_step, if_unknown=if_unknown, continues=continues)
