"""What a write of a key has changed in a device's document, for the watch of a fleet.

The values are compared, not the revisions of the fields: in a mirror or a copy, those are all new each time.
"""

from __future__ import annotations

from holdfast._shared.documents import patches
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.selection import DAMAGE
from holdfast.errors import HoldfastError
from holdfast.v1 import devices_pb2 as pb


def _document(device: str, value: bytes | None, revision: int) -> Document | None:
    try:
        return Document(device, value, revision, 0) if value else None
    except HoldfastError:  # another kind of value
        return None


def change_of(key: bytes, before: bytes | None, after: bytes | None, revision: int) -> pb.FleetChange | None:
    """None: the key is no device, or the device was only heard.

    before: None if there was no key, or its value is not known, as in a very large write.
    """
    try:
        device = key.decode()
        old, new = _document(device, before, revision), _document(device, after, revision)
        if new is None:
            is_gone = old is not None or (before is None and after is None)
            return pb.FleetChange(device=device, revision=revision, deleted=True) if is_gone else None
        found: dict[str, str] = {}
        for name in SECTIONS:
            if old is None or getattr(old.record, name).json != getattr(new.record, name).json:
                patch = patches.difference(old.values(name) if old else {}, new.values(name))
                found |= {name: patches.dumps(patch)} if patch else {}
    except (HoldfastError, *DAMAGE):
        return None
    if old is not None and not found:
        return None
    change = pb.FleetChange(device=device, revision=revision, created=old is None)
    for name, text in found.items():
        setattr(change, name, text)
    return change
