"""Fits a backup's users and roles to the cluster that restores them.

The placement leader applies these rules. The command line asks them first, to report and to refuse early.

Invariant: a restored permission applies only to the namespace that it was granted on, which its `home`
identifies, and never to another one of that name.
"""

from __future__ import annotations

from collections.abc import Mapping
from operator import attrgetter
from typing import NamedTuple

from holdfast.errors import Reason, error
from holdfast.v1 import access_pb2
from holdfast.v1.backup_pb2 import Catalog
from holdfast.v1.placement_pb2 import Namespace

from holdfast_node.access import table as t
from holdfast_node.access.changes import right_text
from holdfast_node.access.table import AccessTable, Rows


class Fitted(NamedTuple):
    """The rows that take the place of a backup's own or join them, and notes for the operator."""

    rows: dict[str, bytes]
    notes: list[str]


def record_absent(catalog: Catalog, namespace: Namespace) -> None:
    """Records whose the permissions on a name are, in a backup that leaves this namespace out."""
    catalog.access[t.DELETED + namespace.name] = b"%d" % namespace.home


def fit_permissions(saved: Catalog, present: Rows, homes: Mapping[str, int]) -> Fitted:
    """Drops the permissions on names that other namespaces have taken, and records whose the rest are.

    `present` is the cluster's access table, and `homes` has its namespaces as they are after the restore.
    """
    then = _owners(saved.access, {each.name: each.home for each in saved.namespaces})
    now = _owners(present, homes)
    table, fitted = AccessTable(1, saved.access), Fitted({}, [])
    taken = {name for name, home in now.items() if then.get(name) != home}
    named = {settings.name for settings in table.each(t.NAMESPACE)}
    for role in sorted(table.each(t.ROLE), key=attrgetter("name")):
        named.update(right.namespace for right in role.rights)
        # A backup of 0.7.0 does not identify the namespaces that it lacks. There, a role gains nothing.
        own = AccessTable(1, present).get(t.ROLE, role.name) or access_pb2.Role()
        held = [right for right in own.rights if right.namespace not in then]
        if dropped := [right for right in role.rights if right.namespace in taken and right not in held]:
            kept = [right for right in role.rights if right not in dropped]
            fitted.rows[t.ROLE + role.name] = access_pb2.Role(name=role.name, rights=kept).SerializeToString()
            listed = ", ".join(f"{right_text(right)} in {right.namespace}" for right in dropped)
            fitted.notes.append(
                f"role {role.name} is restored without {listed}, because another namespace has taken that"
                " name since the backup. `holdfast role grant` gives permissions again"
            )
    for name in (named & then.keys()) - now.keys():
        fitted.rows[t.DELETED + name] = then[name]
    return fitted


def _owners(rows: Rows, homes: Mapping[str, int]) -> dict[str, bytes]:
    """Returns, by name, the `home` of the namespace that has it, or had it until its deletion."""
    deleted = {key.removeprefix(t.DELETED): row for key, row in rows.items() if key.startswith(t.DELETED)}
    return deleted | {name: b"%d" % home for name, home in homes.items()}


def check_deleted_users(saved: Catalog, present: Rows, now_ms: int) -> list[str]:
    """Returns a note on each user that comes back while its later deletion still revokes its certificates.

    Raises HoldfastError if no administrator could then connect.
    """
    deletions = AccessTable(1, present).revoked().users
    barred = {
        name: f"`holdfast certs unrevoke {deletion.key}`"
        for name, deletion in sorted(deletions.items())
        if t.USER + name in saved.access and t.REVOKED + deletion.key not in saved.access
    }
    if barred and saved.access_enabled:  # otherwise the cluster keeps its own administrators
        table = AccessTable(1, saved.access)
        admin = t.BUILT_IN_ROLES["admin"].rights[0]
        admins = {user.name for user in table.each(t.USER) if admin in table.permissions_of(user)}
        # A user that was created again has newer certificates.
        locked_out = {name for name in barred if t.USER + name not in present} - _with_tokens(table, now_ms)
        if admins and admins <= locked_out:
            name = min(admins)
            raise error(
                Reason.CONDITION_FAILED,
                "no administrator of the backup could connect, because each was deleted since and its"
                f" certificates are revoked. To accept those of {name} again, first run {barred[name]}."
                " To keep the cluster's users, restore with --no-users",
            )
    return [
        f"user {name} was deleted after the backup, so its earlier certificates stay revoked. To accept them"
        f" again, run {command}"
        for name, command in barred.items()
    ]


def _with_tokens(table: AccessTable, now_ms: int) -> set[str]:
    """Returns the users that have a valid token of their own."""
    valid = (token for token in table.each(t.TOKEN) if not 0 < token.expires_ms <= now_ms)
    users = (table.user_of(token.user) for token in valid if not (token.device or token.signs))
    return {user.name for user in users if user is not None}
