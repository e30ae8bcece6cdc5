"""What `--merge` and `--overwrite` do to the sections of a stored document."""

from __future__ import annotations

from collections import Counter
from typing import Final

from holdfast._shared.documents import patches, schema
from holdfast._shared.documents.document import SECTIONS
from holdfast._shared.documents.patches import Json
from holdfast.v1 import devices_pb2 as pb

Sections = dict[str, Json]
_PATHS_MAX: Final = 10_000


class Deletions:
    """The fields that an import deletes, and the texts that it replaces by something else.

    Attributes:
        paths: the devices that lose each field. Paths beyond the first 10,000 count only in `fields`.
        texts: the same for those whose text becomes a number or a truth value.
    """

    def __init__(self) -> None:
        self.fields = self.devices = 0
        self.paths: Counter[str] = Counter()
        self.texts: Counter[str] = Counter()

    def add(self, before: Sections, after: Sections) -> None:
        """Counts one device. A section that `after` lacks stays as it is."""
        gone = []
        for name, values in after.items():
            for path, old in patches.fields(before.get(name, {})).items():
                if (new := patches.at(values, path)) is None:
                    gone.append(patches.where((name, *path)))
                elif type(old) is str and type(new) in (int, float, bool) and len(self.texts) < _PATHS_MAX:
                    self.texts[patches.where((name, *path))] += 1
        self.fields += len(gone)
        self.devices += bool(gone)
        self.paths.update(path for path in gone if path in self.paths or len(self.paths) < _PATHS_MAX)


def sections_of(document: pb.DeviceDocument) -> Sections:
    """Those that it has."""
    return {name: patches.loads(text) for name in SECTIONS if (text := getattr(document, name).json)}


def merged(before: Sections, given: Sections) -> Sections:
    """The given sections after a merge."""
    return {
        name: patches.merged(before.get(name), _without_idle_nulls(before.get(name), patch))
        for name, patch in given.items()
    }


def changes(before: Sections, after: Sections) -> dict[str, str]:
    """The patch of each section that changes. It has no other field, so rollouts keep theirs."""
    found = {name: patches.difference(before.get(name, {}), values) for name, values in after.items()}
    return {name: patches.dumps(patch) for name, patch in found.items() if patch}


def check(before: Sections, after: Sections, rules: str) -> None:
    """Checks the sections that change against the limits and the schema. Raises HoldfastError."""
    for name in changes(before, after):
        patches.patch_of(patches.dumps(after[name]), name)
        if name == "desired" and rules:
            schema.check(rules, after[name])


def _without_idle_nulls(before: object, patch: Json) -> Json:
    """A null for a field that is missing would put empty objects above it."""
    stored, kept = before if type(before) is dict else {}, {}
    for name, value in patch.items():
        if type(value) is dict and value:
            if inner := _without_idle_nulls(stored.get(name), value):
                kept[name] = inner
        elif value is not None or name in stored:
            kept[name] = value
    return kept
