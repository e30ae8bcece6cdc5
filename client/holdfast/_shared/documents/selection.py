"""Decides which devices a `DeviceSelection` matches, for listings, counts, exports and rollouts."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Literal

from holdfast._shared.device_names import DEVICE_BYTES_MAX
from holdfast._shared.documents import connections, differences, marks, patches
from holdfast._shared.documents.conditions import (
    Comparison,
    Condition,
    Doubt,
    Verdict,
    condition_of,
    value_at,
)
from holdfast._shared.documents.document import HEARD_EVERY_MS, Document
from holdfast._shared.protocol.argument_types import flag, invalid, real, text, wrong_type
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.device_record_pb2 import DeviceRecord

CONDITIONS_MAX: Final = 16
BYTES_MAX: Final = 128 << 10
DAMAGE: Final = (ValueError, TypeError, AttributeError, StopIteration, RecursionError)
"""The exceptions that reading a damaged record can raise."""

WITH_DELETED_ROWS: Final = pb.DeviceSelection.DELETED_ROWS_INCLUDE
ONLY_DELETED_ROWS: Final = pb.DeviceSelection.DELETED_ROWS_ONLY

Doubts = list[tuple[str, Doubt, Any]]
"""A list of doubts, each with its condition or path, its kind, and the value that caused it."""

_scan_value: Final = json.JSONDecoder().scan_once  # type: ignore[attr-defined]  # typeshed lacks it


def texts_of(given: object, name: str) -> list[str]:
    """Validates an argument that is one string or several, and returns it as a list."""
    if isinstance(given, bytes | Mapping) or not isinstance(given, Iterable):
        raise wrong_type(name, "a str or a list of them", given)
    if isinstance(given, str):
        return [text(given, name)]
    return [text(each, name) for each in given]


def selection_of(
    prefix: str = "",
    *,
    labels: Mapping[str, str] | None = None,
    where: str | Iterable[str] = (),
    differs: bool = False,
    silent_for: Any = 0,
    default_problems: bool = False,
    deleted_rows: Literal["include", "only"] | None = None,
) -> pb.DeviceSelection:
    """Builds a selection from the arguments of `Devices.list`, or raises INVALID.

    `silent_for` is a number of seconds or a timedelta.
    """
    seconds = silent_for.total_seconds() if hasattr(silent_for, "total_seconds") else silent_for
    if not 0 <= real(seconds, "silent_for") < 1e10:
        raise invalid("silent_for", f"must be from 0 to 1e10 seconds, not {seconds}")
    wanted = patches.checked({} if labels is None else labels, "labels")
    message = pb.DeviceSelection(
        prefix=text(prefix, "prefix"),
        labels={name: text(value, patches.where(("labels", name))) for name, value in wanted.items()},
        where=texts_of(where, "where"),
        differs=flag(differs, "differs"),
        silent_ms=round(1000 * seconds),
        default_problems=flag(default_problems, "default_problems"),
    )
    if deleted_rows not in (None, "include", "only"):
        raise invalid("deleted_rows", f'must be "include", "only" or None, not {deleted_rows!r:.80}')
    if deleted_rows:
        if deleted_rows == "include":
            message.deleted_rows = WITH_DELETED_ROWS
        else:
            message.deleted_rows = ONLY_DELETED_ROWS
    Selection(message, run=0)
    return message


def reader_of(path: patches.Path, run: int = 0) -> Callable[[DeviceRecord], Any]:
    """Returns a function that reads the value at a path from a record, or None if there is none.

    The function usually parses only that value. Stored JSON has no spaces, and quotes inside its strings are
    escaped. A quoted name after `{` or `,` is therefore a field name, and it is at the top level if no inner
    object precedes it.
    """
    root = path[0]
    names = path[1:]
    inner = path[2:]
    if root == "delta":
        return lambda record: value_at(marks.delta(record), names)
    if root == connections.ROOT:
        return lambda record: connections.fields_of(record, run).get(names[0])
    label = patches.dumps(names[0]) + ":"
    is_plain = names[0][:1].isalnum()

    def read(record: DeviceRecord) -> Any:
        stored = getattr(record, root).json
        at = stored.find(label)
        if at < 0:
            return None
        if is_plain and stored[at - 1] in "{," and stored.rfind("{", 0, at) == 0:
            value = _scan_value(stored, at + len(label))[0]
            if not inner:
                return value
            return value_at(value, inner)
        return value_at(patches.loads(stored), names)

    return read


def _judge_of(condition: Condition | Comparison, run: int) -> Callable[[DeviceRecord], tuple[Verdict, Any]]:
    """Returns a function that gives the verdict on a record, and the value that a doubt would show."""
    read = reader_of(condition.paths[0], run)
    if isinstance(condition, Condition):

        def test(record: DeviceRecord) -> tuple[Verdict, Any]:
            value = read(record)
            return condition.judge(value), value

        return test
    read_other = reader_of(condition.paths[1], run)

    def compare(record: DeviceRecord) -> tuple[Verdict, Any]:
        values = [read(record), read_other(record)]
        return condition.judge(*values), values

    return compare


def _check_deleted_rows(choice: int, *, is_rollout: bool) -> None:
    if choice not in pb.DeviceSelection.DeletedRows.values():
        raise invalid(
            "deleted_rows", f"must be DELETED_ROWS_INCLUDE, DELETED_ROWS_ONLY or absent, not {choice}"
        )
    if choice and is_rollout:
        raise invalid("deleted_rows", "a rollout never changes a device whose row is deleted: leave it out")


class Selection:
    """A validated `DeviceSelection`: a filter on devices by name prefix, labels and conditions.

    Attributes:
        labels: The labels that a device must have.
        conditions: The conditions between a field and a value.
        comparisons: The conditions between two fields.
        paths: The fields that the conditions and comparisons read.
        is_by_values: Whether only labels and `conditions` decide, apart from the prefix.
        needs_groups: Whether it asks for the problems of defaults.
        is_open: Whether `judge` accepts every record.
        takes_live: Whether it includes devices whose row is not deleted, or that have none.
        takes_deleted: Whether it includes devices whose row is deleted. `judge` and `matches` ignore both.
    """

    def __init__(self, message: pb.DeviceSelection, run: int | None = None) -> None:
        """Validates the selection, or raises INVALID. `run` is `DeviceSearch.run`, or None for a rollout."""
        size = len(message.prefix.encode())
        if size > DEVICE_BYTES_MAX:
            raise invalid("prefix", f"has {size} bytes, at most {DEVICE_BYTES_MAX} are allowed")
        count = len(message.where)
        if count > CONDITIONS_MAX:
            raise invalid("where", f"has {count} conditions, at most {CONDITIONS_MAX} are allowed")
        patches.check_count(len(message.labels), "labels")
        size = message.ByteSize()
        if size > BYTES_MAX:
            raise invalid("labels", f"make a selection of {size} bytes, at most {BYTES_MAX} are allowed")
        _check_deleted_rows(message.deleted_rows, is_rollout=run is None)
        self.takes_live = message.deleted_rows != ONLY_DELETED_ROWS
        self.takes_deleted = message.deleted_rows in (WITH_DELETED_ROWS, ONLY_DELETED_ROWS)
        self._prefix = message.prefix
        self.labels = dict(message.labels)
        self._differs = message.differs
        self._silent_ms = message.silent_ms
        self.needs_groups = message.default_problems
        parsed = [condition_of(each) for each in dict.fromkeys(message.where)]
        self.conditions = [each for each in parsed if isinstance(each, Condition)]
        self.comparisons = [each for each in parsed if isinstance(each, Comparison)]
        self.paths = [path for each in parsed for path in each.paths]
        if run is None and any(path[0] == connections.ROOT for path in self.paths):
            advice = "a device that is off gets the change when it returns. Or name the devices"
            raise invalid("where", f"a rollout cannot select by connection/: {advice}")
        self._judges = [(each.text, _judge_of(each, run or 0)) for each in parsed]
        self.is_by_values = not (self._differs or self._silent_ms or self.needs_groups or self.comparisons)
        self.is_open = self.is_by_values and not (self.labels or self.conditions)

    def matches(self, document: Document) -> bool:
        """Returns whether the selection includes the device. A damaged document never matches."""
        try:
            return (
                document.device.startswith(self._prefix) and self.judge(document.record, document.now_ms)[0]
            )
        except DAMAGE:
            return False

    def excludes(self, other: Selection) -> bool:
        """Returns whether their prefixes or labels alone prove that no device matches both."""
        if not (self._prefix.startswith(other._prefix) or other._prefix.startswith(self._prefix)):
            return True
        return any(other.labels.get(name, value) != value for name, value in self.labels.items())

    def judge(self, record: DeviceRecord, now_ms: int) -> tuple[bool, Doubts]:
        """Returns whether a device's record matches, and the uncertain comparisons that may have decided it.

        The selection's name prefix is ignored.

        Raises one of `DAMAGE` if the record is damaged.
        """
        is_heard = self._silent_ms and record.HasField("heard_ms")
        if is_heard and record.created_ms + record.heard_ms > now_ms - self._silent_ms - HEARD_EVERY_MS:
            return False, []
        if self.needs_groups and not record.inheritance.problems:
            return False, []
        if self.labels and not self.labels.items() <= patches.loads(record.labels.json or "{}").items():
            return False, []
        is_match = True
        doubts = []
        for about, judge in self._judges:
            (holds, doubt), value = judge(record)
            if doubt:
                doubts.append((about, doubt, value))
            elif not holds:
                return False, []
            is_match &= holds
        if self._differs and not differences.differs(record):
            return False, []
        return is_match, doubts
