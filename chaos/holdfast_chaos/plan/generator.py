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
"""A condition that stands for the revision of the key that the client last saw.

That revision is 0 if the key was absent or never read.
"""

PROVEN: Final = "PROVEN"
"""A read that is BOUNDED so tightly that a follower must ask the leader, and is then served LINEARIZABLE."""
LEVELS: Final = (("LINEARIZABLE", 45), (PROVEN, 15), ("SESSION", 20), ("BOUNDED", 12), ("ANY", 8))
BOUNDS_MS: Final = (50, 200, 1000)


class Request(NamedTuple):
    """A request to send. Its fields have the same meaning as in `record.Event`.

    Attributes:
        in_burst: Whether to send the request right after the previous one, without a pause.
        f: The name of the operation. The special name `token` sends nothing, and makes the session adopt the
            token of `value["from"]`.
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
        """Returns the fields that describe the request in its invoke event, except `f`."""
        return {name: value for name, value in self._asdict().items() if name not in ("f", "in_burst")}


class Generator:
    """Generates the requests of one run.

    Attributes:
        clients: The number of clients, which are numbered from 1.
        at_once: The total number of operations that may be in flight.
    """

    def __init__(self, rng: random.Random, clients: int, at_once: int) -> None:
        self.rng = rng
        self.clients = clients
        self.at_once = at_once
        self._values = 0
        # About three concurrent operations per key: enough to overlap, few enough to be checked.
        self.keys = KeyRotation(at_once // 3)

    def next(self, client: int, part: int) -> Request:
        """Returns a client's next request for one part of the key space."""
        raise NotImplementedError

    def ended_open(self, request: Request) -> None:
        """Records that the outcome of a write is unknown."""
        self.keys.ended_open(request.key)

    def final(self) -> Sequence[Request]:
        """Returns a LINEARIZABLE read of every object, to be sent after healing."""
        return [Request(self.final_f, key, level="LINEARIZABLE") for key in self.keys.made]

    final_f = "get"

    def value(self, client: int) -> str:
        """Returns a value that no other request writes."""
        self._values += 1
        return f"{client}.{self._values}"

    def read(self, f: str, key: str) -> Request:
        """Returns a read request at a random consistency level."""
        return self._read_at(self.pick(LEVELS), f, key)

    def current_read(self, key: str) -> Request:
        """Returns a get that will be served at LINEARIZABLE, by either the leader or a follower."""
        return self._read_at(self.pick(LEVELS[:2]), "get", key)

    def _read_at(self, level: str, f: str, key: str) -> Request:
        if level == PROVEN:
            return Request(f, key, level="BOUNDED", bound_ms=1, or_linearizable=True)
        bound = self.rng.choice(BOUNDS_MS) if level == "BOUNDED" else None
        return Request(f, key, level=level, bound_ms=bound)

    def pick(self, weights: Sequence[tuple[str, int]]) -> str:
        """Picks one of the words at random, in proportion to its weight."""
        at = self.rng.randrange(sum(weight for _, weight in weights))
        for word, weight in weights:
            at -= weight
            if at < 0:
                return word
        raise AssertionError("weights are positive")
