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
        stored, notes = record.inheritance, cls()
        if stored.inherited:
            by_group = patches.loads(stored.inherited).items()
            notes.inherited = {_path(text): group for group, texts in by_group for text in texts}
        if stored.unset:
            notes.unset = [*map(_path, patches.loads(stored.unset))]
        if stored.fallbacks:
            notes.fallbacks = _by_path(stored.fallbacks)
        if stored.problems:
            notes.problems = dict(patches.loads(stored.problems))
        if stored.winners:
            notes.winners = _by_path(stored.winners)
        return notes

    def store(self, record: DeviceRecord, digest: int = 0) -> bool:
        """Puts it into a record. Returns whether more than the digest has changed."""
        by_group: dict[str, list[str]] = {}
        for path, group in self.inherited.items():
            by_group.setdefault(group, []).append(_pointer(path))
        texts = {
            "inherited": _text(by_group),
            "unset": _text([*map(_pointer, self.unset[-patches.FIELDS_MAX :])]),
            "fallbacks": _text(_by_pointer(self.fallbacks)),
            "problems": _text(self.problems),
            "winners": _text(_by_pointer(self.winners)),
        }
        has_changed = any(getattr(record.inheritance, name) != text for name, text in texts.items())
        if digest or any(texts.values()):
            record.inheritance.CopyFrom(DeviceRecord.Inheritance(**texts, digest=digest))
        else:
            record.ClearField("inheritance")
        return has_changed


def _text(value: Any) -> str:
    return patches.dumps(value) if value else ""


def _by_path(text: str) -> dict[Path, Any]:
    return {_path(pointer): value for pointer, value in patches.loads(text).items()}


def _by_pointer(values: dict[Path, Any]) -> dict[str, Any]:
    """Beyond the limit, the oldest are left out."""
    return {_pointer(path): value for path, value in [*values.items()][-patches.FIELDS_MAX :]}
