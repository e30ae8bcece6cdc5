"""Adds keys and values as text to responses, for callers that request it.

Bytes that are not UTF-8 are not converted. The text of a response is limited, so that together with the same
data in bytes it stays below 4 MiB, the default message limit of gRPC clients.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits

TEXT_BYTES_MAX = limits.MIB
"""The most text in the response of a unary call."""
PAGE_TEXT_BYTES_MAX = 3 * limits.MIB // 2
"""The most text in a page of changes. The largest key and value fit."""
SLICE_WITH_TEXT_BYTES_MAX = 3 * limits.MIB
"""The maximum size of a watch slice, text and bytes together.

Only previous values can make a slice reach it.
"""
_FIELDS = ("key", "value", "previous")


class _Writer:
    """Fills the text fields of messages until a budget of bytes is used up."""

    def __init__(self, capacity_bytes: int) -> None:
        self._free_bytes = capacity_bytes

    def fill(self, message: Any, names: Sequence[str] = _FIELDS) -> None:
        """Sets key_text, value_text and previous_text from the fields in bytes."""
        fields = message.DESCRIPTOR.fields_by_name
        for name in names:
            if name + "_text" not in fields or (fields[name].has_presence and not message.HasField(name)):
                continue
            data: bytes = getattr(message, name)
            if len(data) > self._free_bytes:
                continue
            try:
                setattr(message, name + "_text", data.decode())
            except UnicodeDecodeError:
                continue
            self._free_bytes -= len(data)


def add_text(response: Any, *, keys_only: bool = False) -> None:
    """Adds keys and values as text to the response of a unary call, or to an operation's result.

    Set `keys_only` for a scan without values.
    """
    writer = _Writer(TEXT_BYTES_MAX)
    for part in _parts_of(response):
        writer.fill(part, ("key",) if keys_only else _FIELDS)


def _parts_of(response: Any) -> Iterable[Any]:
    """Returns the messages in a response that may have text fields."""
    match response:
        case pb.GetResponse():
            return [response.item] if response.found else []
        case pb.ScanResponse():
            return response.page.items
        case pb.TxnResponse():
            return response.result.results
        case pb.GetManyResponse():
            return response.results
        case pb.Result():
            return [response, *response.page.items, *response.txn.results]
        case _:
            return [response]


def add_text_to_changes(changes: Sequence[pb.Change]) -> int:
    """Adds keys and values as text to as many changes as fit, and returns their number.

    The page must end there, because absent text looks like empty text.
    """
    writer, size = _Writer(PAGE_TEXT_BYTES_MAX), 0
    for count, change in enumerate(changes):
        size += len(change.key) + len(change.value)
        if size > PAGE_TEXT_BYTES_MAX:
            return count
        writer.fill(change)
    return len(changes)


def events_with_text(events: Sequence[bytes]) -> list[bytes]:
    """Adds keys and values as text to encoded watch events. Previous values get the space left."""
    writer = _Writer(SLICE_WITH_TEXT_BYTES_MAX - sum(map(len, events)))
    messages = [pb.Event.FromString(event) for event in events]
    for name in _FIELDS:
        for message in messages:
            writer.fill(message, (name,))
    return [message.SerializeToString() for message in messages]
