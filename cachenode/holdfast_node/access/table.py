"""The access table: users, roles, tokens and their settings, as rows of bytes with one version.

    enabled          present while access control is on
    user/NAME  role/NAME  token/ID  namespace/NAME      the messages of access.proto
    revoked/KEY      holdfast.v1.Revocation
    revoked/KEY/mirrored   the same, for the namespaces that it names (mirrored.py)
    deleted/NAME     the `home` of a deleted namespace that roles or settings still name, in decimal
    restore          holdfast.v1.Restore: the namespaces that are closed to clients
    restored         the id of the last restore that has ended, and how
    recovered        holdfast_node.v1.RecoveryAttempt: the nodes that recoveries have given up
    gaps             the consumers that have missed changes; see gaps.py

The placement group replicates the table, and every node has a copy. A table is immutable, and a row is
decoded only when it is needed. changes.py decides which changes are allowed.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import chain
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from holdfast._shared.device_names import USER_NAME, device_name_error
from holdfast._shared.network.revoked import Revoked
from holdfast.v1 import access_pb2 as pb
from holdfast.v1 import backup_pb2

ENABLED, RESTORE, RESTORED, RECOVERED = "enabled", "restore", "restored", "recovered"
GAPS: Final = "gaps"
USER, ROLE, TOKEN, NAMESPACE, REVOKED = "user/", "role/", "token/", "namespace/", "revoked/"
DELETED: Final = "deleted/"
READ, WRITE = pb.Right.PERMISSION_READ, pb.Right.PERMISSION_WRITE
ADMIN, MONITOR = pb.Right.PERMISSION_ADMIN, pb.Right.PERMISSION_MONITOR
DEVICE, CONSUME = pb.Right.PERMISSION_DEVICE, pb.Right.PERMISSION_CONSUME
ALL: Final = "*"
CALLER: Final = b"{user}"

BUILT_IN_ROLES: Final = {
    name: pb.Role(name=name, rights=[pb.Right(permission=each, namespace=ALL) for each in permissions])
    for name, permissions in {"admin": [ADMIN], "backup": [READ, MONITOR], "monitor": [MONITOR]}.items()
}
FIRST_PERMISSIONS: Final = {
    ENABLED: b"1",
    USER + "admin": pb.User(name="admin", roles=["admin"]).SerializeToString(),
}
RECENT_MAX: Final = 64
_MESSAGES: Final[dict[str, Any]] = {
    USER: pb.User, ROLE: pb.Role, TOKEN: pb.ApiToken, NAMESPACE: pb.NamespaceAccess,
    REVOKED: pb.Revocation, RESTORE: backup_pb2.Restore,
}  # fmt: skip

Rows = Mapping[str, bytes]
"""Encoded rows by key. In a change, an empty value deletes its row."""


def mirrored_row(key: str) -> str:
    """Returns the name of the row that holds the mirrors' copy of a revocation."""
    return f"{REVOKED}{key}/mirrored"


def awaiting_restore(*, founder_only: bool) -> Rows:
    """Returns the rows that keep a new cluster closed until a backup is restored.

    `founder_only` means that the cluster has `FIRST_PERMISSIONS` until then.
    """
    return {RESTORE: backup_pb2.Restore(whole_cluster=True, founder_only=founder_only).SerializeToString()}


class AccessTable(NamedTuple):
    """One immutable version of the access table.

    Attributes:
        recent: The keys of the latest changes, newest last. They only keep updates small, and are not
            replicated.
    """

    version: int = 1
    rows: Rows = MappingProxyType({})
    recent: tuple[tuple[str, ...], ...] = ()

    def changed(self, rows: Rows) -> AccessTable:
        """Returns the next version of the table, with `rows` applied."""
        after = {**self.rows, **rows}
        for key, value in rows.items():
            if not value:
                del after[key]
        return AccessTable(self.version + 1, after, (*self.recent, tuple(rows))[-RECENT_MAX:])

    def since(self, version: int) -> Rows | None:
        """Returns the rows that changed after `version`, or None if they are not known."""
        count = self.version - version
        if not version or not 0 <= count <= len(self.recent):
            return None
        changes = self.recent[len(self.recent) - count :]
        return {key: self.rows.get(key, b"") for keys in changes for key in keys}

    @property
    def enabled(self) -> bool:
        return ENABLED in self.rows

    def revoked(self) -> Revoked:
        """Returns the revocations that apply to the whole cluster."""
        return Revoked(each for each in self.each(REVOKED) if not each.namespaces)

    def get(self, kind: str, name: str = "") -> Any:
        """Returns the decoded row, or None if there is no such row."""
        if kind == ROLE and name in BUILT_IN_ROLES:
            return BUILT_IN_ROLES[name]
        data = self.rows.get(kind + name)
        return None if data is None else _MESSAGES[kind].FromString(data)

    def each(self, kind: str) -> Iterator[Any]:
        """Yields the decoded rows of one kind, in no particular order."""
        if kind == ROLE:
            yield from BUILT_IN_ROLES.values()
        decode = _MESSAGES[kind].FromString
        yield from (decode(data) for key, data in self.rows.items() if key.startswith(kind))

    def user_of(self, name: str) -> pb.User | None:
        """Returns the user with this name, or else the longest wildcard user that covers it."""
        return self._covering(name) if USER_NAME.fullmatch(name) else None

    def user_of_device(self, device: str, user: str = "") -> pb.User | None:
        """Returns the user that a device's credential names, or else the user that covers `device`."""
        if device_name_error(device, user):
            return None
        return self.user_named(user) if user else self._covering(device)

    def user_named(self, name: str) -> pb.User | None:
        """Looks up a user like `user_of`, but also accepts the name of a wildcard user."""
        user: pb.User | None = self.get(USER, name)
        return self.user_of(name) if user is None else user

    def _covering(self, name: str) -> pb.User | None:
        *_, user_name = self.names_for(name)
        user: pb.User | None = self.get(USER, user_name)
        return user

    def names_for(self, name: str) -> Iterator[str]:
        """Yields the name and the patterns that cover it, by precedence, up to the first that is a user."""
        patterns = (name[:length] + ALL for length in range(min(len(name), 63), -1, -1))
        for each in chain([name], patterns):
            yield each
            if USER + each in self.rows:
                return

    def permissions_of(self, user: pb.User) -> list[pb.Right]:
        """Returns the permissions of all the user's roles."""
        roles = (self.get(ROLE, name) for name in user.roles)
        return [right for role in roles if role is not None for right in role.rights]

    def device_permissions_of(self, user: pb.User) -> list[pb.Right]:
        """Returns the user's device permissions, which are all that a device's credential gets."""
        return [right for right in self.permissions_of(user) if right.permission == DEVICE]
