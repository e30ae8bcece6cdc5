"""Computes what a write has changed in a device's document, for watches on a fleet.

It compares values rather than field revisions, because in a mirror or a copy every write renews all the
revisions.
"""

from __future__ import annotations

from holdfast._shared.documents import patches
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.selection import DAMAGE
from holdfast.errors import HoldfastError
from holdfast.v1 import devices_pb2 as pb


def _document(device: str, value: bytes | None, revision: int) -> Document | None:
    try:
        if not value:
            return None
        return Document(device, value, revision, 0)
    except HoldfastError:  # another kind of value
        return None


def change_of(key: bytes, before: bytes | None, after: bytes | None, revision: int) -> pb.FleetChange | None:
    """Returns the change that a write made, or None if the key is not a device or no value changed.

    `before` is None if the key did not exist or its previous value is unknown, as in a very large write.
    """
    try:
        device = key.decode()
        old = _document(device, before, revision)
        new = _document(device, after, revision)
        if new is None:
            is_gone = old is not None or (before is None and after is None)
            if not is_gone:
                return None
            return pb.FleetChange(device=device, revision=revision, deleted=True)
        changed: dict[str, str] = {}
        for name in SECTIONS:
            if old is None or getattr(old.record, name).json != getattr(new.record, name).json:
                old_values = old.values(name) if old else {}
                patch = patches.difference(old_values, new.values(name))
                if patch:
                    changed[name] = patches.dumps(patch)
    except (HoldfastError, *DAMAGE):
        return None
    if old is not None and not changed:
        return None
    change = pb.FleetChange(device=device, revision=revision, created=old is None)
    for name, text in changed.items():
        setattr(change, name, text)
    return change
