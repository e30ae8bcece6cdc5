"""Which namespaces have light traffic: lately a request of theirs has found its queue empty, and started.

The queues of the others give way to them (queue.py). A flood has no light traffic, so two floods do not leave
gaps for each other.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

LIGHT_S: Final = 0.5
"""How long such a request counts. No less than the time between two reports, which tell the other nodes."""


class LightTraffic:
    """What the queues of one node share."""

    def __init__(self) -> None:
        self._until: dict[str, float] = {}  # the latest last
        self._elsewhere: Sequence[str] = ()
        self._elsewhere_until = -math.inf

    def note(self, namespace: str, now: float) -> None:
        """A request has started at once. The namespace of strangers is empty: nobody gives way to them."""
        if namespace:
            self._until.pop(namespace, None)
            self._until[namespace] = now + LIGHT_S

    def learn(self, elsewhere: Sequence[str], until: float) -> None:
        """Takes the namespaces that have light traffic on other nodes."""
        self._elsewhere, self._elsewhere_until = elsewhere, until

    def here(self, now: float) -> set[str]:
        """The namespaces that have light traffic on this node."""
        self._until = {name: until for name, until in self._until.items() if now < until}
        return set(self._until)

    def is_beside(self, namespace: str, now: float) -> bool:
        """Whether another namespace has light traffic, on any node."""
        for name, until in reversed(self._until.items()):
            if name != namespace:
                if now < until:
                    return True
                break
        return now < self._elsewhere_until and any(name != namespace for name in self._elsewhere)
