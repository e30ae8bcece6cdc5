"""Which devices a `DeviceSelection` means: for listings and counts, exports and rollouts."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import timedelta
from typing import Final

from holdfast._shared.documents import patches
from holdfast._shared.documents.conditions import Condition, value_at
from holdfast._shared.documents.document import HEARD_EVERY_MS, Document
from holdfast._shared.protocol.argument_types import flag, invalid, real, text, wrong_type
from holdfast.v1 import devices_pb2 as pb

CONDITIONS_MAX: Final = 16
PREFIX_BYTES_MAX: Final = 128


def texts_of(given: object, name: str) -> list[str]:
    """An argument that is one text or several."""
    if isinstance(given, bytes | Mapping) or not isinstance(given, Iterable):
        raise wrong_type(name, "a str or a list of them", given)
    return [text(each, name) for each in ([given] if isinstance(given, str) else given)]


def selection_of(
    prefix: str = "",
    *,
    labels: Mapping[str, str] | None = None,
    where: str | Iterable[str] = (),
    differs: bool = False,
    silent_for: float | timedelta = 0,
) -> pb.DeviceSelection:
    """The message for the arguments of `Devices.list`. Raises INVALID."""
    seconds = silent_for.total_seconds() if isinstance(silent_for, timedelta) else silent_for
    if not 0 <= real(seconds, "silent_for") < 1e10:
        raise invalid("silent_for", f"must be from 0 to 1e10 seconds, not {seconds}")
    wanted = patches.checked({} if labels is None else labels, "labels")
    message = pb.DeviceSelection(
        prefix=text(prefix, "prefix"),
        labels={name: text(value, patches.where(("labels", name))) for name, value in wanted.items()},
        where=texts_of(where, "where"),
        differs=flag(differs, "differs"),
        silent_ms=round(1000 * seconds),
    )
    Selection(message)
    return message


class Selection:
    """A checked selection."""

    def __init__(self, message: pb.DeviceSelection) -> None:
        """Raises INVALID."""
        if (size := len(message.prefix.encode())) > PREFIX_BYTES_MAX:
            raise invalid("prefix", f"has {size} bytes, at most {PREFIX_BYTES_MAX} are allowed")
        if (count := len(message.where)) > CONDITIONS_MAX:
            raise invalid("where", f"has {count} conditions, at most {CONDITIONS_MAX} are allowed")
        patches.check_count(len(message.labels), "labels")
        self._prefix, self._labels = message.prefix, dict(message.labels)
        self._differs, self._silent_ms = message.differs, message.silent_ms
        self.conditions = [Condition(each) for each in message.where]

    def matches(self, document: Document) -> bool:
        """Raises WRONG_TYPE if the document is damaged."""
        if self._silent_ms and document.heard_ms > max(0, document.now_ms - self._silent_ms - HEARD_EVERY_MS):
            return False
        for each in self.conditions:
            root = each.path[0]
            values = document.delta() if root == "delta" else document.values(root)
            if each.judge(value_at(values, each.path[1:])) is not True:
                return False
        return (
            document.device.startswith(self._prefix)
            and (not self._labels or self._labels.items() <= document.values("labels").items())
            and (not self._differs or bool(document.delta()))
        )
