"""Validates changes to the access table before the placement leader proposes them.

The entry contains only the resulting rows and the version that they are based on. So these rules can change
without a feature level.

Invariant: while access control is on, no change leaves the cluster without an administrator.
"""

from __future__ import annotations

import hashlib
import re
import secrets
from collections.abc import Collection
from operator import attrgetter
from typing import Any, Final

from holdfast._redaction import redact
from holdfast._shared.device_names import USER_NAME, device_name_error, id_of, revocation_key
from holdfast._shared.network.x509 import fields_of
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KEY_BYTES_MAX
from holdfast.v1 import access_pb2 as pb

from holdfast_node.access import table as t
from holdfast_node.access.table import NAMESPACE, REVOKED, ROLE, TOKEN, USER, AccessTable
from holdfast_node.feature_levels import LEVEL_MAX, SAFE_DEFAULTS_LEVEL

ROWS_MAX: Final = 20_000
"""The maximum number of rows of all kinds together.

A fleet needs no row per device, because one user and one signing key cover all its devices.
"""
TABLE_BYTES_MAX: Final = 3 << 20
PERMISSIONS_MAX: Final = 100
ROLES_MAX: Final = 32
DESCRIPTION_BYTES_MAX: Final = 128
CERTIFICATE_BYTES_MAX: Final = 16 << 10
PUBLIC_KEY_BYTES: Final = 32
REFUSE_AFTER_MS_MIN: Final = 2000
YEAR_MS: Final = 365 * 86_400_000
TTL_MS_MAX: Final = 100 * YEAR_MS
_CHARACTER_BYTES_MAX: Final = 4
# Without a separator, the prefix of device-1 would contain the keys of device-10.
_OPEN_NAME: Final = re.compile(rb"\{user\}(?:[A-Za-z0-9._@{-]|\Z)")
_OTHER_PLACEHOLDER: Final = re.compile(rb"\{(?!user\})(?i:user|username|name|caller|device|id)\}")


