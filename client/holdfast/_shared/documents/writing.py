"""The one function that writes documents: `decide` turns a stored document and a request into a draft.

It runs at the leader of the device's shard, and in the fake. Each kind of request is a subclass of `Write`.

Invariants, which the caller of `decide` must keep:
- A draft is stored by one write, on condition that its key has not changed. Otherwise it is computed again.
- A draft without a write, and an error, count only if a linearizable read has confirmed what was found.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from enum import Enum, auto
from functools import partial
from typing import Any, Final, NamedTuple

from msgspec import Struct
from msgspec.structs import asdict

from holdfast._shared.documents import gate
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.home import Home
from holdfast._shared.documents.inputs import Inputs
from holdfast._shared.documents.settings import Conditions
from holdfast._shared.documents.store import FULL, Found
from holdfast._shared.revised import ending_with
from holdfast.errors import HoldfastError, Reason
from holdfast.v1 import cache_pb2 as cache

_NO_WRITES: Final = (*FULL, Reason.READ_ONLY)


class Effect(Enum):
    """What a request does to its document.

    A full cluster or a mirror may skip an OPTIONAL write. RECORD leaves a missing document as it is, but by a
    write, so that the session remembers the request.
    """

    NONE = auto()
    OPTIONAL = auto()
    STORE = auto()
    REMOVE = auto()
    RECORD = auto()


class Attempt(NamedTuple):
    """The circumstances in which a request is computed.

    Attributes:
        may_write: False if an optional write has been refused, or would be.
        elapsed_ms: The time since the request has arrived.
        in_session: Whether a session records its write.
        recorded: The revision of an earlier attempt's write, if the session has recorded one.
        answer: What `Write.answer` gave for that attempt, or None if the session does not have it.
        kept_version: The last version of the device's deleted document, or else the highest one that its
            shard has forgotten, or 0.
        may_leave_contact: Whether the caller of `decide` keeps `Document.contact_ms`.
    """

    inputs: Inputs
    now_ms: int
    may_write: bool = True
    elapsed_ms: int = 0
    in_session: bool = False
    recorded: int | None = None
    answer: Any = None
    kept_version: int = 0
    may_leave_contact: bool = False

    @property
    def conditions(self) -> Conditions:
        return Conditions(self.inputs.rules, self.inputs.schema, has_room=self.may_write)


class Swap(Struct, gc=False):
    """The CompareAndSet that stores a document, with `ends_with_revision`. A message would cost far more."""

    revision: int
    value: bytes


class Draft(Struct):
    """A document to which a request has been applied in memory.

    Attributes:
        change: The conditional write of its key, or None if nothing is to be written.
        has_optional_part: Whether the request can also be carried out with a smaller write, or with none.
    """

    found: Found
    document: Document
    effect: Effect
    change: Swap | cache.Delete | None
    has_optional_part: bool = False

    def operation(self) -> cache.Operation:
        """Returns the change as an operation. There must be one."""
        key = self.document.device.encode()
        if isinstance(self.change, Swap):
            swap = cache.CompareAndSet(**asdict(self.change), ends_with_revision=True)
            return cache.Operation(key=key, compare_and_set=swap)
        return cache.Operation(key=key, delete=self.change)

    def can_do_without(self, refusal: HoldfastError) -> bool:
        """Returns whether the request should be computed again without `may_write`, after this refusal."""
        return self.has_optional_part and refusal.reason in _NO_WRITES

    def stored(self) -> bytes:
        """Returns the key's value after the request. After a write, set `document.key_revision` first."""
        swap = self.change
        if not isinstance(swap, Swap):
            if swap is not None:
                return b""
            return self.found.value
        return ending_with(swap.value, self.document.key_revision)

    def written(self, home: Home) -> Document:
        """Returns the document after the request, in which the write's changes have their revision."""
        if self.change is None:
            return self.document
        old = self.document
        document = Document(old.device, self.stored(), old.key_revision, old.now_ms, home)
        document.groups = old.groups
        return document


class Write(ABC):
    """A request that may change a device's document. The constructor raises INVALID if it is malformed.

    Attributes:
        counts_once: Whether a retry must be recognised, because it could change the document again.
        needs_primary: Whether a mirror must refuse it even if it changes nothing there.
        sets_values: Whether it may change the labels or the own values, and so needs groups. See gate.py.
        is_step: Whether it is the step of a rollout.
        takes_back: Whether its latest draft takes a rollout's change back. See growth.py.
    """

    counts_once = False
    needs_primary = True
    sets_values = is_step = False
    takes_back = False

    def __init__(self, request: Any) -> None:
        self.request = request

    def prepare(self, found: Found, attempt: Attempt) -> None:  # noqa: B027 - most requests need nothing
        """Raises Lacking for an input that `apply` is sure to need, before the document is decoded."""

    @abstractmethod
    def apply(self, document: Document, attempt: Attempt) -> Effect:
        """Changes the document. Raises HoldfastError or Lacking. It may run again, with another document."""

    @abstractmethod
    def response(self, draft: Draft) -> Any:
        """Returns the response for the latest draft. After a write, set `document.key_revision` first."""

    def answer(self, draft: Draft) -> Any:
        """Returns the response that a session keeps for a retry. It is needed before the write."""
        return self.response(draft)

    def deleted_version(self, attempt: Attempt) -> int:
        """Returns the last version of the device's deleted document, or 0 if none is known."""
        return attempt.inputs.deleted_version(self, self.request.device, attempt.kept_version)


def decide(write: Write, found: Found, attempt: Attempt) -> Draft:
    """Applies a request to what the shard has. Raises HoldfastError or Lacking."""
    write.prepare(found, attempt)
    document = found.document(write.request.device, attempt.inputs.store, attempt.now_ms)
    document.groups = attempt.inputs.groups
    document.may_leave_contact = attempt.may_leave_contact
    if document.groups.is_adopted or not write.sets_values:
        effect = write.apply(document, attempt)
    else:
        apply = partial(write.apply, document, attempt)
        effect = gate.guarded(document, attempt.inputs, apply, is_step=write.is_step)
    if effect is Effect.NONE:
        return Draft(found, document, effect, None)
    if effect is Effect.RECORD:
        return Draft(found, document, effect, cache.Delete(if_revision=0))
    if effect is not Effect.REMOVE:
        is_optional = attempt.may_write and (effect is Effect.OPTIONAL or document.has_recomposed)
        return Draft(found, document, effect, Swap(found.revision, document.encoded()), is_optional)
    removal = cache.Delete(if_revision=found.revision, removes=True, leaves_tombstone=True)
    if found.revision:
        removal.kept_version = document.version
    return Draft(found, document, effect, removal)
