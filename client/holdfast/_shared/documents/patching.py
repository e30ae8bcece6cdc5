"""What Update and Sync have in common: they patch sections, leave receipts, and count as contact."""

from __future__ import annotations

from abc import abstractmethod

from holdfast._shared.documents import evidence
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.writing import Attempt, Effect, Write
from holdfast.v1.device_record_pb2 import DeviceRecord


class Patching(Write):
    """A request that patches sections of a document, and creates the document if necessary.

    Attributes:
        texts: The patch for each section that the request concerns. A Sync's patch may be empty.
        content: Text that distinguishes the request from another with the same id. It is empty if the request
            needs no receipt.
        since: A point that the device has applied.
        earlier: The receipt of an earlier attempt, if the latest draft has found one.
    """

    texts: dict[str, str]
    content: str
    since = ""
    earlier: DeviceRecord.Receipt | None = None

    @abstractmethod
    def change(self, document: Document, attempt: Attempt) -> bool:
        """Applies the patches, and returns whether anything changed."""

    @abstractmethod
    def hear(self, document: Document, delayed_ms: int) -> bool:
        """Records a contact of the device, if this is one. Returns whether that alone requires a write.

        `delayed_ms` is how long the request has been under way.
        """

    def describe(self, receipt: DeviceRecord.Receipt, document: Document) -> None:
        """Adds to a new receipt what a retry's response needs."""

    def apply(self, document: Document, attempt: Attempt) -> Effect:
        request = self.request
        is_new = not document.key_revision
        receipt = None
        if self.content:
            # After a restart, a device may use an id again.
            receipt = document.receipt(request.request_id, f"{self.content}{request.sequence or ''}")
        self.earlier = earlier_attempt(document, receipt, request.waited_ms, attempt)
        if self.earlier is not None:
            return Effect.NONE
        if is_new:
            document.count_from(self.deleted_version(attempt) + 1)
        is_later = (
            request.sequence and self.texts.get("reported") and document.record_sequence(request.sequence)
        )
        if self.since:  # before the settings change, or their new deletions would be forgotten
            document.confirm(self.since)
        if document.record.marks and self.texts.get("reported"):
            evidence.keep_through_report(document.record)
        has_changed = self.change(document, attempt)
        # A retry must be recorded even if it changes nothing, because the first attempt may still arrive.
        is_recorded = receipt is not None or attempt.in_session
        must_write = has_changed or document.must_be_stored or is_new or (is_recorded and request.waited_ms)
        should_write = attempt.may_write and (
            self.hear(document, request.delayed_ms + request.waited_ms + attempt.elapsed_ms)
            or is_later
            or document.has_leapt
            or (is_recorded and not request.first_attempt)
        )
        if not must_write and not should_write:
            return Effect.NONE
        if receipt is not None:
            receipt.answer = 0
            if not has_changed:
                receipt.answer = document.revision(*self.texts) + 1
            receipt.created = is_new
            self.describe(receipt, document)
            document.record.receipts.append(receipt)
        if must_write:
            return Effect.STORE
        return Effect.OPTIONAL


def earlier_attempt(
    document: Document, receipt: DeviceRecord.Receipt | None, waited_ms: int, attempt: Attempt
) -> DeviceRecord.Receipt | None:
    """Returns what the document or the session knows of an attempt that has taken effect, if there is one.

    Raises TOO_LATE if that cannot be known.
    """
    if attempt.recorded is None:
        return receipt and document.earlier(receipt, waited_ms and waited_ms + attempt.elapsed_ms)
    return (receipt and document.earlier(receipt, 0)) or DeviceRecord.Receipt(answer=attempt.recorded + 1)


def version_after(earlier: DeviceRecord.Receipt, document: Document) -> int:
    """Returns the document's version after an earlier attempt, or 0 if it is not known.

    Without a version in the receipt, the present one is right only if no section has changed since.
    """
    if earlier.version:
        return earlier.version
    revision = earlier.answer - 1
    latest = document.revision(*SECTIONS)
    is_same_document = latest or earlier.id or document.key_revision == revision
    if is_same_document and latest <= revision:
        return document.version
    return 0
