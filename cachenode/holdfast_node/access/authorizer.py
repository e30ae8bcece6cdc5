"""Looks up the identity and permissions of callers in this node's copy of the access table.

Invariants:
- A node that may be in a cluster with access control, and has no copy, serves nobody until it gets one.
- While the copy is in doubt, calls and events wait: see `Authorizer.settled`.

node/access_sync.py keeps the copy current. requests/caller.py finds out who is calling.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import math
import re
import time
from typing import Any, Final, NamedTuple

from holdfast._shared import system
from holdfast._shared.device_names import SignedToken, revocation_key, signed_bytes
from holdfast._shared.logged_keys import logged_device
from holdfast._shared.network.revoked import Revoked, issued_ms_of
from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1 import access_pb2 as pb

from holdfast_node.access.audit import AuditLog
from holdfast_node.access.mirrored import MirroredRevocations
from holdfast_node.access.permissions import EVERYTHING, Grants
from holdfast_node.access.table import NAMESPACE, RESTORE, TOKEN, AccessTable
from holdfast_node.listeners import Listeners

# No user can have these names.
NODE, JOINING, LOCAL, ANONYMOUS = "(node)", "(joining)", "(local)", "(anonymous)"
STALE_S: Final = 2.0
CACHED_IDENTITIES_MAX: Final = 50_000
LONG_LIVED_MS: Final = 30 * 86_400_000  # a token created or last extended for less is meant to expire
JUST_EXPIRED_MS: Final = 86_400_000
_TOKEN_ID: Final = re.compile(r"holdfast_([0-9a-f]{16})_")
_DEFAULT_SETTINGS: Final = pb.NamespaceAccess()


class Claim(NamedTuple):
    """A caller's credentials: an API token, or a name from a certificate or a forwarding node.

    Attributes:
        sha256: The hash of the token or of its signing key, or None if another node has verified the token.
        device: The device that a certificate or a signed token names.
        keys: The `Certificate.keys` of the caller's certificate, joined by commas.
    """

    name: str = ANONYMOUS
    token_id: str = ""
    sha256: bytes | None = None
    device: str = ""
    keys: str = ""

    @classmethod
    def of_authorization(cls, value: str) -> Claim:
        """Parses the value of an `authorization` header."""
        secret = value.strip().rpartition(" ")[2]
        id_match = _TOKEN_ID.match(secret)  # no part of any other text may reach the audit log
        token_id, signed = id_match[1] if id_match else "?", SignedToken.parse(secret)
        if signed is not None and _has_valid_signature(signed):
            return cls(ANONYMOUS, token_id, hashlib.sha256(signed.public_key).digest(), signed.device)
        return cls(ANONYMOUS, token_id, hashlib.sha256(secret.encode(errors="replace")).digest())


def _has_valid_signature(token: SignedToken) -> bool:
    """Returns whether the token's signature is valid.

    The check needs no access table, so a connection pays for it once, and not again when permissions change.
    """
    from cryptography.exceptions import InvalidSignature  # only nodes that see such a token load it
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    try:
        Ed25519PublicKey.from_public_bytes(token.public_key).verify(
            token.signature, signed_bytes(token.device)
        )
    except InvalidSignature:
        return False
    return True


class Identity(NamedTuple):
    """The result of verifying a claim.

    Attributes:
        grants: The caller's permissions, or None if the claim is rejected, in which case `error_message` says
            why.
        until: When the identity expires, in Unix time.
        device: The device that the credential names.
        is_blocked: Whether the caller's certificate is revoked.
        since: When the token expired. If the clock is set back to before this time, the claim is checked
            again.
        is_named_as_device: Whether `name` is also the name of a device, and so must not be logged.
    """

    name: str
    grants: Grants | None
    error_message: str = ""
    until: float = math.inf
    device: str = ""
    is_blocked: bool = False
    since: float = -math.inf
    is_named_as_device: bool = False


class Authorizer:
    """Authenticates callers and looks up their permissions in the local access table.

    Attributes:
        enabled: Whether access control is on.
        revoked: The revoked certificates, which are refused even while access control is off.
        mirrored: The revocations that mirrors have copied, which apply only to their namespaces.
        revoked_version: The latest table version that may have added a revocation, or 0 if none has.
        is_active: Whether operations need to consult the authorizer at all.
        heard_at: When the placement leader last confirmed the table, in monotonic seconds.
        trusted_until: The monotonic time from which the copy is in doubt, unless `trust_until` is called
            again.
        listeners: Callbacks that run when permissions may have changed, including through the passage of
            time.
    """

    def __init__(self, table: AccessTable | None, audit: AuditLog | None = None) -> None:
        """Starts with `table`, which is None if this node has no copy yet."""
        self.audit = audit
        self.is_known = asyncio.Event()
        self.heard_at = -math.inf
        self.trusted_until = math.inf
        self._has_settled = asyncio.Event()
        self.listeners = Listeners()
        self.revoked = Revoked()
        self.revoked_version = 0
        self._use(AccessTable())
        if table is not None:
            self.use(table)

    def use(self, table: AccessTable) -> None:
        """Switches to another version of the access table."""
        self.is_known.set()
        self._use(table)

    def _use(self, table: AccessTable) -> None:
        self.table = table
        self.enabled = table.enabled
        before, self.revoked = self.revoked, table.revoked()
        self.mirrored = MirroredRevocations(table)
        if self.mirrored or not self.revoked.keys <= before.keys:
            self.revoked_version = table.version
        self.restore: Any = table.get(RESTORE)
        self._settings = {settings.name: settings for settings in table.each(NAMESPACE)}
        is_recording = any(s.audit_writes or s.keep_authors for s in self._settings.values())
        has_revocations = bool(self.revoked or self.mirrored)
        self.is_active = self.enabled or is_recording or self.restore is not None or has_revocations
        self._identities: dict[Claim, Identity] = {}
        self._expiries: set[tuple[str, int]] | None = None
        self._notify()

    def _notify(self) -> None:
        self._next_expiry = math.inf
        self.listeners.notify()

    def tick(self) -> None:
        """Notifies the listeners of expired tokens and closed namespaces.

        Call this at least twice a second.
        """
        if system.wall() >= self._next_expiry or (self.is_stale and any(map(self.closed, self._settings))):
            self._notify()

    def token_expiries(self) -> dict[str, float]:
        """Returns the earliest expiry of long-lived tokens in Unix time, for devices and for users.

        Tokens that have just expired still count.
        """
        if self._expiries is None:
            self._expiries = {
                ("devices" if token.signs or token.device else "users", token.expires_ms)
                for token in self.table.each(TOKEN)
                if token.expires_ms - (token.extended_ms or token.created_ms) >= LONG_LIVED_MS
            }
        from_ms = 1000 * system.wall() - JUST_EXPIRED_MS
        return {of: at_ms / 1000 for of, at_ms in sorted(self._expiries, reverse=True) if at_ms > from_ms}

    # ---- doubt ----

    def is_in_doubt(self) -> bool:
        """Returns whether this node may have missed a change that the placement leader could still report.

        This is true immediately after a pause of the process, before any timer has run.
        """
        return system.monotonic() >= self.trusted_until

    @property
    def awaits_leader(self) -> bool:
        """Whether the node has noticed that its copy of the access table may be out of date.

        A timer that is merely late does not count, so it does not make the node unready.
        """
        return self.trusted_until == -math.inf

    async def settled(self) -> None:
        """Waits until the local access table can be trusted again and the listeners have run.

        access_sync.py limits how long that can take.
        """
        while self.is_in_doubt():
            self._has_settled.clear()
            await self._has_settled.wait()

    def trust_until(self, when: float) -> None:
        """Trusts the local access table until the given monotonic time, and wakes callers of `settled`."""
        self.trusted_until = when
        self._has_settled.set()

    @property
    def needed_version(self) -> int:
        """The table version that a node needs to check callers on this node's behalf, or 0 for any."""
        return self.table.version if self.enabled else self.revoked_version

    async def reached(self, version: int) -> None:
        """Waits until the table has at least this version and the listeners have run."""
        changed = asyncio.Event()
        self.listeners.add(changed.set)
        try:
            while self.table.version < version:
                changed.clear()
                await changed.wait()
        finally:
            self.listeners.discard(changed.set)

    # ---- callers ----

    def identify(self, claim: Claim) -> Identity:
        """Returns the identity behind a claim.

        While access control is off, every caller may do everything, unless its certificate is revoked.
        """
        identity = self._identities.get(claim)
        if identity is None or not identity.since <= system.wall() < identity.until:
            if len(self._identities) >= CACHED_IDENTITIES_MAX:
                self._identities.clear()
            identity = self._identities[claim] = self._barred(claim, self._checked(claim))
        self._next_expiry = min(self._next_expiry, identity.until)
        return identity

    def _barred(self, claim: Claim, identity: Identity) -> Identity:
        """Takes from an identity the namespaces whose sources have revoked its credentials."""
        grants = identity.grants
        if not self.mirrored or grants is None or claim.name in (NODE, JOINING, LOCAL):
            return identity
        others = [revocation_key(grants.device)] if grants.is_device and not grants.is_admin else []
        token = self.table.get(TOKEN, claim.token_id) if self.enabled else None
        if token is not None and token.signs:
            others += token.sha256.hex(), revocation_key(claim.device, token.id)
        namespaces = self.mirrored.barring(claim.keys.split(","), others)
        return identity._replace(grants=grants.without(namespaces)) if namespaces else identity

    def _checked(self, claim: Claim) -> Identity:
        identity = self._by_token(claim) if claim.token_id else self._by_name(claim.name, claim.device)
        keys = claim.keys.split(",")
        if key := self.revoked.find(keys):
            message = f"the certificate is revoked (key {key}): connect with another one"
            return identity._replace(grants=None, error_message=message, is_blocked=True)
        if not self.enabled:
            return identity._replace(grants=EVERYTHING)
        if identity.grants is not None and (deletion := self._deletion_of(claim, keys)):
            message = (
                f"the certificate is from before the user {deletion.user} was deleted (revocation"
                f" {deletion.key}): get a new one, from `holdfast certs client --replace` and not by renewal"
            )
            return identity._replace(grants=None, error_message=message)
        return identity

    def _deletion_of(self, claim: Claim, keys: list[str]) -> pb.Revocation | None:
        """Returns the revocation of a deleted user, if the claim rests on one of that user's certificates."""
        if claim.token_id or claim.name in (NODE, JOINING, LOCAL) or not self.revoked.users:
            return None
        issued_ms = issued_ms_of(keys)
        if issued_ms is None:  # a node of 0.7.0 has forwarded the call
            return None
        names = self.table.names_for(claim.device if claim.name == ANONYMOUS else claim.name)
        deletions = filter(None, map(self.revoked.users.get, names))
        return next((each for each in deletions if issued_ms < each.issued_before_ms), None)

    def _by_name(self, name: str, device: str) -> Identity:
        identity = self._as_device(name, device) if device else self._as_user(name)
        grants = identity.grants
        # A caller with the device permission is the device of that name, but an administrator must never be
        # locked out.
        is_device = grants is not None and grants.is_device and not grants.is_admin
        identity = identity._replace(is_named_as_device=is_device and not device)
        if is_device and revocation_key(device or name) in self.revoked.keys:
            message = f"device {logged_device(device or name)} is revoked: ask an administrator"
            return identity._replace(grants=None, error_message=message)
        return identity

    def _as_user(self, name: str) -> Identity:
        if name in (NODE, LOCAL):
            return Identity(name, EVERYTHING)
        if name == JOINING:
            return Identity(name, Grants(name, ()))
        user = self.table.user_of(name)
        if user is not None:
            return Identity(name, Grants(name, self.table.permissions_of(user)))
        if name == ANONYMOUS:
            message = (
                "the cluster needs an API token: set HOLDFAST_TOKEN, or send `authorization: Bearer TOKEN`"
            )
        else:
            message = (
                f"the certificate of {name} does not belong to a user: use an API token, or ask an"
                " administrator"
            )
        return Identity(name, None, message)

    def _as_device(self, name: str, device: str) -> Identity:
        """Identifies a device. `name` is the user that the credential names, or ANONYMOUS."""
        user = self.table.user_of_device(device, "" if name == ANONYMOUS else name)
        shown = logged_device(device)  # clients log these messages
        if user is None:
            message = f"the credential of device {shown} belongs to no user: ask an administrator"
            return Identity(name, None, message, device="" if name == ANONYMOUS else device)
        name = user.name if name == ANONYMOUS else name
        if permissions := self.table.device_permissions_of(user):
            return Identity(name, Grants(device, permissions), device=device)
        message = f"user {name} of device {shown} lacks the device permission: ask an administrator"
        return Identity(name, None, message, device=device)

    def _is_proven(self, token: pb.ApiToken, claim: Claim) -> bool:
        """Returns whether the claim proves possession of the token and is not revoked."""
        if claim.sha256 is not None and not hmac.compare_digest(claim.sha256, token.sha256):
            return False
        if not token.signs:
            return True
        keys = token.sha256.hex(), revocation_key(claim.device, token.id)
        return bool(claim.device) and self.revoked.keys.isdisjoint(keys)

    def _by_token(self, claim: Claim) -> Identity:
        token = self.table.get(TOKEN, claim.token_id)
        if token is None or not self._is_proven(token, claim):
            return Identity(
                ANONYMOUS, None, "the API token is unknown or revoked: ask an administrator for one"
            )
        until, device = token.expires_ms / 1000 or math.inf, claim.device if token.signs else token.device
        if until <= system.wall():
            when = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(until))
            message = f"the API token expired at {when}: ask an administrator for one"
            return Identity(token.user, None, message, device=device, since=until)
        return self._by_name(token.user, device)._replace(until=until)

    # ---- namespaces ----

    def settings_of(self, namespace: str) -> pb.NamespaceAccess:
        settings: pb.NamespaceAccess = self._settings.get(namespace, _DEFAULT_SETTINGS)
        return settings

    @property
    def awaits_restore(self) -> bool:
        return self.restore is not None and bool(self.restore.whole_cluster)

    def closed(self, namespace: str, caller: str = "", *, for_backup: bool = False) -> HoldfastError | None:
        """Returns an error if the namespace is closed regardless of permissions, or else None.

        The permissions of the local administrator are in no table, so they need no confirmation.
        """
        if self.awaits_restore:
            return error(
                Reason.STOPPED, "the cluster is unavailable until `holdfast backup restore` has finished"
            )
        if self.restore is not None and namespace in (
            self.restore.staged if for_backup else self.restore.namespaces
        ):
            return error(
                Reason.STOPPED,
                f"namespace {namespace} is unavailable until `holdfast backup restore` has finished",
            )
        limit_ms = 0 if caller == LOCAL else self.settings_of(namespace).refuse_after_ms
        if limit_ms and self.enabled and 1000 * (system.monotonic() - self.heard_at) > limit_ms:
            message = (
                f"this node cannot confirm the permissions for {namespace}, because it has no contact with"
                " the placement leader. Until the placement group has a majority again, only admin.sock"
                " serves this namespace"
            )
            return error(Reason.NO_QUORUM, message)
        return None

    # ---- health ----

    @property
    def hears_leader(self) -> bool:
        return system.monotonic() - self.heard_at <= STALE_S

    @property
    def is_off(self) -> bool:
        """Whether every caller may do everything. Without a copy of the table, nobody may do anything."""
        return self.is_known.is_set() and not self.enabled

    @property
    def is_stale(self) -> bool:
        """Whether a revocation may not have reached this node."""
        return (self.enabled or bool(self.revoked)) and not self.hears_leader

    def warnings(self) -> list[str]:
        """Returns the warnings that an operator should act on."""
        closed = "the cluster" if self.awaits_restore else self.restore and ", ".join(self.restore.namespaces)
        messages = (
            self.is_stale
            and f"no contact with the placement leader: permissions stay at version {self.table.version}",
            closed and f"closed until `holdfast backup restore` has finished or is aborted: {closed}",
            self.audit is not None and self.audit.write_error,
        )
        return [text for text in messages if text]
