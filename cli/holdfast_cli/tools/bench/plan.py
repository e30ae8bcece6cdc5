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
    """The plan of a whole benchmark, or of one of its processes.

    Attributes:
        weights: The weight of each kind of operation. All weights are above 0.
        callers: The maximum number of operations in flight.
        rate: Operations per second, due at equal intervals. If None, each caller starts its next operation as
            soon as the last one is answered.
        seconds: The duration of the measurement, or None to run until `total` is reached.
        total: The number of operations to measure, or None to run for `seconds`.
        warmup_s: How long the load runs before the measurement.
        level: The name of the read level. If None, reads are linearizable, or bounded if `bound_ms` is set.
        zipf: The exponent of the keys' popularity, or 0 if all keys are equally popular.
        fills: Whether all keys are written before the load starts.
        tls: The `tls` argument of `holdfast.connect`.
        api_token: The token, or an empty string.
        token_file: The name of a file that holds the token instead, or an empty string.
        share: The number of this process, counted from 0.
        shares: The number of processes.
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
        """Divides the plan among `shares` processes. There must be a caller and an operation for each."""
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

    def key(self, index: int) -> bytes:
        """Returns the benchmark key with this index, which must be less than `keys`."""
        return b"%b%012d" % (self.prefixes[index % len(self.prefixes)], index)

    def counter(self, index: int) -> bytes:
        """Returns the counter key with this index, for increment operations.

        Counters are separate from the other keys, because their values must be numbers.
        """
        return b"%bn%012d" % (self.prefixes[index % len(self.prefixes)], index)

    def to_fill(self) -> Iterator[bytes]:
        """Returns the keys that this process writes before the load starts."""
        return map(self.key, range(self.share, self.keys, self.shares))

    def own_seed(self) -> str:
        """Returns the random seed of this process."""
        return f"{self.seed}/{self.share}"

    def operations(self, rng: random.Random) -> Iterator[tuple[str, bytes]]:
        """Yields the kind and key of random operations, without end."""
        kinds, weights = tuple(self.weights), tuple(self.weights.values())
        draw, count = rng.random, self.keys
        place = Zipf(count, self.zipf, rng).sample if self.zipf else None
        ready = [self.key(n) for n in range(count)] if count <= READY_MAX else None
        while True:
            for kind in rng.choices(kinds, weights, k=DRAWN_AT_ONCE):
                at = int(draw() * count) if place is None else place()
                if kind == INCREMENT:
                    yield kind, self.counter(at)
                else:
                    yield kind, self.key(at) if ready is None else ready[at]

    def to_json(self) -> str:
        """Serializes the plan for another process."""
        return json.dumps({**self._asdict(), "prefixes": [prefix.hex() for prefix in self.prefixes]})

    @classmethod
    def from_json(cls, text: str) -> Plan:
        fields = json.loads(text)
        fields["prefixes"] = tuple(bytes.fromhex(prefix) for prefix in fields["prefixes"])
        if isinstance(fields["tls"], list):
            fields["tls"] = Tls(*fields["tls"])
        return cls(**fields)


def _part(whole: int, share: int, shares: int) -> int:
    return whole // shares + (share < whole % shares)
