"""Defines `Document`, the editable form of a device's stored record (device_record.proto)."""

from __future__ import annotations

import copy
import hashlib
import math
import operator
import re
import zlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from holdfast._shared.device_prefixes import DEFLATED, PLAIN
from holdfast._shared.device_values import DEFLATE_BYTES
from holdfast._shared.documents import (
    copied_reports,
    differences,
    evidence,
    intents,
    leftovers,
    marks,
    patches,
    sources,
)
from holdfast._shared.documents.groups import NO_GROUPS
from holdfast._shared.documents.home import Home, sealing_home
from holdfast._shared.documents.preface import preface_of
from holdfast._shared.documents.section import TRAIL_MIN, Removal, Section
from holdfast._shared.documents.stored import StoredDocument
from holdfast.errors import Reason, error
from holdfast.types import Outcome
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.device_record_pb2 import DeviceRecord

SECTIONS: Final = ("desired", "reported", "labels")
HEARD_EVERY_MS: Final = 30_000
"""How much later than the stored one a contact must be, if it is to be stored for its own sake."""
RECEIPTS_MAX = 64
RECEIPT_MS = 60_000
DEFLATE_RECEIPTS_MAX: Final = 8
"""The most receipts that a compressed document may have.

A document with more is written often, and its receipts are mostly random bytes.
"""
SEQUENCE_MS: Final = 600_000
"""How long lower sequence numbers are refused.

The limit keeps a device whose clock was set back from being locked out.
"""
TRANSIT_MS: Final = 1000
"""An allowance for the time that a retry spends in transit, which is added to `waited_ms`."""
LEAP: Final = 1_000_000
"""How far the version of a copied document jumps if it is already ahead of the document's age."""
_ID: Final = operator.attrgetter("id")
_POINT: Final = re.compile(r"([0-9a-f]{1,16})\.(.+)")
_ISSUED_POINT: Final = re.compile(r"[0-9a-f]{1,16}\.[\w-]{6}~?")
MIXED: Final = "~"
"""The suffix of a point whose device also has settings from another document."""
UNSENT_MAX: Final = 16
FORMER_HOMES_MAX: Final = 4
VERSION_MAX: Final = 2**32 - 1
"""The highest version.

A document that reaches it refuses changes, because a device would ignore a lower or repeated version.
"""


def _version_at(age_ms: int, first: int) -> int:
    """Derives from a document's age a version that is higher than any it has used or derived before.

    It rises by hundreds each second in the first hour, and still by one after 8 years, and fits 31 bits for
    139 years. No constant rate does both. The first version counts as the age at which it is reached.
    """
    return math.isqrt(first**2 + (max(0, age_ms) << 20))


def receipt_id(request_id: str) -> int:
    return int.from_bytes(hashlib.blake2s(request_id.encode(), digest_size=8).digest())


