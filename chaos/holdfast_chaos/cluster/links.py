"""Links: what happens to bytes on their way from one party to another, for each direction separately.

A party is a node's number, or CLIENTS. A cut link holds the bytes that are sent on it, and delivers them when
it is restored, as TCP does when a network comes back: no bytes are dropped from the middle of a stream. A
link with a delay keeps their order.

This module only decides; `proxies.py` and `delayed_stream.py` move the bytes.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator
from typing import Final

CLIENTS: Final = 0
"""The party number that stands for every process that is not a node."""


class Link:
    """One direction of the network between two parties.

    Attributes:
        is_cut: Whether the link currently delivers nothing.
        delay_s, jitter_s: Each chunk is delayed by `delay_s` plus a random fraction of `jitter_s`.
        bytes_per_s: The bandwidth, or 0 if it is unlimited.
        passed: The total number of bytes delivered.
        held: The total number of bytes that had to wait for a cut to end.
        waiting: The functions to call when the link changes.
    """

    __slots__ = (
        "bytes_per_s",
        "delay_s",
        "held",
        "is_cut",
        "jitter_s",
        "passed",
        "source",
        "target",
        "waiting",
    )

    def __init__(self, source: int, target: int) -> None:
        self.source = source
        self.target = target
        self.is_cut = False
        self.delay_s = 0.0
        self.jitter_s = 0.0
        self.bytes_per_s = 0
        self.passed = 0
        self.held = 0
        self.waiting: set[Callable[[], None]] = set()

    @property
    def is_plain(self) -> bool:
        """Whether bytes pass without delay."""
        return not (self.is_cut or self.delay_s or self.jitter_s or self.bytes_per_s)

    def late_s(self, size: int, rng: random.Random) -> float:
        """Returns the delay in seconds for a chunk of this size."""
        late = self.delay_s + (self.jitter_s * rng.random() if self.jitter_s else 0.0)
        return late + (size / self.bytes_per_s if self.bytes_per_s else 0.0)

    def change(
        self,
        *,
        is_cut: bool | None = None,
        delay_s: float | None = None,
        jitter_s: float | None = None,
        bytes_per_s: int | None = None,
    ) -> None:
        """Changes the given settings and notifies all waiting streams."""
        self.is_cut = self.is_cut if is_cut is None else is_cut
        self.delay_s = self.delay_s if delay_s is None else delay_s
        self.jitter_s = self.jitter_s if jitter_s is None else jitter_s
        self.bytes_per_s = self.bytes_per_s if bytes_per_s is None else bytes_per_s
        for notify in list(self.waiting):
            notify()

    def __repr__(self) -> str:
        state = "cut" if self.is_cut else "plain" if self.is_plain else "shaped"
        return f"<Link {self.source} -> {self.target} {state}, {self.passed} bytes passed, {self.held} held>"


class Links:
    """All links of a cluster. Each is created when it is first used."""

    def __init__(self) -> None:
        self._links: dict[tuple[int, int], Link] = {}

    def __call__(self, source: int, target: int) -> Link:
        """Returns the link from one party to another, creating it if necessary."""
        link = self._links.get((source, target))
        if link is None:
            link = self._links[source, target] = Link(source, target)
        return link

    def __iter__(self) -> Iterator[Link]:
        return iter(list(self._links.values()))

    def cut(self, pairs: Iterable[tuple[int, int]]) -> None:
        """Cuts the link of each (source, target) pair."""
        for source, target in pairs:
            self(source, target).change(is_cut=True)
        self._changed()

    def restore(self, pairs: Iterable[tuple[int, int]]) -> None:
        """Restores the link of each (source, target) pair."""
        for source, target in pairs:
            self(source, target).change(is_cut=False)
        self._changed()

    def heal(self) -> None:
        """Removes all cuts, delays and limits."""
        for link in self:
            link.change(is_cut=False, delay_s=0.0, jitter_s=0.0, bytes_per_s=0)
        self._changed()

    def _changed(self) -> None:
        """Lets a subclass apply all cuts at once after they have changed. Does nothing by default."""

    @property
    def held(self) -> int:
        """Bytes that had to wait for a cut to end, on all links since the start."""
        return sum(link.held for link in self)

    def __repr__(self) -> str:
        return f"<Links {len(self._links)}, {sum(link.is_cut for link in self)} cut>"


def both_ways(pairs: Iterable[tuple[int, int]]) -> set[tuple[int, int]]:
    """Returns the (source, target) pairs together with their opposite directions."""
    given = set(pairs)
    return given | {(target, source) for source, target in given}


def between(left: Iterable[int], right: Iterable[int]) -> set[tuple[int, int]]:
    """Returns both directions between each party on the left and each party on the right."""
    others = tuple(right)
    return both_ways((a, b) for a in left for b in others)
