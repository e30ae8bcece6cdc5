"""Reads a stored document (device_record.proto) without preparing it for changes. Most gets need no more."""

from __future__ import annotations

import zlib
from binascii import b2a_base64
from hashlib import blake2s
from typing import Final

from google.protobuf.message import DecodeError

from holdfast._shared.device_values import PREFIXES, parsed, unpacked
from holdfast._shared.documents import patches, preface
from holdfast._shared.documents.home import Home
from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.device_record_pb2 import DeviceRecord

_URL_SAFE: Final = bytes.maketrans(b"+/", b"-_")


class StoredDocument:
    """A read-only device document, decoded from the value of its key.

    Attributes:
        key_revision: The revision of its key, or 0 if the document does not exist.
        version: The document's version, which is 0 if a release without seals has stored it.
        is_sealed: Whether it was written at this key. If not, only `Document` knows its version and
            revisions.
    """

    def __init__(self, device: str, value: bytes, key_revision: int, home: Home | None) -> None:
        """Decodes a key's value. Raises WRONG_TYPE if the value is not a document.

        `home` is where the value was read. If it is None, the document is assumed not to be a copy, and its
        points are meaningless.
        """
        self.device = device
        self.key_revision = key_revision
        self._home = home
        try:
            self._data = unpacked(value)
            self.record = record = parsed(self._data)
        except DecodeError, zlib.error:
            raise self.foreign() from None
        self.version = record.version
        self._created_ms = record.created_ms
        self._unsealed_until = record.unsealed_until
        self._is_withheld = False
        if key_revision and not (self._created_ms and value.startswith(PREFIXES)):
            raise self.foreign()
        self.is_sealed = home is None or value.endswith(home.seal(device, key_revision))

    def foreign(self) -> HoldfastError:
        message = (
            f"key {self.device!r} holds no device document: give devices their own namespace, or use `del`"
        )
        return error(Reason.WRONG_TYPE, message, field="device")

    @property
    def heard_ms(self) -> int:
        if not self.record.HasField("heard_ms"):
            return 0
        return self._created_ms + self.record.heard_ms

    def settings_point(self) -> str | None:
        """Returns the point of a device that has all of `desired`, or None if that is unknown.

        The document must be sealed.
        """
        stored = self.record.desired
        revision = self.revision_of("desired", stored)
        tag = preface.tag_in(self._data)
        if tag:
            return (b"%x.%b" % (revision, tag)).decode()
        if not stored.json:
            return None
        return self._point_at("desired", revision)

    def copy_desired(self, to: pb.DeviceDocument) -> str:
        """Copies the fields of VIEW_DESIRED into `to`, and returns the stored JSON of `desired`."""
        record = self.record
        to.device = self.device
        to.version = self.version
        to.created_ms = self._created_ms
        if record.HasField("row_version"):
            to.row_version = record.row_version
        to.desired.partial = record.is_partial or not record.desired.json
        return self._copy_section("desired", record.desired, to.desired)

    def copy_values(self, to: pb.DeviceDocument) -> None:
        """Copies the fields of VIEW_VALUES into `to`, ignoring any rollout marks."""
        record = self.record
        desired = self.copy_desired(to)
        reported = self._copy_section("reported", record.reported, to.reported)
        self._copy_section("labels", record.labels, to.labels)
        to.heard_ms = self.heard_ms
        to.hidden_versions = record.hidden_versions
        if record.HasField("row_deleted"):
            to.row_deleted = record.row_deleted
        try:
            to.delta = patches.delta_text(desired, reported)
        except ValueError, TypeError, AttributeError, RecursionError:
            raise self.foreign() from None

    def _copy_section(self, name: str, stored: DeviceRecord.Section, to: pb.DeviceSection) -> str:
        revision = 0
        text = stored.json
        if text:
            to.revision = revision = self.revision_of(name, stored)
        to.json = text or "{}"
        to.point = self._point_at(name, revision)
        return text

    def revision_of(self, _name: str, stored: DeviceRecord.Section, /) -> int:
        revisions = stored.revisions
        if not revisions:
            return 0
        last = revisions[-1]
        if 0 < last < self.key_revision:
            return last
        return self.key_revision

    def _point_at(self, name: str, revision: int) -> str:
        """Returns the resume point for a revision of the named section.

        Its tag matches no other section, device or home, and no deleted document.
        """
        until = self._unsealed_until
        is_at_home = bool(self.version and self.key_revision) and (not until or revision > until)
        if self._is_withheld and name == "desired":  # such settings can change without a revision
            revision = zlib.crc32(self.record.desired.json.encode())
        return (b"%x.%b" % (revision, self._tag_of(name, is_at_home=is_at_home))).decode()

    def _tag_of(self, name: str, *, is_at_home: bool) -> bytes:
        if is_at_home and self._home:
            origin = f"{self._home.number}/{self._created_ms} {name} {self.device}"
        else:
            origin = f"{self.key_revision and self._created_ms} {name} {self.device}"
        if self._is_withheld and name == "desired":
            origin += " withheld"
        return b2a_base64(blake2s(origin.encode()).digest())[:6].translate(_URL_SAFE)
