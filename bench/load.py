"""The work of one generator, passed as JSON in an argument."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass

KEYS = 10_000
VALUE_BYTES = 256
STRIDE = 104_729
"""The step between a caller's keys. It is prime, so that a caller visits the whole key space."""
CALLER_STRIDE = 7_919
TIMEOUT_S = 5.0
"""The timeout of each operation."""


@dataclass(frozen=True, slots=True)
class Load:
    """The work of one generator.

    Attributes:
        kind: One of put, lget, sget and batch (`put_many` of `batch` pairs).
        first: The number of the first caller, so that generators do not use the same keys at the same time.
    """

    kind: str
    endpoints: str
    callers: int = 1
    first: int = 0
    seconds: float = 3.0
    warmup: float = 1.0
    keys: int = KEYS
    value_bytes: int = VALUE_BYTES
    key_form: str = "device/{:012d}"
    fill: bool = False
    batch: int = 1
    timeout_s: float = TIMEOUT_S
    samples: str = ""

    def text(self) -> str:
        return json.dumps(asdict(self))

    @staticmethod
    def parsed(text: str) -> Load:
        return Load(**json.loads(text))

    def key(self, place: int) -> bytes:
        return self.key_form.format(place).encode()


def shares(total: int, parts: int) -> list[int]:
    """Divides callers evenly among generators."""
    return [total // parts + (1 if part < total % parts else 0) for part in range(parts)]
