"""Adds keys and values as text to responses, for callers that request it.

Bytes that are not UTF-8 are not converted. A response holds at most TEXT_BYTES_MAX of text, so that together
with the same data in bytes it stays below 4 MiB, the default message limit of gRPC clients.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits

TEXT_BYTES_MAX = limits.MIB
_FIELDS = ("key", "value", "previous")


class _Writer:
    """Fills the text fields of messages until TEXT_BYTES_MAX is reached."""

    def __init__(self, names: Sequence[str] = _FIELDS) -> None:
        self._names = names
        self._room = TEXT_BYTES_MAX

    def fill(self, message: Any) -> None:
        """Sets key_text, value_text and previous_text from the fields in bytes."""
        fields = message.DESCRIPTOR.fields_by_name
        for name in self._names:
            if name + "_text" not in fields or (fields[name].has_presence and not message.HasField(name)):
                continue
            data: bytes = getattr(message, name)
            if len(data) > self._room:
                continue
            try:
                setattr(message, name + "_text", data.decode())
            except UnicodeDecodeError:
                continue
            self._room -= len(data)


def add_text(response: Any, *, keys_only: bool = False) -> None:
    """Adds text to the response of a unary call. keys_only: the response is of a scan without values."""
    writer = _Writer(("key",) if keys_only else _FIELDS)
    match response:
        case pb.GetResponse():
            if response.found:
                writer.fill(response.item)
        case pb.ScanResponse():
            for item in response.page.items:
                writer.fill(item)
        case pb.TxnResponse():
            for result in response.result.results:
                writer.fill(result)
        case pb.GetManyResponse():
            for result in response.results:
                writer.fill(result)
        case _:
            writer.fill(response)


def event_with_text(event: bytes) -> bytes:
    """Adds text to an encoded holdfast.v1.Event."""
    message = pb.Event.FromString(event)
    _Writer().fill(message)
    return message.SerializeToString()