class Change:
    """Builds one change to the access table.

    Each request method validates its request, adds to `rows` and returns the fields of the response. It
    raises HoldfastError if the change is not allowed.
    """

    def __init__(
        self, table: AccessTable, namespaces: Collection[str], now_ms: int, level: int = LEVEL_MAX
    ) -> None:
        self.rows: dict[str, bytes] = {}
        self._table = table
        self._namespaces = namespaces
        self._now_ms = now_ms
        self._level = level

    def _put(self, kind: str, name: str, message: Any) -> None:
        data = message.SerializeToString()
        if data != self._table.rows.get(kind + name):
            self.rows[kind + name] = data

    def finish(self, *, by_token: bool) -> None:
        """Checks that an administrator remains and that the resulting table fits its limits.

        Args:
            by_token: Whether an administrator's token may be the caller's only way in, so that one must
                remain.
        """
        after = self._table.changed(self.rows)
        self._check_administrator(after, by_token=by_token)
        self._make_room(after)

    def _make_room(self, after: AccessTable) -> None:
        """Removes expired tokens until the table fits its limits.

        It removes no more than necessary, because this node's clock may be ahead. Signing keys go last,
        because a key can be revoked only while it is listed.
        """
        excess_rows = len(after.rows) - ROWS_MAX
        excess_bytes = sum(map(len, after.rows.values())) - TABLE_BYTES_MAX
        if excess_rows <= 0 and excess_bytes <= 0:
            return
        expired = (token for token in after.each(TOKEN) if 0 < token.expires_ms <= self._now_ms)
        for token in sorted(expired, key=attrgetter("signs", "expires_ms")):
            self.rows[TOKEN + token.id] = b""
            excess_rows -= 1
            excess_bytes -= token.ByteSize()
            if excess_rows <= 0 and excess_bytes <= 0:
                break
        else:
            raise _refused(
                f"users, roles, tokens and revoked keys are limited to {ROWS_MAX} entries and"
                f" {TABLE_BYTES_MAX} bytes in total: delete some, cover many certificates with one wildcard"
                " user (*), or sign device tokens with `holdfast token create --devices` or `--key`."
                " Revoking a signing key frees the entries of its revoked tokens"
            )

    def _check_administrator(self, after: AccessTable, *, by_token: bool) -> None:
        if not after.enabled or (self.rows.keys().isdisjoint(self._table.rows) and not self._adds_user()):
            return
        roles = {role.name for role in after.each(ROLE) if t.BUILT_IN_ROLES["admin"].rights[0] in role.rights}

        def is_admin(user: pb.User | None) -> bool:
            return user is not None and not roles.isdisjoint(user.roles)

        if not any(map(is_admin, after.each(USER))):
            raise _refused("this would remove the last administrator: give another user the role admin first")
        valid = (token for token in after.each(TOKEN) if not 0 < token.expires_ms <= self._now_ms)
        of_users = (token for token in valid if not (token.device or token.signs))
        if by_token and not any(is_admin(after.user_of(token.user)) for token in of_users):
            raise _refused("this would remove the last token of an administrator: create another one first")

    def _adds_user(self) -> bool:
        """Returns whether the change writes a user.

        Even a new user can take permissions away, by shadowing a wildcard user.
        """
        return any(key.startswith(USER) for key in self.rows)

    # ---- settings ----

    def enable(self, _: Any) -> dict[str, Any]:
        if self._table.enabled:
            raise _refused(
                "access control is already enabled; `holdfast token create admin` creates another token"
            )
        self.rows[t.ENABLED] = b"1"
        is_new = self._table.get(USER, "admin") is None
        self.set_user(pb.SetUserRequest(name="admin", create=is_new, grant=["admin"]))
        request = pb.CreateTokenRequest(ttl_ms=YEAR_MS, description="auth enable")
        return self._with_secret(self._new_token("admin", request))

    def disable(self, _: Any) -> dict[str, Any]:
        if self._table.enabled:
            self.rows[t.ENABLED] = b""
        return {}

    def set_namespace(self, request: pb.SetNamespaceAccessRequest) -> dict[str, Any]:
        wanted = request.namespace
        self._check_namespace(wanted.name)
        if 0 < wanted.refuse_after_ms < REFUSE_AFTER_MS_MIN:
            raise _invalid(
                "refuse_after_ms", f"must be at least {REFUSE_AFTER_MS_MIN}, or elections cause errors"
            )
        settings = self._table.get(NAMESPACE, wanted.name) or pb.NamespaceAccess()
        settings.MergeFrom(wanted)
        self._put(NAMESPACE, wanted.name, settings)
        return {"namespace": settings}

    def forget_namespace(self, name: str) -> list[str]:
        """Removes the permissions and settings that name a namespace, and returns a description of each."""
        removed = []
        for role in sorted(self._table.each(ROLE), key=attrgetter("name")):
            if rights := [right for right in role.rights if right.namespace == name]:
                kept = [right for right in role.rights if right.namespace != name]
                self._put(ROLE, role.name, pb.Role(name=role.name, rights=kept))
                removed.append(f"role {role.name} ({', '.join(map(right_text, rights))})")
        if NAMESPACE + name in self._table.rows:
            self.rows[NAMESPACE + name] = b""
            removed.append(f"the settings of `holdfast auth namespace {name}`")
        return removed

    def _check_namespace(self, name: str) -> None:
        if name not in self._namespaces:
            message = (
                f"there is no namespace {name[:80]!r}: create it first, with `holdfast namespace create`"
            )
            raise error(Reason.UNKNOWN_NAMESPACE, message, field="namespace")

    # ---- users and roles ----

    def _edited(self, kind: str, request: Any, new: Any) -> Any:
        """Returns the user or role that a request creates or changes."""
        name = request.name
        if not USER_NAME.fullmatch(re.sub(r"\*\Z", "x", name) if kind == USER else name):
            raise _invalid("name", f"{name[:80]!r} is not 1 to 64 of A-Z a-z 0-9 . _ @ -")
        if not request.create:
            return existing(self._table, kind, name)
        if self._table.get(kind, name) is not None:
            raise _refused(f"{kind[:-1]} {name} exists; `holdfast {kind[:-1]} grant` changes it")
        return new

    def set_user(self, request: pb.SetUserRequest) -> dict[str, Any]:
        user = self._edited(USER, request, pb.User(name=request.name))
        for role in request.grant:
            existing(self._table, ROLE, role)
        for role in set(request.revoke).difference(user.roles):
            raise _refused(f"user {user.name} does not have the role {role[:80]!r}, only {list(user.roles)}")
        user.roles[:] = sorted({*user.roles, *request.grant} - set(request.revoke))
        if len(user.roles) > ROLES_MAX:
            raise _invalid("grant", f"a user has at most {ROLES_MAX} roles")
        self._put(USER, user.name, user)
        if request.create:
            self._inherit_deletion(user.name)
        return {"user": user}

    def _inherit_deletion(self, name: str) -> None:
        """Keeps the certificates of a deleted wildcard user from a new user that takes precedence over it."""
        deleted = self._table.revoked().users
        deletions = filter(None, map(deleted.get, self._table.names_for(name)))
        latest = max(deletions, key=attrgetter("issued_before_ms"), default=None)
        if latest is not None and latest.user != name:
            self.revoke_issued(latest.issued_before_ms, user=name)

    def delete_user(self, request: pb.DeleteUserRequest) -> dict[str, Any]:
        user = existing(self._table, USER, request.name)
        self.rows[USER + user.name] = b""
        for token in self._table.each(TOKEN):
            if token.user.startswith(user.name.rstrip(t.ALL)) and self._table.user_named(token.user) == user:
                self._end_token(token)
        self.revoke_issued(self._now_ms + 1, user=user.name)
        other = self._table.changed(self.rows).user_of(user.name)
        return {"user": user, "falls_back_to": other.name if other is not None else ""}

    def set_role(self, request: pb.SetRoleRequest) -> dict[str, Any]:
        _check_own_role(request.name)
        permissions = list(self._edited(ROLE, request, pb.Role()).rights)
        for right in request.revoke:
            if right not in permissions:
                raise _refused(
                    "the role has no such permission: write it exactly as `holdfast role show"
                    f" {request.name}` prints it"
                )
            permissions.remove(right)
        for right in request.grant:
            self._check_right(right)
            permissions += [right] if right not in permissions else []
            if len(permissions) > PERMISSIONS_MAX:
                raise _invalid("grant", f"a role has at most {PERMISSIONS_MAX} permissions")
        role = pb.Role(name=request.name, rights=permissions)
        self._put(ROLE, role.name, role)
        return {"role": role}

    def _check_right(self, right: pb.Right) -> None:
        if right.permission not in (t.READ, t.WRITE, t.CONSUME, t.ADMIN, t.MONITOR, t.DEVICE):
            raise _invalid("permission", "is required: read, write, consume, admin, monitor or device")
        if right.namespace != t.ALL:
            if right.permission == t.MONITOR:
                raise _invalid("namespace", "must be * for monitor, which is about the whole cluster")
            self._check_namespace(right.namespace)
        if right.prefix and right.permission not in (t.READ, t.WRITE):
            raise _invalid("prefix", "is only for read and write")
        if len(right.prefix) > KEY_BYTES_MAX:
            raise _invalid("prefix", f"may have {KEY_BYTES_MAX} bytes, has {len(right.prefix)}")
        if _OPEN_NAME.search(right.prefix):
            raise _invalid(
                "prefix",
                "needs a separator after {user}, such as /, or user a could access the keys of user ab",
            )
        if _OTHER_PLACEHOLDER.search(right.prefix):
            raise _invalid("prefix", "write the name of the caller as {user}")

    def delete_role(self, request: pb.DeleteRoleRequest) -> dict[str, Any]:
        _check_own_role(request.name)
        role = existing(self._table, ROLE, request.name)
        for user in self._table.each(USER):
            if role.name in user.roles:
                raise _refused(
                    f"the role is in use: run `holdfast user revoke {user.name} {role.name}` first"
                )
        self.rows[ROLE + role.name] = b""
        return {"role": role}

    # ---- tokens ----

    def create_token(self, request: pb.CreateTokenRequest) -> dict[str, Any]:
        name = request.user
        if self._table.user_of(name) is not None:
            return self._with_secret(self._new_token(name, request))
        if USER_NAME.fullmatch(name) or USER + name in self._table.rows:
            raise _invalid("user", f"{name[:80]!r} is not a user: create it, and give a name without *")
        if name_error := device_name_error(name):
            raise _invalid("user", name_error)
        user = self._table.user_of_device(name)
        if user is None or not self._table.device_permissions_of(user):
            raise _invalid(
                "user",
                f"{name[:80]!r} is not a user, and cannot be one. If it is a device, give a user with the"
                " device permission: `holdfast token create USER --device NAME`",
            )
        return self._with_secret(self._new_token(user.name, request, device=name))

    def create_device_token(self, request: pb.CreateDeviceTokenRequest) -> dict[str, Any]:
        user = self._table.user_named(request.user)
        if user is None:
            raise _invalid("user", f"{request.user[:80]!r} is not a user; `holdfast user list` shows all")
        if not self._table.device_permissions_of(user):
            raise _invalid(
                "user",
                f"{request.user} lacks the device permission: grant it to one of its roles, with `holdfast"
                " role grant ROLE device -n NAMESPACE`",
            )
        if request.HasField("public_key"):
            return self._for_key(self._new_token(request.user, request), request.public_key)
        if name_error := device_name_error(request.device, request.user):
            raise _invalid("device", name_error)
        return self._with_secret(self._new_token(request.user, request, device=request.device))

    def _new_token(self, user: str, request: Any, device: str = "") -> pb.ApiToken:
        """Validates the request and returns a token that has no id or hash yet."""
        if device and REVOKED + revocation_key(device) in self._table.rows:
            raise _refused(f"device {device[:80]!r} is revoked: see `holdfast certs unrevoke --device`")
        if request.ttl_ms and request.never_expires:
            raise _invalid("ttl_ms", "cannot be combined with never_expires: give only one of them")
        if not (request.ttl_ms or request.never_expires) and self._level >= SAFE_DEFAULTS_LEVEL:
            raise _invalid(
                "ttl_ms", "is required: give the token's lifetime, or set never_expires (`--ttl never`)"
            )
        if request.ttl_ms > TTL_MS_MAX:
            raise _invalid("ttl_ms", f"may be {TTL_MS_MAX}, is {request.ttl_ms}")
        if len(request.description.encode()) > DESCRIPTION_BYTES_MAX or not request.description.isprintable():
            raise _invalid("description", f"may have {DESCRIPTION_BYTES_MAX} bytes of printable text")
        return pb.ApiToken(
            user=user,
            device=device,
            description=redact(request.description, guess=False),
            created_ms=self._now_ms,
            expires_ms=request.ttl_ms and self._now_ms + request.ttl_ms,
        )

    def _with_secret(self, token: pb.ApiToken) -> dict[str, Any]:
        token.id = secrets.token_hex(8)
        secret = f"holdfast_{token.id}_{secrets.token_hex(24)}"
        token.sha256 = hashlib.sha256(secret.encode()).digest()  # random, so a slow hash would add nothing
        self._put(TOKEN, token.id, token)
        return {"token": without_hash(token), "secret": secret}

    def _for_key(self, token: pb.ApiToken, public_key: bytes) -> dict[str, Any]:
        if len(public_key) != PUBLIC_KEY_BYTES:
            raise _invalid("public_key", f"must have {PUBLIC_KEY_BYTES} bytes, has {len(public_key)}")
        token.id, token.sha256, token.signs = id_of(public_key), hashlib.sha256(public_key).digest(), True
        if REVOKED + token.sha256.hex() in self._table.rows:
            raise _refused(f"the key of the tokens {token.id} is revoked: use a new one")
        if (known := self._table.get(TOKEN, token.id)) is not None:
            if (known.user, known.sha256) != (token.user, token.sha256):
                raise _refused(
                    f"this key signs the tokens of user {known.user}: use another key for {token.user}"
                )
            token.created_ms, token.description = known.created_ms, token.description or known.description
            token.expires_ms = (
                known.expires_ms and token.expires_ms and max(known.expires_ms, token.expires_ms)
            )
            token.extended_ms = known.extended_ms if token.expires_ms == known.expires_ms else self._now_ms
        self._put(TOKEN, token.id, token)
        return {"token": without_hash(token)}

    def revoke_token(self, request: pb.RevokeTokenRequest) -> dict[str, Any]:
        token, device = existing(self._table, TOKEN, request.id), request.device
        if not token.signs:
            if device not in ("", token.device):
                raise _invalid("device", f"token {token.id} does not belong to {device[:80]!r}")
            self._end_token(token)
        elif bool(device) == request.all_devices:
            raise _refused(f"many devices share the id {token.id}: give --device NAME or --all-devices")
        elif device:
            if name_error := device_name_error(device, token.user):
                raise _invalid("device", name_error)
            self.revoke(revocation_key(device, token.id), f"token {token.id} of {device}")
            token.device = device
        else:
            self._end_token(token)
        return {"token": without_hash(token)}

    def _end_token(self, token: pb.ApiToken) -> None:
        """Removes a token, or a signing key with all its tokens."""
        self.rows[TOKEN + token.id] = b""
        if not token.signs:
            return
        self.revoke(token.sha256.hex(), f"tokens {token.id}")  # or the key's next use would revive them
        for each in self._table.each(REVOKED):
            if each.name.startswith(f"token {token.id} of "):
                self.rows[REVOKED + each.key] = b""

    def revoke(self, key: str, name: str, **scope: Any) -> pb.Revocation:
        """Adds a revocation, unless its key is revoked already. `scope` has its further fields."""
        name = name.encode()[:DESCRIPTION_BYTES_MAX].decode(errors="ignore")
        revocation = self._table.get(REVOKED, key) or pb.Revocation(
            key=key, name=name, revoked_ms=self._now_ms, **scope
        )
        self._put(REVOKED, key, revocation)
        return revocation

    # ---- certificates ----

    def revoke_certificate(self, request: pb.RevokeCertificateRequest) -> dict[str, Any]:
        if len(request.name.encode()) > DESCRIPTION_BYTES_MAX or not request.name.isprintable():
            raise _invalid("name", f"may have {DESCRIPTION_BYTES_MAX} bytes of printable text")
        revocation = revocation_of(request)
        self._check_enforceable(request)
        earlier_than = revocation.earlier_than if request.earlier_than else None
        return {"revocation": self.revoke(revocation.key, request.name, earlier_than=earlier_than)}

    def _check_enforceable(self, request: pb.RevokeCertificateRequest) -> None:
        """Refuses to revoke a device that the nodes would go on serving, unless the caller knows that."""
        could_say = request.HasField("bridges_only") or self._level >= SAFE_DEFAULTS_LEVEL
        if could_say and _is_for_device(request) and not (self._table.enabled or request.bridges_only):
            raise _refused(
                f"access control is off, so the nodes would still serve {request.name}: run `holdfast auth"
                " enable` first, or revoke its certificate with `holdfast certs revoke FILE`. If it connects"
                " only through MQTT, add --bridges-only (bridges_only)"
            )

    def revoke_issued(self, before_ms: int, *, user: str = "", host: str = "") -> None:
        """Revokes the certificates of a user or a host that were issued before a time.

        A user or host has one such revocation, whose time never goes back.
        """
        for each in self._table.each(REVOKED):
            if (each.user, each.host) == (user, host):
                before_ms = max(before_ms, each.issued_before_ms)
                self.rows[REVOKED + each.key] = b""
        name = f"user {user}" if user else f"host {host}"
        key = hashlib.sha256(f"{name} before {before_ms}".encode()).hexdigest()
        self.rows.pop(REVOKED + key, None)  # it may be the one that exists
        self.revoke(key, name, user=user, host=host, issued_before_ms=before_ms)

    def unrevoke_certificate(self, request: pb.UnrevokeCertificateRequest) -> dict[str, Any]:
        key = _checked_key(request.key)
        rows = [row for row in (REVOKED + key, t.mirrored_row(key)) if row in self._table.rows]
        if not rows:
            raise _invalid("key", f"{request.key} is not revoked; `holdfast certs revoked` shows all")
        self.rows |= dict.fromkeys(rows, b"")
        return {"revocation": pb.Revocation.FromString(self._table.rows[rows[0]])}