class Document(StoredDocument):
    """An editable device document, read at `now_ms`. To store changes, write the result of `encoded`.

    Attributes:
        key_revision: The revision of its key, or 0 if the document does not exist yet. Set it after a write.
        version: The version, including changes made to this object.
        must_be_stored: Whether it has changed in a way that raises neither a revision nor the version.
        has_leapt: Whether its version was derived from its age. If so, each read gives a higher version until
            the document is written.
        groups: The groups of its namespace. Whoever composes its settings or shows their sources sets them.
        age_ms: `now_ms`, counted from its creation.
        has_recomposed: Whether it has gained or lost a default, which a full namespace can do without.
        may_leave_contact: Whether its shard can keep a contact beside it, which spares a write.
        contact_ms: The time of a contact for the shard to keep unless the document is written, or 0.
    """

    groups = NO_GROUPS
    must_be_stored = has_recomposed = has_leapt = _is_copy = _has_changed = _is_hidden = False
    may_leave_contact = False
    contact_ms = 0
    _earlier_leftovers: DeviceRecord | None = None

    def __init__(
        self, device: str, value: bytes, key_revision: int, now_ms: int, home: Home | None = None
    ) -> None:
        super().__init__(device, value, key_revision, home)
        self.now_ms = now_ms
        record = self.record
        if not key_revision:
            self._created_ms = record.created_ms = now_ms
        if home is not None and not self.is_sealed:
            self._adopt(home)
            if self._is_copy and record.is_partial:
                self._adopt_partial(home, sealing_home(device, value))
            self._unsealed_until = record.unsealed_until
        self.age_ms = now_ms - self._created_ms
        desired = record.desired
        reported = record.reported
        labels = record.labels
        self._stored = {"desired": desired, "reported": reported, "labels": labels}
        if record.HasField("row_revision"):
            self._complete_row_revision()
        if record.HasField("intents"):
            intents.complete(record.intents, key_revision, is_copy=self._is_copy)
        self._revisions = {
            "desired": self._completed(desired),
            "reported": self._completed(reported),
            "labels": self._completed(labels),
        }
        receipts = record.receipts
        if receipts and not receipts[-1].answer:
            receipts[-1].answer = key_revision + 1

    def _adopt(self, home: Home) -> None:
        """Sets up the version and flags of a document whose seal does not show it was written at this key.

        Such a document is new, is a copy, or was stored by a release without seals.
        """
        record = self.record
        if not self.key_revision:
            self._count_change()
            if home.is_stored:
                record.intents.is_complete = True
            record.stays_plain = home.is_plain
            return
        self._is_copy = bool(record.version) or not home.is_old
        for name in SECTIONS:
            stored = getattr(record, name)
            self._is_copy |= max((0, *stored.revisions, *stored.trail[:1])) >= self.key_revision
        record.unsealed_until = 0 if self._is_copy else self.key_revision
        self.version = max(1, record.version)
        if not home.is_mirror:
            # The device may have seen any version of another copy, so only the time can be trusted. That
            # also holds for bytes without a seal, which may have been put back.
            unused = _version_at(self.now_ms - record.created_ms, record.first_version)
            if unused > self.version:
                self.version = min(unused, VERSION_MAX)
            else:
                self.version = min(self.version + LEAP, VERSION_MAX)
            self.has_leapt = True
        if self._is_copy and not home.is_mirror:
            try:
                evidence.keep_through_copy(record)
                copied_reports.record_copy(record, self.now_ms - record.created_ms)
            except ValueError, TypeError, RecursionError:
                raise self.foreign() from None

    def _adopt_partial(self, home: Home, former: int | None) -> None:
        """Keeps what a partial document knew of its device, although its revisions and its home are new."""
        record = self.record
        if record.unsent_revisions:
            self._decoded("desired", record.desired).forget_unsent(record.unsent_revisions)
            record.ClearField("unsent_revisions")
        if former is not None and former != home.number and former not in record.former_homes:
            record.former_homes.append(former)
            del record.former_homes[:-FORMER_HOMES_MAX]

    def count_from(self, version: int) -> None:
        """Advances the version to `version`, for a device that previously had another document."""
        if self.version < version <= VERSION_MAX:
            self.version = self.record.first_version = version
            self.record.hidden_versions = 0
            self._is_hidden = False

    def _count_change(self, *, is_hidden: bool = False) -> None:
        """Increments the version, at most once per write.

        `is_hidden` marks a change that the device cannot see.
        """
        if not self._has_changed and (self.version or self._home is not None):
            if self.version == VERSION_MAX:
                message = (
                    f"device {self.device!r} has reached the highest version, {VERSION_MAX}: delete its"
                    " document and create it again, and reset the version that the device remembers"
                )
                raise error(Reason.INVALID, message, field="device")
            self.version += 1
            if is_hidden:
                self.record.hidden_versions = self.record.hidden_versions + 1
                self._is_hidden = True
        elif self._is_hidden and not is_hidden:
            self.record.hidden_versions = self.record.hidden_versions - 1
            self._is_hidden = False
        self._has_changed = True

    def _completed(self, stored: DeviceRecord.Section) -> int:
        """Assigns the key's revision to changes that have none yet, and returns the section's revision."""
        revisions = stored.revisions
        if not revisions:
            return 0
        last = revisions[-1]
        if 0 < last < self.key_revision and not self._is_copy:
            return last
        known = revisions[:]
        key_revision = self.key_revision
        if self._is_copy or last or max(stored.trail[:1] or known) >= key_revision:
            revisions[:] = [key_revision] * len(known)  # they were counted by another shard
            stored.ClearField("trail")
        elif known.count(0) == 1:
            revisions[-1] = key_revision
        else:
            revisions[:] = [revision or key_revision for revision in known]
        return self.key_revision

    def _complete_row_revision(self) -> None:
        """Assigns the key's revision to `row_revision` if it has none yet, or if the document is a copy.

        All fields of a copy get the same revision, so either all of them count as coming from the row or none
        does.
        """
        record = self.record
        if not record.row_revision:
            record.row_revision = self.key_revision
        elif self._is_copy:
            if all(0 < revision <= record.row_revision for revision in record.desired.revisions):
                record.row_revision = self.key_revision
            else:
                record.ClearField("row_revision")

    def encoded(self) -> bytes:
        """Serializes the document. If it has a home, write the result with `ends_with_revision`."""
        record = self.record
        record.version = self.version
        record.seal = 0
        receipts = record.receipts
        while receipts and (len(receipts) > RECEIPTS_MAX or receipts[0].time_ms < self.age_ms - RECEIPT_MS):
            del receipts[0]
        data = record.SerializeToString()
        seal = self._home.seal(self.device, 0) if self._home else b""
        if record.stays_plain and seal and not record.unsealed_until:
            revisions = record.desired.revisions
            if revisions:
                tag = self._tag_of("desired", is_at_home=True)
                data = preface_of(record, tag, revisions[-1]) + data
        if record.stays_plain or len(data) not in DEFLATE_BYTES or len(receipts) > DEFLATE_RECEIPTS_MAX:
            return PLAIN + data + seal
        packer = zlib.compressobj(1, wbits=-12, memLevel=4)  # the default tables take longer than the work
        return DEFLATED + packer.compress(data) + packer.flush() + seal

    # ---- sections ----

    def section(self, name: str) -> Section:
        return self._decoded(name, self._stored[name])

    def _decoded(self, name: str, stored: DeviceRecord.Section) -> Section:
        try:
            return Section(name, stored, self._created_ms)
        except ValueError, TypeError, LookupError, AttributeError, StopIteration, RecursionError:
            raise self.foreign() from None

    def patch(
        self,
        name: str,
        patch: patches.Json,
        *,
        replace: bool,
        again: Collection[patches.Path] = (),
        times_ms: Mapping[patches.Path, int] | None = None,
        section: Section | None = None,
        of_device: Collection[patches.Path] = (),
    ) -> bool:
        """Patches a section like `Section.patch`, and increments the version if anything changed.

        A caller that has just decoded the section can pass it as `section`. `of_device` names the desired
        fields whose values the device may keep if they are deleted.
        """
        section = section or self.section(name)
        before = section.values
        if not section.patch(patch, self.now_ms, replace=replace, again=again, times_ms=times_ms):
            return False
        self._count_change(is_hidden=name == "labels")
        if name == "desired" and section.removals:
            self._record_removals(section.removals, of_device)
        elif name == "reported" and self.record.HasField("leftovers"):
            leftovers.record_report(self.record, before, section.values)
        return True

    def _record_removals(self, removals: Sequence[Removal], of_device: Collection[patches.Path]) -> None:
        record = self.record
        earlier = record.leftovers if record.HasField("leftovers") else None
        self._earlier_leftovers = DeviceRecord(leftovers=earlier)
        try:
            leftovers.record_removals(record, removals, of_device)
        except ValueError, TypeError, LookupError, AttributeError, StopIteration, RecursionError:
            raise self.foreign() from None

    def values(self, name: str) -> patches.Json:
        """Returns the values of a section. This is cheaper than `section`."""
        try:
            return dict(patches.loads(self._stored[name].json or "{}"))
        except ValueError, TypeError, RecursionError:
            raise self.foreign() from None

    def revision(self, *names: str) -> int:
        """Returns the highest revision of these sections at the time they were read."""
        if len(names) == 1:
            return self._revisions[names[0]]
        return max(map(self._revisions.__getitem__, names))

    @property
    def is_in_mirror(self) -> bool:
        return self._home is not None and self._home.is_mirror

    def show_instead(self, desired: patches.Json) -> None:
        """Gives it settings that are not stored, so that they can be sent to the device.

        The document must not be written afterwards. Its points match no other state, so the device later gets
        a full sync.
        """
        self.section("desired").patch(desired, self.now_ms, replace=True)
        self._completed(self._stored["desired"])
        self._is_withheld = True

    def delta(self) -> patches.Json:
        try:
            return marks.delta(self.record)
        except ValueError, TypeError, LookupError, AttributeError, RecursionError:
            raise self.foreign() from None

    def holders(self) -> dict[patches.Path, marks.Mark]:
        try:
            return marks.holders(self.record)
        except ValueError, TypeError, RecursionError:
            raise self.foreign() from None

    def _copy_sources(self, to: pb.DeviceDocument) -> None:
        try:
            sources.copy_sources(self, to)
        except ValueError, TypeError, LookupError, AttributeError, RecursionError:
            raise self.foreign() from None

    def is_unfetched(self) -> bool:
        """Returns whether a rollout is waiting for the device to fetch its settings."""
        try:
            return bool(self.record.marks and marks.unfetched(self.record))
        except ValueError, TypeError, LookupError, AttributeError, RecursionError:
            raise self.foreign() from None

    def unverified(self) -> list[patches.Path]:
        try:
            return copied_reports.unverified(self.record)
        except ValueError, TypeError, LookupError, AttributeError, RecursionError:
            raise self.foreign() from None

    def _describe_differences(self, to: pb.DeviceDocument) -> None:
        try:
            differences.describe(self.record, to)
        except ValueError, TypeError, LookupError, AttributeError, StopIteration, RecursionError:
            raise self.foreign() from None

    def is_unknown(self, name: str) -> bool:
        """Returns whether the section's content is unknown, which is not the same as empty."""
        return not self._stored["desired"].json and (name == "desired" or not self.key_revision)

    def make_known(self) -> None:
        """Marks `desired` as the device's complete settings, even if it is empty."""
        if not self._stored["desired"].json:
            self._stored["desired"].json = "{}"
            self.must_be_stored = True
        if self.record.is_partial:
            self.record.is_partial = False
            self.record.ClearField("unsent_revisions")
            self.record.ClearField("former_homes")
            self.must_be_stored = True

    def record_unsent(self) -> None:
        """Records that this write changes `desired` only to take back values that the device never got."""
        if self._earlier_leftovers is not None:
            self.record.ClearField("leftovers")
            self.record.MergeFrom(self._earlier_leftovers)
        if self.record.is_partial:
            self.record.unsent_revisions.append(self._revisions["desired"])
            del self.record.unsent_revisions[:-UNSENT_MAX]

    @property
    def records_intents(self) -> bool:
        return self._home is not None and self._home.is_stored and not self._home.is_mirror

    def record_written(self, paths: list[str]) -> None:
        """Has write-behind store these paths again, even if their values are unchanged."""
        if paths:
            self.must_be_stored |= intents.record(self.record.intents, paths, has_changed=True)

    def record_intents(self, erased: Iterable[str], *, is_initial: bool = False) -> None:
        """Records for write-behind which paths this write erases. Call it after applying the patches.

        Set `is_initial` if the write requires that there are no settings yet.
        """
        if not self.records_intents:
            self.record.ClearField("intents")  # they would have gaps
        elif is_initial:
            self.record.intents.initial_revision = 0
        elif intents.record(self.record.intents, list(erased), has_changed=self._has_changed):
            self.must_be_stored = True

    def set_row_version(self, version: int, *, is_in_table: bool, has_labels: bool = False) -> None:
        """Records the version of the device's database row.

        With `is_in_table`, write-behind takes the present settings to be that row's, and with `has_labels`
        the labels too.
        """
        record = self.record
        if self._has_changed or version != record.row_version or not record.HasField("row_version"):
            record.row_version = version
            self.must_be_stored = True
            if is_in_table:
                record.row_revision = 0
                record.row_has_labels = has_labels

    def end_refusal(self, version: int, *, is_latest: bool = False) -> None:
        """Records that a row of this version can be stored, unless a newer one has been refused.

        `is_latest` says that its sender has read it last, whatever its version is.
        """
        if self.record.HasField("refused_row") and (is_latest or version >= self.record.refused_row.version):
            self.record.ClearField("refused_row")
            self.must_be_stored = True

    def set_row_deleted(self, is_deleted: bool | None) -> None:
        """Records what a row without settings stands for. None is for a row that has some."""
        record = self.record
        was_deleted = record.row_deleted if record.HasField("row_deleted") else None
        if is_deleted != was_deleted:
            self.must_be_stored = True
        if is_deleted is None:
            record.ClearField("row_deleted")
        else:
            record.row_deleted = is_deleted

    # ---- messages ----

    def message(self, *, with_fields: bool) -> pb.DeviceDocument:
        document = pb.DeviceDocument()
        self.copy_all(document, with_fields=with_fields)
        return document

    def revision_of(self, name: str, _stored: DeviceRecord.Section, /) -> int:
        return self._revisions[name]

    def copy_all(self, to: pb.DeviceDocument, *, with_fields: bool) -> None:
        """Copies the document into the response message `to`, except for the device's connection state."""
        record = self.record
        self.copy_values(to)
        if with_fields:
            for name in SECTIONS:
                getattr(to, name).MergeFromString(self.section(name).encoded_fields())
        if not differences.is_plain(record):
            to.unfetched = self.is_unfetched()
            self._describe_differences(to)
        if with_fields and (record.marks or self.groups.live or record.HasField("inheritance")):
            self._copy_sources(to)

    # ---- points ----

    def point(self, name: str) -> str:
        return self._point_at(name, self._revisions[name])

    def _revision_at(self, name: str, since: str, point: str) -> int:
        """Returns the revision in the resume point `since`, or -1 if that is not a point of this section.

        `point` is the section's current point.
        """
        if self._is_withheld:
            return -1
        match = _POINT.fullmatch(since)
        if not match:
            return -1
        revision = int(match[1], 16)
        expected = self._point_at(name, revision) if self._unsealed_until else point
        if match[2] == expected.partition(".")[2]:
            return revision
        return -1

    def changes(self, name: str, since: str) -> dict[str, Any]:
        """Returns the changes since a resume point, as a response's patch, point, full and version."""
        point = self.point(name)
        if since == point:
            return {"point": point}
        fields: dict[str, Any] = {"point": point, "version": self.key_revision and self.version}
        revision = self._revision_at(name, since, point)
        if revision < 0 and name == "desired" and self.record.is_partial and self._is_mixed(since):
            return self._overlay(since.removesuffix(MIXED), point)
        patch = self.section(name).changes_since(revision)
        if patch is not None:
            fields["patch"] = patches.encoded(patch)
        else:
            fields["patch"] = self._stored[name].json or "{}"
            fields["full"] = True
        return fields

    def _is_mixed(self, since: str) -> bool:
        """Returns whether a device's resume point shows that it has settings from another document."""
        if not _ISSUED_POINT.fullmatch(since):
            return False
        twin = copy.copy(self)
        tag = since.partition(".")[2]
        for home in (self._home, *map(Home, self.record.former_homes)):
            for is_withheld in (False, True):
                twin._home = home
                twin._is_withheld = is_withheld
                if twin.point("desired").partition(".")[2] == tag:
                    return False
        return True

    def _overlay(self, since: str, point: str) -> dict[str, Any]:
        """Returns the changes to `desired` since a resume point as a patch, never as a full replacement.

        The returned point triggers a full sync once the whole of `desired` has been given.
        """
        if since == point:
            return {"point": point + MIXED}
        if self._is_withheld:  # the withheld fields look deleted
            patch = self.values("desired")
        else:
            revision = self._revision_at("desired", since, point)
            patch = self.section("desired").overlay_since(revision, self.record.unsent_revisions)
        return {"point": point + MIXED, "version": self.version, "patch": patches.encoded(patch)}

    def confirm(self, since: str) -> None:
        """Drops the history of `desired` before the resume point `since`, which the device has applied."""
        if len(self._stored["desired"].trail) > TRAIL_MIN:
            since = since.removesuffix(MIXED)
            self.section("desired").confirm(self._revision_at("desired", since, self.point("desired")))

    # ---- the device's contact ----

    def go_back_to(self, time_ms: int) -> None:
        """Gives further changes this time, unless it lies in the future."""
        self.now_ms = min(self.now_ms, time_ms)
        self.age_ms = self.now_ms - self._created_ms

    def record_contact(self, delayed_ms: int = 0) -> bool:
        """Records that the device was heard from this long ago. Returns whether that requires a write."""
        record = self.record
        sent_ms = max(self.age_ms - delayed_ms, min(record.heard_ms, self.age_ms))
        is_first = not record.HasField("heard_ms")
        is_due = sent_ms - record.heard_ms >= HEARD_EVERY_MS
        record.heard_ms = sent_ms
        if is_due and self.may_leave_contact and not is_first:
            self.contact_ms = self._created_ms + sent_ms
            return False
        return is_due or is_first

    # ---- retried and late requests ----

    def record_sequence(self, sequence: int) -> bool:
        """Records a report's sequence number, and returns whether it is new.

        Raises CONDITION_FAILED if the report is late.
        """
        record = self.record
        latest = 0
        if abs(self.age_ms - record.sequence_ms) < SEQUENCE_MS:
            latest = record.sequence
        if sequence < latest:
            message = (
                f"the report is late: it has sequence {sequence}, and {latest} is stored. If the device's"
                " counter or clock has gone back, continue above that number, or wait"
                f" {SEQUENCE_MS // 60000} minutes"
            )
            raise error(Reason.CONDITION_FAILED, message, field="sequence", revision=latest)
        record.sequence = sequence
        record.sequence_ms = self.age_ms
        return sequence > latest

    def receipt(self, request_id: str, content: str) -> DeviceRecord.Receipt:
        return DeviceRecord.Receipt(
            id=receipt_id(request_id), content=zlib.crc32(content.encode()), time_ms=self.age_ms
        )

    def has_receipt(self, request_id: str) -> bool:
        return receipt_id(request_id) in map(_ID, self.record.receipts[:])

    def earlier(self, receipt: DeviceRecord.Receipt, waited_ms: int) -> DeviceRecord.Receipt | None:
        """Returns the receipt that an earlier attempt of this request left in the document, if any.

        Raises TOO_LATE if that receipt may have been dropped.
        """
        if not waited_ms and receipt.id.to_bytes(8, "little") not in self._data:
            return None
        receipts = self.record.receipts[:]
        kept = [each for each in receipts if each.time_ms >= self.age_ms - RECEIPT_MS]
        latest = next((each for each in reversed(kept) if each.id == receipt.id), None)
        if latest is not None and latest.content == receipt.content:
            return latest
        reach_ms = RECEIPT_MS
        if len(kept) >= RECEIPTS_MAX:
            reach_ms = self.age_ms - kept[0].time_ms
        if waited_ms and waited_ms + TRANSIT_MS >= reach_ms:
            message = "the document no longer knows whether the first attempt took effect: read it"
            raise error(Reason.TOO_LATE, message, outcome=Outcome.UNKNOWN)
        return None
