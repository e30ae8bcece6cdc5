"""The stored form of cached values. It is the output of the serializer, so that any client can read them."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, Final, Generic, NamedTuple, TypeVar

from holdfast._shared.cached_values import ABSENT, ESCAPED, RESERVED
from holdfast.keys import VALUE_BYTES_MAX
from holdfast.patterns._errors import BadValueError

V = TypeVar("V")


class Serializer(NamedTuple, Generic[V]):
    """Two functions, such as `Serializer(Model.model_dump_json, Model.model_validate_json)`."""

    dumps: Callable[[V], bytes | str]
    loads: Callable[[bytes], V]


def _as_bytes(value: bytes) -> bytes:
    return bytes(memoryview(value))


JSON: Final[Serializer[Any]] = Serializer(
    json.JSONEncoder(separators=(",", ":"), allow_nan=False).encode, json.loads
)
TEXT: Final[Serializer[str]] = Serializer(str.encode, bytes.decode)
BYTES: Final[Serializer[bytes]] = Serializer(_as_bytes, bytes)


def stored(serializer: Serializer[V], value: V | None, key: bytes) -> bytes:
    """The stored form of a value. Raises BadValueError."""
    if value is None:
        return ABSENT
    try:
        made = serializer.dumps(value)
        data = made.encode() if isinstance(made, str) else _as_bytes(made)
        serializer.loads(data)  # otherwise every reader would load it again
    except Exception as problem:
        message = f"the {type(value).__name__} for {key!r} cannot be serialized ({problem}): convert it"
        raise BadValueError(f"{message}, or pass another `serializer`") from problem
    data = ESCAPED + data if data.startswith(RESERVED) else data
    if len(data) > VALUE_BYTES_MAX:
        raise BadValueError(
            f"the value for {key!r} has {len(data)} bytes, at most {VALUE_BYTES_MAX}: cache its parts"
        )
    return data


def value_of(serializer: Serializer[V], data: bytes) -> V | None:
    """Decodes a stored value. Exceptions of the serializer pass through."""
    return None if data == ABSENT else serializer.loads(data.removeprefix(ESCAPED))
