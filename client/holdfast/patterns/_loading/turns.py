"""The state of one attempt to load missing values, shared by the caller and the client's event loop."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from holdfast.patterns._loading.entries import Entry, Lookup
from holdfast.types import Reading


class Shared(NamedTuple):
    """The result of a load, shared with the callers in this process that waited for it.

    Attributes:
        current_ms: The result is current for callers that began before this time.
        mark: The result is also current for callers that saw the marker with this revision. If a mark is set,
            both guarantees cover only the key, not its tags.
        shape: That of the call that the result is for, or None if it is for every call with the key.
    """

    result: Entry | Exception
    current_ms: float
    mark: int = -1
    shape: str | None = None


@dataclass(eq=False, slots=True)
class Ticket:
    """The state of one missing key in a load attempt. The caller loads it or waits for `awaited`."""

    wanted: Lookup
    seen: Reading | None  # None if the key was not read or the cluster did not respond

    # Set by `Loads`:
    awaited: asyncio.Future[Shared | None] | None = None
    done: asyncio.Future[Shared | None] | None = None  # if others may wait for this load
    shared: Shared | None = None
    mark: int = 0  # the revision on which the value may be stored
    claim: tuple[bytes, int] | None = None  # the key and revision that tell other processes to wait
    unchanged_ms: float = math.inf  # the key has not been invalidated since this time
    tags: Mapping[str, str] = field(default_factory=dict)
    tags_ms: float = -math.inf  # its tags have not been invalidated since this time
    stored_ms: float | None = None  # when the store was sent, if it has succeeded

    # Set by the caller after its load:
    value: Any = None
    entry: Entry | None = None  # None if the value cannot be serialized
    ttl_ms: int = 0  # 0 if the value must not be stored


@dataclass(eq=False, slots=True)
class Turn:
    """One attempt by a caller to load, or wait for, a set of missing values.

    Attributes:
        since_ms: The time of the caller's oldest database snapshot; see `transactions.View`.
        is_private: Whether the loaded values are neither stored nor shared. Such a caller waits for no other
            load.
        needs_slot: Whether the load counts towards `concurrency`.
        attempt: How many other loads the caller has already waited for without getting a value.
        is_overdue: Whether the caller has waited too long for other loads.
    """

    tickets: list[Ticket]
    since_ms: float = math.inf
    is_private: bool = False
    needs_slot: bool = True
    attempt: int = 0
    is_overdue: bool = False
    is_refresh: bool = False

    # Set by `Loads`:
    is_marking: bool = True  # a marker that arrives later is of no use
    is_ended: bool = False
    began_ms: float = 0.0  # when the load began
    renewer: asyncio.Task[None] | None = None

    # Set by the caller:
    is_loaded: bool = False
    problem: Exception | None = None  # as the function raised it
    shared_error: Exception | None = None  # what waiting callers get instead of a value
    is_detached: bool = False  # a task in the background will end the turn
    is_awaiting: bool = False  # that task awaits the function's result, so it can be cancelled
    is_abandoned: bool = False  # the caller no longer waits for that task

    @property
    def mine(self) -> list[Ticket]:
        """The tickets of the missing keys that this caller loads itself, rather than waits for."""
        return [ticket for ticket in self.tickets if ticket.awaited is None]
