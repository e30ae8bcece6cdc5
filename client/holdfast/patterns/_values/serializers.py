"""The serializers that a caller can choose instead of the default."""

from __future__ import annotations

import io
import json
import pickle
from collections.abc import Callable
from typing import Any, Final, Generic, NamedTuple, TypeVar

from holdfast.patterns._values.classes import digest, label_of

V = TypeVar("V")


class Serializer(NamedTuple, Generic[V]):
    """Two functions, such as `Serializer(Message.SerializeToString, Message.FromString)` for protobuf.

    Callers get what `loads` makes, with a ChangedValueWarning if that differs from the function's result.
    Dataclasses and pydantic models need no serializer.
    """

    dumps: Callable[[V], bytes | str]
    loads: Callable[[bytes], V]


def as_bytes(value: bytes) -> bytes:
    """Unlike `bytes`, it refuses numbers."""
    return bytes(memoryview(value))


class _Unpickler(pickle.Unpickler):
    """Notes the classes that a pickle uses."""

    def __init__(self, data: bytes) -> None:
        super().__init__(io.BytesIO(data))
        self.labels: set[str] = set()

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        if isinstance(found, type):
            self.labels.add(label_of(found))
        return found


def _pickled(value: Any) -> bytes:
    """A pickle, then the digest of its classes. `pickle.loads` ignores that."""
    data = pickle.dumps(value, protocol=5)
    reader = _Unpickler(data)
    reader.load()
    return data + digest(reader.labels).encode()


def _unpickled(data: bytes) -> Any:
    reader = _Unpickler(data)
    value = reader.load()
    if not data.endswith((pickle.STOP, digest(reader.labels).encode())):
        raise ValueError("the fields of a class have changed since the value was stored")
    return value


JSON: Final[Serializer[Any]] = Serializer(
    json.JSONEncoder(separators=(",", ":"), allow_nan=False).encode, json.loads
)
TEXT: Final[Serializer[str]] = Serializer(str.encode, bytes.decode)
BYTES: Final[Serializer[bytes]] = Serializer(as_bytes, bytes)
PICKLE: Final[Serializer[Any]] = Serializer(_pickled, _unpickled)
"""For any object. Whoever can write to the namespace can then run code in your processes."""
NOT_COMPARED: Final = (PICKLE.loads, pickle.loads, BYTES.loads)
"""No warning for their changes: objects decide how they are pickled, and BYTES takes buffers."""
