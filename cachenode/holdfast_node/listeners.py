"""An ordered set of callbacks to notify of a change."""

from __future__ import annotations

from collections.abc import Callable


class Listeners:
    """Callbacks that run in insertion order, because a set's order would vary between runs."""

    def __init__(self) -> None:
        self._listeners: dict[Callable[[], None], None] = {}

    def add(self, listener: Callable[[], None]) -> None:
        self._listeners[listener] = None

    def discard(self, listener: Callable[[], None]) -> None:
        self._listeners.pop(listener, None)

    def notify(self) -> None:
        """Calls each listener. They may add or discard listeners meanwhile."""
        for listener in list(self._listeners):
            listener()
