"""Connects the commands of `holdfast mirror` to both clusters."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Coroutine, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple, TypeVar

import msgspec
from holdfast._admin.clients import cluster_of
from holdfast._admin.jobs import Jobs
from holdfast._shared.jobs.entries import Entry
from holdfast.errors import HoldfastError
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast_worker.mirror.side import KIND, Settings, Side

from holdfast_cli.commands import EXIT_REFUSED, CommandError, Options
from holdfast_cli.data.client import open_client

LEVEL: Final = 4
SOURCE_S_MAX: Final = 10.0
"""A promotion waits no longer for a source that is lost."""
T = TypeVar("T")


class Stored(NamedTuple):
    """The job of a mirror."""

    entry: Entry
    settings: Settings


class Clusters:
    """This cluster, and the sources that a command needs. Each is connected once."""

    def __init__(self, options: Options, here: Side, stack: AsyncExitStack) -> None:
        self.options, self._here, self._stack = options, here, stack
        self.jobs = Jobs(here.client)
        self._sources: dict[str, asyncio.Task[Side]] = {}

    def here(self, namespace: str) -> Side:
        return self._here.of(namespace)

    async def source(self, name: str, namespace: str) -> Side:
        """name: a context or endpoints. Raises HoldfastError, or click.UsageError for an unknown context."""
        if name not in self._sources:
            self._sources[name] = asyncio.create_task(self._connect(name))
        return (await self._sources[name]).of(namespace)

    async def _connect(self, name: str) -> Side:
        other = Options.of_cluster(name)
        other.given["timeout_s"] = min(self.options.timeout_s, SOURCE_S_MAX)
        try:
            return Side(await self._stack.enter_async_context(open_client(other, DEFAULT_NAMESPACE)))
        except HoldfastError as problem:
            problem.message = f"the source {name}: {problem.message}"
            raise

    async def job(self, namespace: str) -> Stored | None:
        """None: the namespace has no job of a mirror that can be read."""
        entry = await self.jobs.get(namespace, KIND)
        if entry is None or entry.job.kind != KIND:
            return None
        try:
            return Stored(entry, msgspec.convert(entry.job.settings, Settings))
        except msgspec.ValidationError:
            return None


@asynccontextmanager
async def connected(options: Options) -> AsyncIterator[Clusters]:
    async with AsyncExitStack() as stack:
        here = Side(await stack.enter_async_context(open_client(options, DEFAULT_NAMESPACE)))
        check_level(here, "this cluster")
        yield Clusters(options, here, stack)


def check_level(side: Side, which: str) -> None:
    """Raises CommandError."""
    if (level := cluster_of(side.client).feature_level) < LEVEL:
        raise refusal(
            f"{which} ({side.peer}) is at feature level {level}, and a mirror needs {LEVEL}: upgrade its"
            " nodes, then run `holdfast cluster upgrade --finalize` there"
        )


async def for_all(calls: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Runs them at the same time, each to its end. Then raises the first exception."""
    tasks = [asyncio.create_task(call) for call in calls]
    await asyncio.gather(*tasks, return_exceptions=True)
    return [task.result() for task in tasks]


def refusal(text: str) -> CommandError:
    return CommandError(f"{text}; nothing was changed", EXIT_REFUSED)


def time_text(time_ms: int | None) -> str | None:
    if not time_ms:
        return None
    return (
        datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    )
