"""The revocations and audit settings that a mirror has copied from its source.

Invariant: a copy can only restrict, and only the use of its own namespace. So the administrator of that
namespace may make it, and a mirror's worker needs no permission on the rest of the cluster.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from holdfast._shared.network.revoked import Revoked
from holdfast.errors import Reason, error
from holdfast.v1 import access_pb2 as pb

from holdfast_node.access.table import NAMESPACE, REVOKED, AccessTable, mirrored_row

NAME: Final = "copied by a mirror"
"""The label of a copy. The source's label may name another tenant's device."""
_HASH: Final = re.compile("[0-9a-f]{64}")
_HASH_CHARS_MAX: Final = 64


class MirroredRevocations:
    """An index of the copied revocations, by the namespace to which they apply."""

    def __init__(self, table: AccessTable) -> None:
        listed: defaultdict[str, list[pb.Revocation]] = defaultdict(list)
        for each in table.each(REVOKED):
            for namespace in each.namespaces:
                listed[namespace].append(each)
        self._by_namespace = {namespace: Revoked(revocations) for namespace, revocations in listed.items()}

    def __bool__(self) -> bool:
        return bool(self._by_namespace)

    def keys_in(self, namespace: str) -> set[str]:
        revoked = self._by_namespace.get(namespace)
        return set() if revoked is None else revoked.keys

    def barring(self, certificate_keys: Sequence[str], other_keys: Collection[str]) -> frozenset[str]:
        """Returns the namespaces in which a certificate, or one of the other keys, is revoked."""
        return frozenset(
            namespace
            for namespace, revoked in self._by_namespace.items()
            if revoked.find(certificate_keys) or not revoked.keys.isdisjoint(other_keys)
        )


def revocations_for(table: AccessTable, namespace: str) -> list[pb.Revocation]:
    """Returns the revocations that a mirror of the namespace needs, in the order of their keys.

    Those of deleted users and removed hosts are left out, because each cluster has its own users and hosts.
    """
    applying = (each for each in table.each(REVOKED) if namespace in (each.namespaces or [namespace]))
    by_key = {each.key: _bare(each) for each in applying if not (each.user or each.host)}
    return [by_key[key] for key in sorted(by_key)]


def revocation_rows(table: AccessTable, namespace: str, copied: Iterable[pb.Revocation]) -> dict[str, bytes]:
    """Returns the change that makes `copied` the namespace's copied revocations, or raises INVALID.

    The mirrors of one source share a row, so the table does not grow with their number.
    """
    wanted = {each.key: _checked(each) for each in copied}
    present = {each.key: each for each in table.each(REVOKED) if each.namespaces}
    rows: dict[str, bytes] = {}
    for key in sorted(wanted.keys() | present.keys()):
        row = present[key] if key in present else wanted[key]
        names = set(row.namespaces) - {namespace}
        if key in wanted:
            names.add(namespace)
            row.name, row.revoked_ms = NAME, min(row.revoked_ms, wanted[key].revoked_ms)
        row.namespaces[:] = sorted(names)
        data = row.SerializeToString() if names else b""
        if data != table.rows.get(mirrored_row(key)):
            rows[mirrored_row(key)] = data
    return rows


def stricter_settings(table: AccessTable, namespace: str, source: pb.NamespaceAccess) -> pb.NamespaceAccess:
    """Returns those of the source's settings that are stricter than the namespace's own."""
    own = table.get(NAMESPACE, namespace) or pb.NamespaceAccess()
    stricter = pb.NamespaceAccess()
    if source.audit_writes and not own.audit_writes:
        stricter.audit_writes = True
    if source.keep_authors and not own.keep_authors:
        stricter.keep_authors = True
    if source.refuse_after_ms and not 0 < own.refuse_after_ms <= source.refuse_after_ms:
        stricter.refuse_after_ms = source.refuse_after_ms
    return stricter


def _bare(revocation: pb.Revocation) -> pb.Revocation:
    earlier_than = revocation.earlier_than if revocation.HasField("earlier_than") else None
    return pb.Revocation(key=revocation.key, revoked_ms=revocation.revoked_ms, earlier_than=earlier_than)


def _checked(revocation: pb.Revocation) -> pb.Revocation:
    issued = revocation.earlier_than
    if not _HASH.fullmatch(revocation.key) or max(len(issued.key), len(issued.names)) > _HASH_CHARS_MAX:
        message = f"revocations: {revocation.key[:80]!r} is not a revocation as ReadAccess returns it"
        raise error(Reason.INVALID, message, field="revocations")
    return _bare(revocation)
