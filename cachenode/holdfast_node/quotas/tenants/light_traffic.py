"""Tracks which namespaces have light traffic, which means that a recent request started without waiting.

The queues of other namespaces slow down for them (queue.py). A flood always waits, so two floods do not slow
down for each other.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from holdfast._shared.job_keys import JOBS_NAMESPACE

LIGHT_S: Final = 0.5
"""How long such a request counts. At least the report interval, since reports inform the other nodes."""


class LightTraffic:
    """What the queues of one node share."""

    def __init__(self) -> None:
        self._until: dict[str, float] = {}  # in ascending order of time
        self._elsewhere: Sequence[str] = ()
        self._elsewhere_until = -math.inf

    def note(self, namespace: str, now: float) -> None:
        """Records a request that did not wait. Ignores those of workers, and of unknown callers."""
        if namespace not in ("", JOBS_NAMESPACE):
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
