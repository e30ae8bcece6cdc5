"""A device's document as one value of a key (device_record.proto): sections, points and receipts."""

from __future__ import annotations

import base64
import hashlib
import re
import zlib
from typing import Any, Final

from google.protobuf.message import DecodeError

from holdfast._shared.documents import flat, patches
from holdfast._shared.documents.section import TRAIL_MIN, Section
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.device_record_pb2 import DeviceRecord

PLAIN, DEFLATED = b"\xffD\x01", b"\xffD\x02"
DEFLATE_BYTES: Final = range(256, 4097)
"""Records of these sizes are compressed, because `reported` mostly repeats `desired`.

Larger ones are not: a node estimates its work from the stored size.
"""
SECTIONS: Final = ("desired", "reported", "labels")
HEARD_EVERY_MS: Final = 30_000
"""A Sync that changes nothing is written at most once in this time."""
RECEIPTS_MAX, RECEIPT_MS = 64, 60_000
TRANSIT_MS: Final = 1000
"""Added to `waited_ms`, for the time that a retry spends in transit."""
_POINT: Final = re.compile(r"([0-9a-f]{1,16})\.(.+)")


def unpacked(value: bytes) -> bytes:
    data = value[len(PLAIN) :]
    if value.startswith(DEFLATED):
        unpacker = zlib.decompressobj(-12)
        data = unpacker.decompress(data, DEFLATE_BYTES.stop)
        if not unpacker.eof:
            raise DecodeError
    return data


def _revision_at(point: str, tag: str) -> int:
    found = _POINT.fullmatch(point)
    return int(found[1], 16) if found and found[2] == tag else -1


