"""The serializers that a caller can choose instead of the default."""

from __future__ import annotations

import io
import json
import pickle
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from holdfast.patterns._values.classes import digest, label_of


class Serializer[V](NamedTuple):
    """A pair of functions that convert cached values to bytes and back.

    ```python
    protobuf = Serializer(Message.SerializeToString, Message.FromString)
    ```

    A loaded value that `loads` would not give back as it was is returned uncached, and `set` stores such a
    value in its changed form. Both cause a `ChangedValueWarning`. Dataclasses and pydantic
    models need no serializer.

    Attributes:
        dumps: Converts a value to `bytes` or `str`.
        loads: Converts stored bytes back to a value.
    """

    dumps: Callable[[V], bytes | str]
    loads: Callable[[bytes], V]


def as_bytes(value: bytes) -> bytes:
    """Converts a buffer to bytes. Unlike `bytes()`, it rejects numbers."""
    return bytes(memoryview(value))


class _Unpickler(pickle.Unpickler):
    """Records the classes that a pickle uses."""

    def __init__(self, data: bytes) -> None:
        super().__init__(io.BytesIO(data))
        self.labels: set[str] = set()

    def find_class(self, module: str, name: str) -> Any:
        resolved = super().find_class(module, name)
        if isinstance(resolved, type):
            self.labels.add(label_of(resolved))
        return resolved


def _pickled(value: Any) -> bytes:
    """Pickles a value and appends a digest of its classes, which `pickle.loads` ignores."""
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
"""Stores values as plain JSON."""
TEXT: Final[Serializer[str]] = Serializer(str.encode, bytes.decode)
"""Stores `str` values as UTF-8."""
BYTES: Final[Serializer[bytes]] = Serializer(as_bytes, bytes)
"""Stores `bytes` and other buffers without conversion."""
PICKLE: Final[Serializer[Any]] = Serializer(_pickled, _unpickled)
"""Stores any picklable object. Anyone who can write to the namespace can then run code in your processes."""
NOT_COMPARED: Final = (PICKLE.loads, pickle.loads, BYTES.loads)
"""The deserializers whose changes cause no warning.

Objects control their pickling, and BYTES takes buffers.
"""
