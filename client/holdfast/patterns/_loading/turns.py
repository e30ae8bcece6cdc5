"""One attempt of a caller to get missing values: what it and the client's event loop tell each other."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from holdfast.patterns._loading.entries import Entry, Wanted
from holdfast.types import Reading


class Shared(NamedTuple):
    """The result of a load, for the callers in this process that have waited for it.

    Attributes:
        current_ms: it is current for callers that began before this time.
        mark: it is also current for callers that saw the marker with this revision. With a mark, both are
            known only of the key, not of any tags.
    """

    found: Entry | Exception
    current_ms: float
    mark: int = -1


@dataclass(eq=False, slots=True)
class Ticket:
    """One key of a turn. The caller either loads it, or waits for `awaited`."""

    wanted: Wanted
    seen: Reading | None  # None: the cluster was not asked, or has not answered

    # Set by `Loads`:
    awaited: asyncio.Future[Shared | None] | None = None
    done: asyncio.Future[Shared | None] | None = None  # if others may wait for this load
    shared: Shared | None = None
    mark: int = 0  # the revision on which the value may be stored
    claim: tuple[bytes, int] | None = None  # the key and revision that tell other processes to wait
    unchanged_ms: float = math.inf  # since when the key was not invalidated
    tags: Mapping[str, str] = field(default_factory=dict)
    tags_ms: float = -math.inf  # since when its tags were not
    started_ms: float = 0.0
    stored_ms: float | None = None  # when the store was sent, if it has succeeded

    # Set by the caller after its load:
    value: Any = None
    entry: Entry | None = None  # None: it cannot be serialized
    ttl_ms: int = 0  # 0: do not store it


@dataclass(eq=False, slots=True)
class Turn:
    """See the module docstring.

    Attributes:
        since_ms: the age of the caller's transactions; see `transactions.View`.
        is_private: what the caller loads is neither stored nor shared, and it waits for no other load.
        needs_slot: it counts towards `concurrency`.
        attempt: the number of loads of others that the caller has waited for in vain.
        is_overdue: the caller has waited too long for others.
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
    began_ms: float = 0.0  # of the load
    renewer: asyncio.Task[None] | None = None

    # Set by the caller:
    is_loaded: bool = False
    problem: Exception | None = None  # as the function raised it
    answer: Exception | None = None  # what waiting callers get instead of a value
    is_detached: bool = False  # a task in the background will end the turn
    is_awaiting: bool = False  # that task awaits the function's result, so it can be cancelled
    is_left: bool = False  # the caller no longer waits for that task

    @property
    def mine(self) -> list[Ticket]:
        """Those that the caller loads."""
        return [ticket for ticket in self.tickets if ticket.awaited is None]
