"""Reads and writes documents as plain keys, for the reports of devices.

The SDK packs concurrent operations on keys into one message, whereas each call of `Devices` is a request of
its own and costs several times as much.

Invariant: it writes only documents that have the seal of their home. All others are left to a node.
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
    """Methods raise HoldfastError."""

    def __init__(self, client: Client, home: int) -> None:
        """home: as `Job.home`."""
        self._client, self._drawn = client, home

    async def read(self, device: str, *, at_ms: int = 0) -> Document:
        """at_ms: the time of its changes, in place of the cluster's present time."""
        found = await self._client.get(key := device.encode(), level=Level.LINEARIZABLE)
        home, now_ms = home_and_time(self._client, self._drawn, key)
        return Document(device, found.value or b"", found.revision, at_ms or now_ms, home)

    async def write(self, document: Document, value: bytes, *, is_optional: bool = False) -> bool:
        """False: another write came first.

        value: from `document.encoded`. is_optional: a mirror or a full cluster may leave it out.
        """
        swap = CompareAndSet(revision=document.key_revision, value=value, ends_with_revision=True)
        try:
            await compare_and_set(self._client, document.device, swap)
        except HoldfastError as problem:
            if problem.reason is Reason.CONDITION_FAILED:
                return False
            if not is_optional or problem.reason not in NO_WRITES:
                raise
        return True


def is_sealed(document: Document) -> bool:
    """Whether it exists, and is no copy."""
    return document.key_revision > 0 and not document.has_leapt


def is_unfetched(document: Document) -> bool:
    return bool(document.record.marks and marks.unfetched(document.record))
