"""The two clusters of a mirror, for the procedures that set it up and promote it. See procedures.py."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, NamedTuple

import msgspec
from holdfast._shared.jobs.entries import Entry
from holdfast.client import Client
from holdfast.errors import HoldfastError, MethodNotSupportedError

from holdfast_worker.mirror.access import NOT_COPIED, copy_access
from holdfast_worker.mirror.groups import copy_groups
from holdfast_worker.mirror.side import KIND, Settings, Side
from holdfast_worker.procedures import ObstacleError, Tracker


class Stored(NamedTuple):
    """A mirror's stored job, with its decoded settings."""

    entry: Entry
    settings: Settings


class Clusters:
    """Provides this cluster and the source clusters that a command needs, connecting to each once."""

    def __init__(self, tracker: Tracker, connect: Callable[[str], Coroutine[Any, Any, Client]]) -> None:
        """Prepares to connect to sources on demand.

        `connect` returns a client for the named source, or raises RequestError if the name is unknown.
        """
        self.tracker, self.jobs, self.note = tracker, tracker.jobs, tracker.note
        self._here, self._client_of = Side(tracker.client), connect
        self._sources: dict[str, asyncio.Task[Side]] = {}

    def here(self, namespace: str) -> Side:
        return self._here.of(namespace)

    async def source(self, name: str, namespace: str) -> Side:
        """Returns a namespace of the named source, connecting on first use.

        Raises HoldfastError or RequestError on failure.
        """
        if name not in self._sources:
            self._sources[name] = asyncio.create_task(self._connect(name))
        return (await self._sources[name]).of(namespace)

    async def _connect(self, name: str) -> Side:
        try:
            return Side(await self._client_of(name))
        except HoldfastError as error:
            error.message = f"the source {name}: {error.message}"
            raise

    async def copy_rules(self, source: Side, mirror: Side) -> None:
        """Copies the source's revocations, audit settings and groups, or warns that an upgrade must end."""
        try:
            await copy_access(source, mirror)
            await copy_groups(source, mirror)
        except MethodNotSupportedError as error:
            self.note(f"warning: {mirror.namespace} {NOT_COPIED}: {error}")

    async def job(self, namespace: str) -> Stored | None:
        """Returns the namespace's mirror job, or None if there is none or its settings are invalid."""
        entry = await self.jobs.get(namespace, KIND)
        if entry is None or entry.job.kind != KIND:
            return None
        try:
            return Stored(entry, msgspec.convert(entry.job.settings, Settings))
        except msgspec.ValidationError:
            return None


async def for_all[T](calls: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Runs all calls concurrently to completion, then returns their results or raises the first error."""
    tasks = [asyncio.create_task(call) for call in calls]
    await asyncio.gather(*tasks, return_exceptions=True)
    return [task.result() for task in tasks]


def refusal(text: str) -> ObstacleError:
    return ObstacleError(f"{text}; nothing was changed")
