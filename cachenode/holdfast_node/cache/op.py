"""One decoded client operation. Routing, reads and the state machine all work on it.

Its keys and ranges are places (holdfast/units.py): the keys themselves, or in a hashed namespace the hash of
the unit and then the key.

Invariant: an Op from encoding/operations.py is within all bounds, so no later code validates it. All kinds
share one class, because every operation creates one. It is a msgspec Struct, like the other records of the
request path: that is quicker to create and to read than a named tuple or a dataclass.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from holdfast.keys import KeyRange
from holdfast.v1.devices_pb2 import DevicesUpdateRequest
from msgspec import Struct

from holdfast_node import limits
from holdfast_node.cache.policy import Mirror, Role

# Kinds of operations, in the order of Operation.kind in cache.proto.
GET, PUT, DELETE, COMPARE_AND_SET, INCREMENT, TOUCH, SCAN, TXN, GET_MANY, PUT_MANY = range(1, 11)
TAKE, CONFIRM, MIRROR_STEP, DEVICE_CALL = range(11, 15)
KIND_NAMES = (
    "", "get", "put", "delete", "compare_and_set", "increment", "touch", "scan", "txn", "get", "put",
    "take", "confirm", "mirror", "device",
)  # fmt: skip
READ_KINDS = frozenset((GET, SCAN, GET_MANY, TAKE))
QUEUE_KINDS = frozenset((TAKE, CONFIRM))
# Their range may extend beyond a shard. The shard in which it starts answers with a page.
PAGED_KINDS = frozenset((SCAN, TAKE))

# Op.presence: whether the key must exist.
EITHER, ABSENT, PRESENT = 0, 1, 2
# Op.meaning, for a consumer that stores: the value is from the database; the deletion is also of the row.
CACHED, REMOVAL = 1, 2
# Op.if_revision: no condition.
NO_REVISION = -1

INT64_MIN, INT64_MAX = -(2**63), 2**63 - 1


class Sum(NamedTuple):
    """The operands of an Increment: the summand, the value of an absent key, the bounds of the sum.

    settles: see holdfast.v1.Increment.
    """

    by: int
    initial: int
    minimum: int
    maximum: int
    settles: int = 0


class Compare(NamedTuple):
    """A condition of a Txn: the key's revision (0: absent), or only whether it exists if `revision` < 0."""

    key: bytes
    revision: int
    exists: bool


class Transaction(NamedTuple):
    """The parts of a Txn. Steps are Ops of the kinds GET PUT DELETE INCREMENT TOUCH, without a sequence."""

    compares: tuple[Compare, ...]
    then: tuple[Op, ...]
    otherwise: tuple[Op, ...]


class Take(NamedTuple):
    """As holdfast.v1.Take. is_set_aside: it asks for the changes that were refused."""

    consumer: int
    is_set_aside: bool = False
    copy_number: int = 0
    page_bytes: int = 0
    reader: str = ""
    lease_ms: int = 0
    peeks: bool = False


class Confirm(NamedTuple):
    """As holdfast.v1.Confirm. refusals: places, each with its reason."""

    consumer: int
    revision: int
    is_set_aside: bool = False
    refusals: tuple[tuple[bytes, str], ...] = ()
    discards: bool = False
    reader: str = ""
    lease_ms: int | None = None


class MirroredChange(NamedTuple):
    """A change in a page for a mirror. kind: of its event."""

    kind: int
    key: bytes
    value: bytes
    ttl_ms: int


class MirrorStep(NamedTuple):
    """As holdfast.v1.MirrorStep."""

    action: int
    mirror: Mirror
    changes: tuple[MirroredChange, ...] = ()
    is_copy: bool = False
    revision: int = 0
    complete_ms: int = 0
    asked_ms: int = 0


class DeviceCall(Struct, frozen=True, gc=False):
    """A device operation of a frame: its bytes, and what is needed to answer it.

    Attributes:
        namespace, device, view: of a get that is answered from its key's value.
        update: the request of an update that may travel as a compare-and-set.
        result: the encoded Result, once that has succeeded.
    """

    data: bytes
    namespace: str = ""
    device: str = ""
    view: int = 0
    update: DevicesUpdateRequest | None = None
    result: bytes = b""


class Columns(Struct, frozen=True):
    """Gets, which have only `keys`, or puts without conditions. `ttls` is empty if no key expires."""

    keys: Sequence[bytes]
    sequences: Sequence[int] = ()
    not_afters: Sequence[int] = ()
    checks: Sequence[int] = ()
    values: Sequence[bytes] = ()
    ttls: Sequence[int] = ()


