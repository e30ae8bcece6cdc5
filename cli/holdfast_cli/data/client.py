"""The client that a data command uses, and the options that configure it: namespace, session, freshness.

`--session FILE` keeps a session over several commands. The token is read from the file before a command and
written back after it, so a SESSION read never returns an older state than an earlier command has seen.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import click
from holdfast.errors import HoldfastError
from holdfast.types import Level

from holdfast_cli.calls import open_admin
from holdfast_cli.commands import CommandError, Function, Options, cluster_options, namespace_option, run
from holdfast_cli.parameters import MILLISECONDS
from holdfast_cli.state_files import StateFile, exclusively, read_state, write_state

if TYPE_CHECKING:
    from holdfast.client import Client


LEVELS = [level.name.lower() for level in Level]


class Freshness(NamedTuple):
    """How fresh a read must be. The default is LINEARIZABLE, or SESSION with --session."""

    level: Level | None = None
    bound_ms: int | None = None
    or_linearizable: bool = False

    def arguments(self) -> dict[str, Any]:
        """Returns the keyword arguments for the client's read methods."""
        return {"level": self.level, "bound_ms": self.bound_ms, "or_linearizable": self.or_linearizable}


def client_options(function: Function) -> Function:
    """Adds --namespace, --session and the `cluster_options` to a command."""
    function = click.option(
        "--session", "session_file", type=StateFile(),
        help="Keep a session token in this file, for read-your-writes: reads then see everything that"
        " earlier commands with the same file wrote or read.",
    )(function)  # fmt: skip
    return cluster_options(namespace_option(function))


def freshness_options(function: Function) -> Function:
    """Adds --level, --bound and --or-linearizable to a command."""
    function = click.option(
        "--or-linearizable", is_flag=True,
        help="With --bound: fall back to a linearizable read when no replica is fresh enough.",
    )(function)  # fmt: skip
    function = click.option(
        "--bound", "bound_ms", type=MILLISECONDS,
        help="Maximum staleness, such as 500ms. Implies --level bounded.",
    )(function)  # fmt: skip
    return click.option("--level", type=click.Choice(LEVELS), help="Read level. Default: linearizable.")(
        function
    )


def parse_freshness(level: str | None, bound_ms: int | None, or_linearizable: bool) -> Freshness:
    """Combines the freshness options, or raises click.UsageError if they contradict each other."""
    chosen = Level[level.upper()] if level is not None else None
    if chosen is Level.BOUNDED and bound_ms is None:
        raise click.UsageError("--level bounded needs --bound, such as --bound 500ms")
    if bound_ms is not None and chosen not in (None, Level.BOUNDED):
        raise click.UsageError(f"--bound needs --level bounded, not {level}")
    if or_linearizable and bound_ms is None:
        raise click.UsageError("--or-linearizable needs --bound")
    return Freshness(chosen, bound_ms, or_linearizable)


@asynccontextmanager
async def open_client(
    options: Options,
    namespace: str,
    session_file: Path | None = None,
    *,
    writes: bool = True,
    follows: bool = False,
) -> AsyncIterator[Client]:
    """Connects a client, loading its session from `session_file` and saving it afterwards.

    With `writes`, all endpoints must lead to the same cluster. With `follows`, the command continues in a
    cluster that replaces the original one, as a watch does. Otherwise all its calls go to one cluster.
    """
    from holdfast._admin.clients import bound_to_cluster, cluster_of, is_fake, pinned  # loads the SDK

    token = read_state(session_file) if session_file is not None else None
    level = Level.LINEARIZABLE if session_file is None else Level.SESSION
    connecting = options.connect(
        options.endpoints,
        namespace=namespace,
        level=level,
        timeout_s=options.timeout_s,
        session=token or None,
        name="holdfast cli",
        **options.credentials,
    )
    # The client of a shell may not have noticed yet that its cluster was replaced since the last command.
    may_start_elsewhere = options.pin.cluster is None and (options.is_shell or not writes)
    async with pinned(connecting, options.pin) as client, AsyncExitStack() as stack:
        if not (follows or is_fake(client)):
            stack.enter_context(bound_to_cluster(client, from_first_answer=may_start_elsewhere))
            if writes and cluster_of(client).is_connected:
                async with open_admin(options) as admin:
                    await admin.check_endpoints()
        try:
            yield client
        except BaseException:
            # Save the session after a failure too, because it includes what was read until then.
            with suppress(CommandError, HoldfastError):
                _save_session(session_file, client)
            raise
        try:
            _save_session(session_file, client)
        except CommandError as error:
            raise CommandError(
                f"the command is done, but its session is not saved: {error.message}"
            ) from None


def _save_session(file: Path | None, client: Client) -> None:
    """Merges the client's session token into the file, which another command may have changed."""
    if file is None:
        return
    with exclusively(file):
        latest = read_state(file)
        if latest:
            client.merge_token(latest)
        write_state(file, client.token)


def wait_option(function: Function) -> Function:
    """Adds the --wait option, which waits for write-behind."""
    text = (
        "Wait until write-behind has stored the change in the database. Exit code 1 means that the change is"
        " in the cluster, but not in the database."
    )
    return click.option("--wait", is_flag=True, help=text)(function)


async def wait_until_stored(client: Client, key: str | bytes, revision: int) -> None:
    """Waits until write-behind has stored a change in the database.

    A failure is raised as CommandError, because the call's own error would claim that nothing was changed.
    """
    try:
        await client.changes.wait(key, revision)
    except HoldfastError as error:
        raise CommandError(f"changed in the cluster, but not in the database: {error}", cause=error) from None


def call_cluster[Answer](
    options: Options, namespace: str, session_file: Path | None,
    call: Callable[[Client], Awaitable[Answer]], *, writes: bool = False,
) -> Answer:  # fmt: skip
    """Connects a client, runs `call` with it, and returns the result.

    `writes` says whether the call may change data.
    """

    async def work() -> Answer:
        async with open_client(options, namespace, session_file, writes=writes) as client:
            return await call(client)

    return run(work(), writes=writes)
