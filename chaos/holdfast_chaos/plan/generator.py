"""The base of all workload generators, and the requests they generate.

A client asks the generator for its next request in a part of the key space, and reports writes of unknown
outcome. The same seed and the same calls give the same requests, whatever PYTHONHASHSEED is: randomness comes
from a generator that is passed in, and nothing depends on the order of a set.

Every value is written only once, so a read shows which write it saw. `expect` may be SEEN: the revision that
the client last saw of the key, which only the client knows. `key_rotation.py` limits the operations on each
key.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from holdfast_chaos.plan.key_rotation import KeyRotation

SEEN: Final = "seen"
"""A condition: the revision that the client last saw of the key; 0: it was absent, or was never read."""

PROVEN: Final = "PROVEN"
"""A read that is BOUNDED so tightly that a follower must ask the leader, and is then served LINEARIZABLE."""
LEVELS: Final = (("LINEARIZABLE", 45), (PROVEN, 15), ("SESSION", 20), ("BOUNDED", 12), ("ANY", 8))
BOUNDS_MS: Final = (50, 200, 1000)


class Request(NamedTuple):
    """A request to send; fields as in `record.Event`.

    Attributes:
        in_burst: send it without a pause after the previous one.
        f: `token` is not an operation: the session takes over the token of `value["from"]`.
    """

    f: str
    key: str
    value: Any = None
    level: str | None = None
    bound_ms: int | None = None
    or_linearizable: bool | None = None
    expect: int | str | None = None
    ttl_ms: int | None = None
    want_previous: bool | None = None
    in_burst: bool = False

    def event_fields(self) -> dict[str, Any]:
        """The fields of its invoke event that describe the request, except `f`."""
        return {name: value for name, value in self._asdict().items() if name not in ("f", "in_burst")}


class Generator:
    """Generates the requests of one run.

    Attributes:
        clients: number of clients; they are numbered from 1.
        at_once: operations that may be in flight in total.
    """

    def __init__(self, rng: random.Random, clients: int, at_once: int) -> None:
        self.rng = rng
        self.clients = clients
        self.at_once = at_once
        self._values = 0
        # About three concurrent operations per key: enough to overlap, few enough to be checked.
        self.keys = KeyRotation(at_once // 3)

    def next(self, client: int, part: int) -> Request:
        """The next request of a client in a part of the key space."""
        raise NotImplementedError

    def ended_open(self, request: Request) -> None:
        """Reports that the outcome of a write is unknown."""
        self.keys.ended_open(request.key)

    def final(self) -> Sequence[Request]:
        """The reads after healing: every object, LINEARIZABLE."""
        return [Request(self.final_f, key, level="LINEARIZABLE") for key in self.keys.made]

    final_f = "get"

    def value(self, client: int) -> str:
        """A value that no other request writes."""
        self._values += 1
        return f"{client}.{self._values}"

    def read(self, f: str, key: str) -> Request:
        """A read at a random level."""
        return self._read_at(self.pick(LEVELS), f, key)

    def current_read(self, key: str) -> Request:
        """A get that is served LINEARIZABLE, by the leader or by a follower."""
        return self._read_at(self.pick(LEVELS[:2]), "get", key)

    def _read_at(self, level: str, f: str, key: str) -> Request:
        if level == PROVEN:
            return Request(f, key, level="BOUNDED", bound_ms=1, or_linearizable=True)
        bound = self.rng.choice(BOUNDS_MS) if level == "BOUNDED" else None
        return Request(f, key, level=level, bound_ms=bound)

    def pick(self, weights: Sequence[tuple[str, int]]) -> str:
        """A random word, by weight."""
        at = self.rng.randrange(sum(weight for _, weight in weights))
        for word, weight in weights:
            at -= weight
            if at < 0:
                return word
        raise AssertionError("weights are positive")
