"""Reads and writes documents as plain keys, for the reports of devices.

The SDK packs concurrent operations on keys into one message, whereas each call of `Devices` is a request of
its own and costs several times as much.

Invariant: only documents for which `is_sealed` holds are written here. A node writes new and copied ones.
"""

from __future__ import annotations

from typing import Final

from holdfast import Client, Level
from holdfast._admin.clients import compare_and_set, home_and_time
from holdfast._shared.documents import marks
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.store import FULL
from holdfast.errors import HoldfastError, Reason
from holdfast.v1.cache_pb2 import CompareAndSet

NO_WRITES: Final = (*FULL, Reason.READ_ONLY)


class Records:
    """Reads and writes device documents as plain keys. Its methods raise HoldfastError."""

    def __init__(self, client: Client, home: int) -> None:
        """Creates a store for the namespace whose `Job.home` is `home`."""
        self._client, self._home = client, home

    async def read(self, device: str, *, at_ms: int = 0) -> Document:
        """Reads a document linearizably.

        Changes to it are stamped with `at_ms`, or with the cluster's current time if that is 0.
        """
        entry = await self._client.get(key := device.encode(), level=Level.LINEARIZABLE)
        home, now_ms = home_and_time(self._client, self._home, key)
        return Document(device, entry.value or b"", entry.revision, at_ms or now_ms, home)

    async def write(self, document: Document, value: bytes, *, is_optional: bool = False) -> bool:
        """Writes `value`, from `document.encoded`, and returns False if another write came first.

        With `is_optional`, it is not an error if a mirror or a full cluster refuses the write.
        """
        swap = CompareAndSet(revision=document.key_revision, value=value, ends_with_revision=True)
        try:
            await compare_and_set(self._client, document.device, swap)
        except HoldfastError as error:
            if error.reason is Reason.CONDITION_FAILED:
                return False
            if not is_optional or error.reason not in NO_WRITES:
                raise
        return True


def is_sealed(document: Document) -> bool:
    """Returns whether the document exists and was written in place, rather than copied from elsewhere."""
    return document.key_revision > 0 and not document.has_leapt


def is_unfetched(document: Document) -> bool:
    return bool(document.record.marks and marks.unfetched(document.record))
