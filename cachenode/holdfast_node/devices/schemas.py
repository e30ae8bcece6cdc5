"""Caches the device document schemas that a node has read recently."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

VALID_S: Final = 0.5
"""How long a schema is cached, from the start of its read.

SetSchema waits this long before it responds, so that no node still uses the old schema.
"""


class Schemas:
    """A cache of each namespace's schema text, which is empty if the namespace has no schema."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._known: dict[str, tuple[float, str]] = {}  # Each text has the time at which its read began.
        self._renewing: set[str] = set()

    def get(self, namespace: str) -> str | None:
        """Returns the cached schema, or None if the caller must read it and call `put`."""
        known = self._known.get(namespace)
        return known[1] if known and self._now() - known[0] < VALID_S else None

    def begins_renewal(self, namespace: str) -> bool:
        """Returns True once before a cached schema expires, so that no call has to wait for it."""
        known = self._known.get(namespace)
        if (
            known is None
            or namespace in self._renewing
            or not VALID_S / 2 <= self._now() - known[0] < VALID_S
        ):
            return False
        self._renewing.add(namespace)
        return True

    def put(self, namespace: str, text: str, read_at: float) -> None:
        self._known[namespace] = read_at, text
        self._renewing.discard(namespace)

    def keep_only(self, namespaces: Collection[str]) -> None:
        self._known = {name: known for name, known in self._known.items() if name in namespaces}
        self._renewing.intersection_update(namespaces)