def revocation_of(request: pb.RevokeCertificateRequest) -> pb.Revocation:
    """Builds the revocation that a request describes, or raises INVALID."""
    if not request.earlier_than:
        return pb.Revocation(key=_checked_key(request.key))
    if request.key:
        raise _invalid("earlier_than", "cannot be combined with key: give only one of them")
    if (size := len(request.earlier_than)) > CERTIFICATE_BYTES_MAX:
        raise _invalid("earlier_than", f"may have {CERTIFICATE_BYTES_MAX} bytes, has {size}")
    try:
        kept = fields_of(request.earlier_than)
        issued = pb.IssuedCertificate(
            key=kept.key, names=kept.names, valid_from_ms=1000 * int(kept.valid_from)
        )
    except ValueError:
        raise _invalid("earlier_than", "must be a certificate in DER, not PEM") from None
    return pb.Revocation(key=hashlib.sha256(request.earlier_than).hexdigest(), earlier_than=issued)


def _is_for_device(request: pb.RevokeCertificateRequest) -> bool:
    kind, _, device = request.name.partition(" ")
    may_be_cut = len(request.name.encode()) > DESCRIPTION_BYTES_MAX - _CHARACTER_BYTES_MAX
    return kind == "device" and (may_be_cut or request.key == revocation_key(device))


