"""Computes what `--merge` and `--overwrite` do to the sections of a stored document."""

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
    """Counts the fields that an import deletes, and the text fields whose type it changes.

    Attributes:
        paths: The number of devices that lose each field. Paths beyond the first 10,000 count only in
            `fields`.
        texts: For each field, the number of devices in which text becomes a number or a boolean.
    """

    def __init__(self) -> None:
        self.fields = self.devices = 0
        self.paths: Counter[str] = Counter()
        self.texts: Counter[str] = Counter()

    def add(self, before: Sections, after: Sections) -> None:
        """Counts the deletions and type changes of one device, ignoring sections that `after` lacks."""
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
    """Returns the parsed sections that are present in the document."""
    return {name: patches.loads(text) for name in SECTIONS if (text := getattr(document, name).json)}


def own_sections_of(document: pb.DeviceDocument) -> Sections:
    """Returns an imported document's sections without the settings that are inherited or fallbacks."""
    sections = sections_of(document)
    if pointers := {*(each.path for each in document.defaults), *document.fallbacks}:
        settings, sections["desired"] = patches.fields(sections["desired"]), {}
        for path, value in settings.items():
            if patches.pointer(path) not in pointers:
                patches.put(sections["desired"], path, value)
    return sections


def merged(before: Sections, given: Sections) -> Sections:
    """Returns a device's sections after the imported ones are merged into the stored ones."""
    return {
        name: patches.merged(before.get(name), _without_redundant_nulls(before.get(name), patch))
        for name, patch in given.items()
    }


def changes(before: Sections, after: Sections) -> dict[str, str]:
    """Returns a patch for each section that changes.

    A patch contains only the changed fields, so rollouts keep the fields that they own.
    """
    differences = {name: patches.difference(before.get(name, {}), values) for name, values in after.items()}
    return {name: patches.dumps(patch) for name, patch in differences.items() if patch}


def check(before: Sections, after: Sections, rules: str) -> None:
    """Checks the sections that change against the limits and the schema. Raises HoldfastError."""
    for name in changes(before, after):
        patches.patch_of(patches.dumps(after[name]), name)
        if name == "desired" and rules:
            schema.check(rules, after[name])


def _without_redundant_nulls(before: object, patch: Json) -> Json:
    """Removes nulls for missing fields from a patch, because they would create empty parents."""
    stored, kept = before if type(before) is dict else {}, {}
    for name, value in patch.items():
        if type(value) is dict and value:
            if inner := _without_redundant_nulls(stored.get(name), value):
                kept[name] = inner
        elif value is not None or name in stored:
            kept[name] = value
    return kept
