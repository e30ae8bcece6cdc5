"""Replaces keys after a number of operations, so that each key can be checked.

Checking linearizability is a search whose work doubles with every write of unknown outcome. So a key is
retired after a limited number of operations, or of writes with unknown outcome, and a new key takes its
place. Every part of the key space has the same number of keys.

Source: docs/internals/chaos.md#what-is-judged (200 to 500 operations, about 8 unknown outcomes per key);
Jepsen's independent keys.
"""

from __future__ import annotations

import random
from typing import Final

from holdfast_chaos.plan.keyspace import PARTS, named

OPERATIONS_MAX: Final = 300
OPEN_MAX: Final = 8


class KeyRotation:
    """The set of keys in use, each of which is replaced when it reaches its limits."""

    def __init__(
        self,
        active: int,
        *,
        operations_max: int = OPERATIONS_MAX,
        open_max: int = OPEN_MAX,
        prefix: str = "k",
        suffix: str = "",
    ) -> None:
        """Creates roughly `active` keys, whose names have the given prefix and suffix."""
        self._prefix, self._suffix = prefix, suffix
        self._operations_max = operations_max
        self._open_max = open_max
        self._made: list[str] = []
        self._operation_counts: dict[str, int] = {}  # operations on each key in use
        self._open: dict[str, int] = {}
        of_a_part = max(1, -(-active // PARTS))
        self._in_use = [self._fresh(at % PARTS) for at in range(of_a_part * PARTS)]

    def _fresh(self, part: int) -> str:
        key = named(self._prefix, part, len(self._made)) + self._suffix
        self._made.append(key)
        self._operation_counts[key] = self._open[key] = 0
        return key

    def pick(self, rng: random.Random, part: int) -> str:
        """Picks a random key in one part of the key space, and counts an operation against its limit."""
        at = part + PARTS * rng.randrange(len(self._in_use) // PARTS)
        key = self._in_use[at]
        self._operation_counts[key] += 1
        if self._operation_counts[key] >= self._operations_max:
            self._retire(at)
        return key

    def ended_open(self, key: str) -> None:
        """Counts a write of unknown outcome, and retires the key if it has had too many."""
        if key in self._open:
            self._open[key] += 1
            if self._open[key] >= self._open_max:
                self._retire(self._in_use.index(key))

    def _retire(self, at: int) -> None:
        key = self._in_use[at]
        del self._operation_counts[key], self._open[key]
        self._in_use[at] = self._fresh(at % PARTS)

    def in_use(self, part: int) -> tuple[str, ...]:
        """Returns the keys that are currently in use in one part of the key space."""
        return tuple(self._in_use[part::PARTS])

    @property
    def made(self) -> tuple[str, ...]:
        """Every key that was ever used, for the final reads."""
        return tuple(self._made)

    def __repr__(self) -> str:
        return f"<KeyRotation {len(self._in_use)} of {len(self._made)} keys in use>"
