"""The editable form of DeviceRecord.Inheritance: which parts of `desired` are not the device's own."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Final

from holdfast._shared.documents import patches
from holdfast._shared.documents.patches import Path
from holdfast.v1.device_record_pb2 import DeviceRecord

FALLBACK: Final = ""
"""The name that stands for a group in the place of a fallback."""

_SHARED_MAX: Final = 256
"""How many lists of inherited paths are cached. Most members of a group have the same."""

# The devices of a fleet share their paths.
_pointer: Final = lru_cache(maxsize=4096)(patches.pointer)
_path: Final = lru_cache(maxsize=4096)(patches.path_of)


@dataclass
class Inheritance:
    """What a document notes beside `desired`.

    Attributes:
        inherited: The group that has given each field that is not the device's own, or FALLBACK.
        unset: The fields that get no default, oldest first.
        fallbacks: What the device had reported before it got a value. None means that it may still report a
            default that it has lost, which must never become a fallback.
        problems: For each group, why the device differs from its rule.
        winners: The group that gave a field in 0.7.0, although an older one has the same priority.
    """

    inherited: dict[Path, str] = field(default_factory=dict)
    unset: list[Path] = field(default_factory=list)
    fallbacks: dict[Path, Any] = field(default_factory=dict)
    problems: dict[str, str] = field(default_factory=dict)
    winners: dict[Path, str] = field(default_factory=dict)

    @classmethod
    def of(cls, record: DeviceRecord) -> Inheritance:
        """Raises one of `selection.DAMAGE` if the record is damaged."""
        stored = record.inheritance
        notes = cls()
        if stored.inherited:
            notes.inherited = _inherited_in(stored.inherited).copy()
        if stored.unset:
            notes.unset = [*map(_path, patches.loads(stored.unset))]
        if stored.fallbacks:
            notes.fallbacks = _by_path(stored.fallbacks)
        if stored.problems:
            notes.problems = dict(patches.loads(stored.problems))
        if stored.winners:
            notes.winners = _by_path(stored.winners)
        return notes

    def is_default(self, path: Path) -> bool:
        """Returns whether a group has given the field."""
        return self.inherited.get(path, FALLBACK) != FALLBACK

    def store(self, record: DeviceRecord, digest: int = 0) -> bool:
        """Puts it into a record. Returns whether more than the digest has changed."""
        stored = record.inheritance
        before = stored.inherited, stored.unset, stored.fallbacks, stored.problems, stored.winners
        after = (
            _inherited_text(tuple(self.inherited.items())),
            _text([*map(_pointer, self.unset[-patches.FIELDS_MAX :])]) if self.unset else "",
            _text(_by_pointer(self.fallbacks)) if self.fallbacks else "",
            _text(self.problems),
            _text(_by_pointer(self.winners)) if self.winners else "",
        )
        if digest or any(after) or stored.former:
            stored.inherited, stored.unset, stored.fallbacks, stored.problems, stored.winners = after
            stored.digest = digest
        else:
            record.ClearField("inheritance")
        return before != after


@lru_cache(maxsize=_SHARED_MAX)
def _inherited_text(inherited: tuple[tuple[Path, str], ...]) -> str:
    by_group: dict[str, list[str]] = {}
    for path, group in inherited:
        by_group.setdefault(group, []).append(_pointer(path))
    return _text(by_group)


@lru_cache(maxsize=_SHARED_MAX)
def _inherited_in(text: str) -> dict[Path, str]:
    return {_path(pointer): group for group, pointers in patches.loads(text).items() for pointer in pointers}


def _text(value: Any) -> str:
    if not value:
        return ""
    return patches.dumps(value)


def _by_path(text: str) -> dict[Path, Any]:
    return {_path(pointer): value for pointer, value in patches.loads(text).items()}


def _by_pointer(values: dict[Path, Any]) -> dict[str, Any]:
    """Beyond the limit, the oldest are left out."""
    return {_pointer(path): value for path, value in [*values.items()][-patches.FIELDS_MAX :]}
