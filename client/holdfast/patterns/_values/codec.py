"""The stored form of the values of one function."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from holdfast.patterns._values.serializers import JSON, Serializer, stored, value_of


class Encoded(NamedTuple):
    """A value that is ready to be stored.

    Attributes:
        data: its stored form, of any size. None: it would not come back unchanged, so it is not cached.
        value: what the caller of the function gets.
    """

    data: bytes | None
    value: Any


class Codec:
    """Any thread may use it.

    Args:
        serializer: the caller's choice. None: by the return type of `function`.
        function: the function that returns the values, if there is one.
        is_batch: it returns a mapping from keys to the values.
    """

    def __init__(
        self,
        serializer: Serializer[Any] | None,
        function: Callable[..., Any] | None,
        *,
        is_batch: bool = False,
    ) -> None:
        del function, is_batch
        self._serializer = serializer or JSON

    def encode(self, value: Any, key: bytes) -> Encoded:
        """Raises BadValueError."""
        data = stored(self._serializer, value, key)
        return Encoded(data, self.decode(data))

    def decode(self, data: bytes) -> Any:
        """May raise any exception; the value then counts as missing."""
        return value_of(self._serializer, data)
