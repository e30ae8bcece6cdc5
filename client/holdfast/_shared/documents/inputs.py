"""Gives synchronous code what it needs besides a document, such as the schema.

Such code never waits. If an input is not at hand, it raises `Lacking`. Its caller waits, and then runs the
code again from the start.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Hashable
from functools import partial
from typing import Any

from holdfast._shared.documents import schema
from holdfast._shared.documents.store import (
    Store,
    has_bridge_flag,
    save_version,
    saved_version,
    stored_schema,
)


class Lacking(Exception):
    """Asks the caller to await `wait`, and to set `Inputs.has_turn` to `is_turn` for the next run.

    Calls that lack an input with the same `name` can share one wait.
    """

    def __init__(
        self, wait: Callable[[], Coroutine[Any, Any, None]], *, is_turn: bool = False, name: Hashable = None
    ) -> None:
        self.wait = wait
        self.is_turn = is_turn
        self.name = object() if name is None else name


class Inputs:
    """The inputs of calls that have arrived together. Each is fetched once.

    Attributes:
        has_turn: Whether other work has just run, so that the present computation may be long.
        rules, groups: Those for the present computation. A writer sets the ones of its shard.
    """

    has_turn = False

    def __init__(self, store: Store) -> None:
        self.store = store
        self.rules = store.rules
        self.groups = store.groups
        self._known: dict[Hashable, Any] = {}
        self._fetching: dict[Hashable, asyncio.Event] = {}

    async def supply[T](self, compute: Callable[[], T]) -> T:
        """Returns the result of `compute`, after fetching what it lacks."""
        has_turn = False
        while True:
            try:
                self.has_turn = has_turn
                return compute()
            except Lacking as lacking:
                await lacking.wait()
                has_turn = lacking.is_turn

    def fetched[T](self, name: Hashable, fetch: Callable[[], Awaitable[T]]) -> T:
        """Returns the result of `fetch`, which is remembered under this name."""
        if name not in self._known:
            raise Lacking(partial(self._fetch, name, fetch), name=name)
        return self._known[name]  # type: ignore[no-any-return]

    async def _fetch(self, name: Hashable, fetch: Callable[[], Awaitable[object]]) -> None:
        """All that wait for one input continue in the same pass, so that their writes share a log entry."""
        ended = self._fetching.get(name)
        if ended is not None:
            await ended.wait()  # if that fetch has failed, the input is lacking again
        elif name not in self._known:
            self._fetching[name] = asyncio.Event()
            try:
                self._known[name] = await fetch()
            finally:
                self._fetching.pop(name).set()

    def make_way(self) -> None:
        """Lets other work run before a long computation. Several in a row would cause elections."""
        if not self.has_turn:
            raise Lacking(self.store.take_turn, is_turn=True)

    def schema(self) -> str:
        """Returns the namespace's schema. Call this just before each validation, which may be slow."""
        text = self.rules.schema
        if not self.rules.is_adopted:
            text = self.fetched("schema", partial(stored_schema, self.store)) or text
        if text and not schema.is_ready(text):
            raise Lacking(partial(schema.prepare, text, self.store.take_turn))
        if text and schema.is_slow(text):
            self.make_way()
        return text

    def deleted_version(self, write: Hashable, device: str, kept_version: int) -> int:
        """Returns the version from which a new document continues, given what its shard has kept."""
        if self.rules.is_adopted:
            return kept_version
        return max(kept_version, self.fetched(write, partial(saved_version, self.store, device)))

    def save_version(self, write: Hashable, device: str, version: int) -> None:
        """Has the version of a document that is about to be deleted saved, if the namespace keeps those."""
        if self._keeps_versions():
            save = self.store.copy_version if self.rules.is_adopted else partial(save_version, self.store)
            self.fetched((write, version), partial(save, device, version))

    def _keeps_versions(self) -> bool:
        if self.rules.is_adopted or self.rules.keeps_versions:
            return self.rules.keeps_versions
        return self.fetched("mark", partial(has_bridge_flag, self.store))

    def bridge_run(self) -> int:
        return self.fetched("bridge run", self.store.bridge_run)