def _checked_key(key: str) -> str:
    if not re.fullmatch("[0-9a-f]{64}", key):
        raise _invalid("key", "must be the SHA-256 of a public key, as 64 of 0-9 a-f")
    return key


def existing(table: AccessTable, kind: str, name: str) -> Any:
    """Returns the decoded row, or raises INVALID if there is no such row."""
    message, noun = table.get(kind, name), kind[:-1]
    if message is None:
        raise error(Reason.INVALID, f"there is no {noun} {name[:80]!r}; `holdfast {noun} list` shows all")
    return message


def without_hash(token: pb.ApiToken) -> pb.ApiToken:
    """Clears the token's hash so that it can be shown to a caller, and returns the token."""
    token.ClearField("sha256")
    return token


def right_text(right: pb.Right) -> str:
    permission = pb.Right.Permission.Name(right.permission).removeprefix("PERMISSION_").lower()
    prefix = right.prefix.decode(errors="backslashreplace")
    return f"{permission} on {prefix[:80]!r}" if prefix else permission


def _check_own_role(name: str) -> None:
    if name in t.BUILT_IN_ROLES:
        raise _refused(f"the role {name} is built in: create one with another name")


def _refused(message: str) -> HoldfastError:
    return error(Reason.CONDITION_FAILED, message)


def _invalid(field: str, message: str) -> HoldfastError:
    return error(Reason.INVALID, f"{field}: {message}", field=field)
