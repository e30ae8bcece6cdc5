"""A caller's permissions, in the form in which they are checked for every operation.

Permissions apply to keys, even in hashed namespaces. A range must lie within one granted prefix.

A job runs with a worker's permissions, so only the administrators of a namespace may write the keys of its
jobs. No role can grant that to anyone else.
"""

from __future__ import annotations

from collections.abc import Iterable
from copy import copy
from typing import NamedTuple

from holdfast._shared.job_keys import JOBS_NAMESPACE, PARTS, WORKERS
from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE, HASH_BYTES
from holdfast.v1 import access_pb2 as pb

from holdfast_node.access.table import (
    ADMIN,
    ALL,
    BUILT_IN_ROLES,
    CALLER,
    CONSUME,
    DEVICE,
    MONITOR,
    READ,
    WRITE,
)
from holdfast_node.cache.op import GET, INCREMENT, PUT, SCAN, Op


class KeyPermissions(NamedTuple):
    """The prefixes that a caller may read and write in one namespace."""

    read: tuple[bytes, ...] = ()
    write: tuple[bytes, ...] = ()

    def permit_all(self, ops: Iterable[object], skip: int) -> bool:
        """Returns whether the caller may perform all the operations.

        An item that is not an `Op` counts as denied, unless the caller may read and write every key. Gets and
        plain puts take a fast path. `skip` is the number of bytes that precede the key in a place.
        """
        read, write = self
        if b"" in read and b"" in write:
            return True
        for op in ops:
            if type(op) is not Op:
                return False
            kind = op.kind
            if kind == GET:
                if not op.key.startswith(read, skip):
                    return False
            elif kind == PUT and not op.return_previous:
                if not op.key.startswith(write, skip):
                    return False
            elif self.missing_permission(op, skip):
                return False
        return True

    def missing_permission(self, op: Op, skip: int) -> str:
        """Returns the permission that is missing for the operation: "read", "write" or "".

        `skip` is the number of bytes that precede the key in a place.
        """
        if op.txn is not None:
            compares, then, otherwise = op.txn
            if not all(compare.key.startswith(self.read, skip) for compare in compares):
                return "read"
            return next(
                filter(None, (self.missing_permission(step, skip) for step in (*then, *otherwise))), ""
            )
        if op.many is not None:
            needed, prefixes = ("write", self.write) if op.is_write else ("read", self.read)
            return "" if all(key.startswith(prefixes, skip) for key in op.many.keys) else needed
        is_search = op.kind == SCAN and op.feature  # it can use the index, which knows every device
        keys = EVERYWHERE if is_search else keys_of(op, skip)
        if op.is_write and not covers(self.write, keys):
            return "write"
        reads = not op.is_write or op.kind == INCREMENT or op.return_previous
        return "read" if reads and not covers(self.read, keys) else ""


def covers(prefixes: tuple[bytes, ...], keys: KeyRange) -> bool:
    """Returns whether one of the prefixes contains the whole range."""
    return any(keys.is_empty() or KeyRange.of_prefix(prefix).covers(keys) for prefix in prefixes)


def keys_of(op: Op, skip: int) -> KeyRange:
    """Returns a range that contains every key the operation can touch.

    The operation must not be a transaction.
    """
    if op.range is None:
        return KeyRange(op.key[skip:], op.key[skip:] + b"\0")
    if not skip or op.range.is_empty():
        return op.range
    start, end = op.range
    if op.among is None and len(end) > HASH_BYTES and start[:HASH_BYTES] == end[:HASH_BYTES]:
        return KeyRange(start[HASH_BYTES:], end[HASH_BYTES:])
    return op.among or EVERYWHERE


class Grants:
    """A caller's permissions, with its name substituted into the prefixes.

    Attributes:
        device: The device whose document the DEVICE permission gives access to.
        barred: The namespaces that the caller may not use, whatever its permissions are.
    """

    __slots__ = ("_by_namespace", "barred", "device", "is_admin", "may_monitor", "permissions")

    def __init__(self, name: str, permissions: Iterable[pb.Right]) -> None:
        self.permissions = [
            (r.permission, r.namespace, r.prefix.replace(CALLER, name.encode())) for r in permissions
        ]
        self.device = name
        self.barred = frozenset[str]()
        self.is_admin = (ADMIN, ALL, b"") in self.permissions
        self.may_monitor = self.is_admin or (MONITOR, ALL, b"") in self.permissions
        self._by_namespace = {
            namespace: KeyPermissions(self._prefixes(READ, namespace), self._prefixes(WRITE, namespace))
            for namespace in {ALL, *(namespace for _, namespace, _ in self.permissions)}
        }
        self._by_namespace[JOBS_NAMESPACE] = self._to_jobs()

    def without(self, namespaces: frozenset[str]) -> Grants:
        """Returns a copy that gives no access to these namespaces."""
        other = copy(self)
        other.barred = namespaces
        other.permissions = [each for each in self.permissions if each[1] not in namespaces]
        other._by_namespace = self._by_namespace | dict.fromkeys(namespaces, KeyPermissions())
        other._by_namespace[JOBS_NAMESPACE] = other._to_jobs()
        return other

    def _to_jobs(self) -> KeyPermissions:
        if self.is_admin:
            return KeyPermissions((b"",), (b"",))
        administered = sorted(
            {where for kind, where, _ in self.permissions if kind == ADMIN} - {JOBS_NAMESPACE}
        )
        own = [f"{part}{where}/" for where in administered for part in PARTS]
        if administered:
            own.append(WORKERS)
        prefixes = tuple(map(str.encode, own))
        return KeyPermissions(self._prefixes(READ, JOBS_NAMESPACE) + prefixes, prefixes)

    def _prefixes(self, wanted: int, namespace: str) -> tuple[bytes, ...]:
        return tuple(
            prefix
            for permission, where, prefix in self.permissions
            if permission in (wanted, ADMIN) and where in (namespace, ALL)
        )

    def to_keys(self, namespace: str) -> KeyPermissions:
        return self._by_namespace.get(namespace) or self._by_namespace[ALL]

    def administers(self, namespace: str) -> bool:
        if namespace in self.barred:
            return False
        return self.is_admin or (namespace != JOBS_NAMESPACE and (ADMIN, namespace, b"") in self.permissions)

    def consumes(self, namespace: str) -> bool:
        return self.administers(namespace) or self._has(CONSUME, namespace)

    @property
    def is_device(self) -> bool:
        """Whether the caller has the device permission in any namespace."""
        return any(permission == DEVICE for permission, _, _ in self.permissions)

    def is_device_in(self, namespace: str) -> bool:
        return self._has(DEVICE, namespace)

    def _has(self, permission: int, namespace: str) -> bool:
        is_granted = (permission, namespace, b"") in self.permissions or (
            permission,
            ALL,
            b"",
        ) in self.permissions
        return is_granted and namespace != JOBS_NAMESPACE and namespace not in self.barred

    def may_count(self, namespace: str) -> bool:
        """Returns whether the caller may see the sizes and rates of the namespace and its queues."""
        return self.may_monitor or b"" in self.to_keys(namespace).read or self.consumes(namespace)

    def sees(self, namespace: str) -> bool:
        """Returns whether the caller may learn that the namespace exists and where its shards are."""
        return (
            self.may_monitor
            or any(self.to_keys(namespace))
            or self.is_device_in(namespace)
            or self.consumes(namespace)
        )


EVERYTHING = Grants("", BUILT_IN_ROLES["admin"].rights)