class Op(Struct, frozen=True, gc=False):
    """One decoded operation. Fields that its kind does not use keep their defaults.

    Attributes:
        sequence: >= 1; 0 in a Txn's steps.
        kind: GET .. DEVICE_CALL. No DEVICE_CALL reaches a shard: Devices carries it out in several steps.
        key: b'' for TXN, GET_MANY, PUT_MANY and all kinds with a `range`.
        not_after: writes: the stamp, ms, after which the write must not take effect.
        check: writes: CRC-32 of the operation's bytes. It distinguishes a retry from a reused sequence.
        value, ttl_ms: PUT, COMPARE_AND_SET, INCREMENT, TOUCH; ttl 0: does not expire.
        if_revision: NO_REVISION, or the revision that the key must have (0: absent). Also that of
            CompareAndSet.
        presence: EITHER, ABSENT or PRESENT.
        level, bound_ms, or_linearizable: reads; level is never 0.
        range: SCAN (starting at its `from`), deletes of a range, TAKE, CONFIRM and MIRROR_STEP.
        limit: SCAN and TAKE.
        keys_only: SCAN.
        among: with `range`, in hashed namespaces only: the operation is about those keys in the range that
            are in `among`, by their names without the hash. None: all keys.
        meaning: 0, CACHED or REMOVAL. In a TXN: 0 if no step has one.
        feature: what only the feature that serves it reads. TAKE, CONFIRM and MIRROR_STEP have the tuple of
            their name. A SCAN may have the bytes of a search, by which the shard filters its page.
            A DEVICE_CALL, and the GET of a device, have a `DeviceCall`.
        ends_with_revision: COMPARE_AND_SET, whose value then has at least 4 bytes.
        many: GET_MANY, PUT_MANY.
        leaves_tombstone: DELETE of one key.
    """

    sequence: int
    kind: int
    key: bytes
    not_after: int = 0
    check: int = 0
    value: bytes = b""
    ttl_ms: int = 0
    if_revision: int = NO_REVISION
    presence: int = EITHER
    return_previous: bool = False
    level: int = 0
    bound_ms: int = 0
    or_linearizable: bool = False
    range: KeyRange | None = None
    paged: bool = False
    limit: int = 0
    keys_only: bool = False
    sum: Sum | None = None
    txn: Transaction | None = None
    among: KeyRange | None = None
    meaning: int = 0
    feature: Take | Confirm | MirrorStep | DeviceCall | bytes | None = None
    ends_with_revision: bool = False
    many: Columns | None = None
    leaves_tombstone: bool = False

    @property
    def is_write(self) -> bool:
        """Whether the operation goes through the log."""
        return self.kind not in READ_KINDS

    @property
    def consumer(self) -> int:
        """The id of the consumer of a TAKE or CONFIRM; otherwise 0."""
        return self.feature.consumer if isinstance(self.feature, Take | Confirm) else 0

    def keys(self) -> tuple[bytes, ...]:
        """The keys that it names, in order, each once; empty for ranges."""
        if self.txn is not None:
            compares, then, otherwise = self.txn
            named = [compare.key for compare in compares]
            named += [step.key for step in then]
            named += [step.key for step in otherwise]
            return tuple(sorted(dict.fromkeys(named)))
        if self.many is not None:
            return tuple(sorted(dict.fromkeys(self.many.keys)))
        return (self.key,) if self.range is None else ()

    def span(self) -> KeyRange:
        """The range that contains everything it touches. It must lie in one shard."""
        if self.range is not None:
            return self.range
        keys = self.keys()
        if not keys:  # a Txn that names no key
            return KeyRange(b"", b"\0")
        return KeyRange(keys[0], keys[-1] + b"\0")

    def weight(self) -> int:
        """The most keys that applying it may touch. This counts against ENTRY_KEYS_MAX."""
        if self.kind == TXN:
            return max(1, len(self.keys()))
        if self.many is not None:
            return len(self.many.keys)
        step = self.feature
        if isinstance(step, MirrorStep) and not step.is_copy and step.mirror.role != Role.PROMOTING:
            return max(1, len(step.changes))
        return 1 if self.range is None else limits.DELETE_KEYS_MAX


def row_count(ops: Sequence[Op]) -> int:
    """How many operations these are to their callers: each row of columns is one."""
    count = len(ops)
    for op in ops:
        if (many := op.many) is not None:
            count += len(many.keys) - 1
    return count