class Document:
    """A document that was read at `now_ms`. To store changes, write the result of `encoded`.

    Attributes:
        key_revision: the revision of its key; 0 if the document does not exist yet. Set it after a write.
    """

    def __init__(
        self, device: str, value: bytes, key_revision: int, now_ms: int, home: int | None = None
    ) -> None:
        """Raises WRONG_TYPE if the key has another kind of value.

        home: that of the namespace from which it was read; None: the one that has written it.
        """
        self.device, self.key_revision, self.now_ms = device, key_revision, now_ms
        try:
            self.record = record = DeviceRecord.FromString(unpacked(value))
        except (DecodeError, zlib.error):
            raise self._foreign() from None
        if not key_revision:
            record.created_ms = now_ms
        elif not value.startswith((PLAIN, DEFLATED)) or not record.created_ms:
            raise self._foreign()
        self._is_copy = home is not None and home != record.home
        if home is not None:
            record.home = home
        self._created_ms = record.created_ms
        self._age_ms = now_ms - self._created_ms
        desired, reported, labels = record.desired, record.reported, record.labels
        self._stored = {"desired": desired, "reported": reported, "labels": labels}
        self._revisions = {
            "desired": self._completed(desired),
            "reported": self._completed(reported),
            "labels": self._completed(labels),
        }
        if (receipts := record.receipts) and not receipts[-1].answer:
            receipts[-1].answer = key_revision + 1

    def _foreign(self) -> HoldfastError:
        message = (
            f"key {self.device!r} holds no device document: give devices their own namespace, or use `del`"
        )
        return error(Reason.WRONG_TYPE, message, field="device")

    def _completed(self, stored: DeviceRecord.Section) -> int:
        """Gives the key's revision to the latest changes, which have none. Returns that of the section."""
        if not (revisions := stored.revisions):
            return 0
        if 0 < (last := revisions[-1]) < self.key_revision and not self._is_copy:
            return last
        if self._is_copy or last or max(stored.trail[:1] or revisions[:]) >= self.key_revision:
            revisions[:] = [self.key_revision] * len(revisions)  # they were counted by another shard
            stored.ClearField("trail")
        else:
            revisions[:] = [revision or self.key_revision for revision in revisions[:]]
        return self.key_revision

    def encoded(self) -> bytes:
        receipts = self.record.receipts
        while receipts and (len(receipts) > RECEIPTS_MAX or receipts[0].time_ms < self._age_ms - RECEIPT_MS):
            del receipts[0]
        data = self.record.SerializeToString()
        if len(data) not in DEFLATE_BYTES:
            return PLAIN + data
        packer = zlib.compressobj(1, wbits=-12, memLevel=4)  # the default tables take longer than the work
        return DEFLATED + packer.compress(data) + packer.flush()

    # ---- sections ----

    def section(self, name: str) -> Section:
        try:
            return Section(name, self._stored[name], self._created_ms)
        except (ValueError, TypeError, LookupError, AttributeError, StopIteration, RecursionError):
            raise self._foreign() from None

    def patch(self, name: str, patch: patches.Json, *, replace: bool) -> bool:
        """Patches a section. Returns whether it changed. Raises INVALID if the result exceeds a limit."""
        has_changed = None if replace else flat.patch(name, self._stored[name], patch, self._age_ms)
        if has_changed is None:
            return self.section(name).patch(patch, self.now_ms, replace=replace)
        return has_changed

    def values(self, name: str) -> patches.Json:
        """The values of a section. This is cheaper than `section`."""
        try:
            return dict(patches.loads(self._stored[name].json or "{}"))
        except (ValueError, TypeError, RecursionError):
            raise self._foreign() from None

    def revision(self, *names: str) -> int:
        """The highest revision of these sections, as they were read."""
        return max(map(self._revisions.__getitem__, names))

    def delta(self) -> patches.Json:
        return patches.delta(self.values("desired"), self.values("reported"))

    def message(self, *, with_fields: bool) -> pb.DeviceDocument:
        found = pb.DeviceDocument(
            device=self.device,
            delta=patches.dumps(self.delta()),
            created_ms=self._created_ms,
            heard_ms=self.heard_ms,
        )
        for name in SECTIONS:
            part = getattr(found, name)
            part.json, part.revision = self._stored[name].json or "{}", self.revision(name)
            part.point = self._point(name, self._tag(name))
            for path, stamp in self.section(name).stamps().items() if with_fields else ():
                part.fields.add(path=patches.pointer(path), revision=stamp.revision, time_ms=stamp.time_ms)
        return found

    # ---- points ----

    def _tag(self, name: str) -> str:
        """Makes the points of other sections, devices and namespaces fail, and those of deleted documents."""
        origin = f"{self.key_revision and self._created_ms} {name} {self.device}"
        if home := self.record.home:
            origin = f"{home}/{origin}"
        return base64.urlsafe_b64encode(hashlib.blake2s(origin.encode()).digest())[:6].decode()

    def _point(self, name: str, tag: str) -> str:
        return f"{self._revisions[name]:x}.{tag}"

    def changes(self, name: str, since: str) -> dict[str, Any]:
        """`patch`, `point` and `full` of a response."""
        point = self._point(name, tag := self._tag(name))
        if since == point:
            return {"point": point}
        revision = _revision_at(since, tag)
        if text := flat.changes_since(self._stored[name], revision):
            return {"point": point, "patch": text}
        patch = self.section(name).changes_since(revision)
        if patch is None:
            return {"point": point, "patch": self._stored[name].json or "{}", "full": True}
        return {"point": point, "patch": patches.dumps(patch)}

    def confirm(self, since: str) -> None:
        """Drops the history before this point, which the device has applied."""
        if len(self._stored["desired"].trail) > TRAIL_MIN:
            self.section("desired").confirm(_revision_at(since, self._tag("desired")))

    # ---- the device's contact ----

    @property
    def heard_ms(self) -> int:
        return self._created_ms + self.record.heard_ms if self.record.HasField("heard_ms") else 0

    def hear(self) -> bool:
        """Records a contact of the device. Returns whether the contact alone requires a write."""
        before_ms, self.record.heard_ms = self.heard_ms, self._age_ms
        return not before_ms or self.now_ms - before_ms >= HEARD_EVERY_MS

    # ---- repeated requests ----

    def receipt(self, request_id: str, content: str) -> DeviceRecord.Receipt:
        digest = hashlib.blake2s(request_id.encode(), digest_size=8).digest()
        return DeviceRecord.Receipt(
            id=int.from_bytes(digest), content=zlib.crc32(content.encode()), time_ms=self._age_ms
        )

    def earlier_answer(self, receipt: DeviceRecord.Receipt, waited_ms: int) -> int | None:
        """The revision that an earlier attempt returned. Raises TOO_LATE if its receipt may be gone."""
        kept = [each for each in self.record.receipts if each.time_ms >= self._age_ms - RECEIPT_MS]
        latest = next((each for each in reversed(kept) if each.id == receipt.id), None)
        if latest is not None and latest.content == receipt.content:
            return latest.answer - 1
        reach_ms = self._age_ms - kept[0].time_ms if len(kept) >= RECEIPTS_MAX else RECEIPT_MS
        if waited_ms and waited_ms + TRANSIT_MS >= reach_ms:
            message = "the document no longer knows whether the first attempt took effect: read it"
            raise error(Reason.TOO_LATE, message, outcome=Outcome.UNKNOWN)
        return None
