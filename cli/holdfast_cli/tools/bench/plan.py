"""The plan of a bench: the mix of operations, their rate, and the keys. `split` divides it among processes.

Invariant: every key that a bench writes is one of its prefixes, an optional `n`, and digits. Such a key has
no separator, so it is its own unit, and in a hashed namespace the keys are spread over all shards.
"""

from __future__ import annotations

import json
import random
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from holdfast._shared.network.settings import Tls

from holdfast_cli.tools.bench.zipf import Zipf

PUT: Final = "put"
GET: Final = "get"
DELETE: Final = "delete"
INCREMENT: Final = "increment"
KINDS: Final = (PUT, GET, DELETE, INCREMENT)

DIGITS: Final = 12
# Maximum length of a key after its prefix.
NAME_BYTES: Final = 1 + DIGITS
DRAWN_AT_ONCE: Final = 256
# Up to this many keys are built in advance, which leaves more CPU time for the load itself.
READY_MAX: Final = 100_000


class Plan(NamedTuple):
    """The plan of a whole bench, or of one of its processes.

    Attributes:
        weights: kind of operation -> weight. Only weights above 0.
        callers: maximum number of operations in flight.
        rate: operations per second, due at equal intervals. None: each caller starts its next operation as
            soon as the last one is answered.
        seconds: duration of the measurement. None: until `total`.
        total: number of operations to measure. None: until `seconds`.
        warmup_s: time for which the load runs before the measurement.
        level: name of the read level. None: linearizable, or bounded if there is a bound_ms.
        zipf: exponent of the keys' popularity. 0: all keys are equally popular.
        fills: whether all keys are written before the load starts.
        tls: as for `holdfast.connect`.
        api_token, token_file: the token, or else the name of its file; empty: none.
        share: number of this process, from 0 ...
        shares: ... of this many.
    """

    endpoints: str
    timeout_s: float
    namespace: str
    weights: Mapping[str, int]
    callers: int
    rate: float | None
    seconds: float | None
    total: int | None
    warmup_s: float
    level: str | None
    bound_ms: int | None
    or_linearizable: bool
    prefixes: tuple[bytes, ...]
    keys: int
    value_bytes: int
    ttl_ms: int | None
    zipf: float
    seed: int
    fills: bool
    tls: Tls | bool = False
    api_token: str = ""
    token_file: str = ""
    share: int = 0
    shares: int = 1

    def split(self, shares: int) -> tuple[Plan, ...]:
        """The plans of `shares` processes. There must be a caller and an operation for each."""
        return tuple(
            self._replace(
                callers=_part(self.callers, share, shares),
                total=None if self.total is None else _part(self.total, share, shares),
                rate=None if self.rate is None else self.rate / shares,
                share=share,
                shares=shares,
            )
            for share in range(shares)
        )

    def key(self, place: int) -> bytes:
        """Key number `place`, 0 <= place < keys."""
        return b"%b%012d" % (self.prefixes[place % len(self.prefixes)], place)

    def counter(self, place: int) -> bytes:
        """The key to increment for this number. It is a separate key, because its value must be a number."""
        return b"%bn%012d" % (self.prefixes[place % len(self.prefixes)], place)

    def to_fill(self) -> Iterator[bytes]:
        """The keys that this process writes before the load starts."""
        return map(self.key, range(self.share, self.keys, self.shares))

    def own_seed(self) -> str:
        """The random seed of this process."""
        return f"{self.seed}/{self.share}"

    def operations(self, dice: random.Random) -> Iterator[tuple[str, bytes]]:
        """An endless sequence of operations: kind and key."""
        kinds, weights = tuple(self.weights), tuple(self.weights.values())
        draw, count = dice.random, self.keys
        place = Zipf(count, self.zipf, dice).place if self.zipf else None
        ready = [self.key(n) for n in range(count)] if count <= READY_MAX else None
        while True:
            for kind in dice.choices(kinds, weights, k=DRAWN_AT_ONCE):
                at = int(draw() * count) if place is None else place()
                if kind == INCREMENT:
                    yield kind, self.counter(at)
                else:
                    yield kind, self.key(at) if ready is None else ready[at]

    def to_json(self) -> str:
        """The plan as JSON, for another process."""
        return json.dumps({**self._asdict(), "prefixes": [prefix.hex() for prefix in self.prefixes]})

    @classmethod
    def from_json(cls, text: str) -> Plan:
        """Converts the result of `to_json` back."""
        fields = json.loads(text)
        fields["prefixes"] = tuple(bytes.fromhex(prefix) for prefix in fields["prefixes"])
        if isinstance(fields["tls"], list):
            fields["tls"] = Tls(*fields["tls"])
        return cls(**fields)


def _part(whole: int, share: int, shares: int) -> int:
    return whole // shares + (share < whole % shares)
