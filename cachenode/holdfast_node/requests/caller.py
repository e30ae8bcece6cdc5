"""Identifies the caller, checks its permissions, and writes the audit records of its operations.

The caller is the first of these that applies:
- The caller for whom a node forwards the call. A node proves its identity with a secret, whose hash it has
  sent in its hello over mutual TLS. A client certificate is not always available, because gRPC can only
  require client certificates or ignore them.
- The user of the call's API token.
- The local administrator, if the call comes through the Unix socket in the data directory.
- The holder of the call's certificate (see access/identity.py).

Invariant: permissions are checked before anything else is looked up, so a refusal is the same whether or not
the namespace or key exists.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from functools import cached_property
from typing import Any, Final, NamedTuple
from urllib.parse import quote, unquote

from holdfast._shared.logged_keys import logged_device, logged_key
from holdfast.errors import HoldfastError, Reason, error
from holdfast.shardmap import ShardMap
from holdfast.types import Outcome
from holdfast.v1.placement_pb2 import JoinClusterRequest

from holdfast_node.access.audited_requests import audited_act
from holdfast_node.access.authorizer import ANONYMOUS, JOINING, LOCAL, NODE, Authorizer, Claim
from holdfast_node.access.identity import ANY_NODE, Certificate, Holder, covers
from holdfast_node.access.permissions import EVERYTHING, Grants, KeyPermissions, keys_of
from holdfast_node.cache.op import DELETE, KIND_NAMES, PUT, QUEUE_KINDS, Op
from holdfast_node.shard.writes import Outcomes, WriteDone

_CLEARED: Final = ":cleared"
_VERSION_DIGITS_MAX: Final = 20
_NOBODY: Final = Claim()
# A joining node may read the map to learn the cluster's ID. It sees no shards.
_BEFORE_JOINING: Final = ("Placement/GetMap", "read the map")
_BEFORE_RESTORE: Final = (
    "the cluster is unavailable until `holdfast backup restore` has finished: until then only admin may"
    " call, with its certificate or through admin.sock"
)


class Credentials(NamedTuple):
    """What a port knows about a caller.

    `node_secret`, `acting_for` and `evidence` are the headers of a forwarding node. A field keeps its default
    if the call lacks its header.

    Attributes:
        authorization: The header with an API token.
        certificate: The client certificate that TLS has verified.
        holder: The owner of that certificate.
        is_local: Whether the call came through the Unix socket in the data directory.
        peer: The client's address, for the audit log.
    """

    authorization: str | None = None
    node_secret: str | None = None
    acting_for: str = NODE
    certificate: Certificate | None = None
    holder: Holder = Holder()
    is_local: bool = False
    peer: str = ""
    evidence: str = ""


OWN_CREDENTIALS: Final = Credentials(holder=Holder(NODE))
"""Those of work that the node does by itself. No call from a port has this object."""


class Clearance(NamedTuple):
    """A check that a caller has passed under this version of the permissions.

    `check` repeats it, and raises HoldfastError if it fails.
    """

    version: int
    check: Callable[[], object]


def proof_of(secret: str) -> bytes:
    """Returns the hash that a node with this secret sends in its hello."""
    return hashlib.sha256(secret.encode(errors="replace")).digest()


class Caller:
    """The caller of one call or stream. Checks raise HoldfastError."""

    _clearance: Clearance | None = None

    def __init__(
        self, authorizer: Authorizer, credentials: Credentials, is_proof: Callable[[bytes], bool]
    ) -> None:
        """Creates a caller. `is_proof` tells whether a member has sent a given hash in its hello."""
        self._authorizer = authorizer
        self._credentials = credentials
        self._is_proof = is_proof
        self._is_cleared = self._is_node = False
        self._evidence = credentials.evidence
        self.has_node_secret = credentials.node_secret is not None
        """Whether the call carries a node's secret. Only then can `is_node` and `claim` raise."""

    @property
    def is_node(self) -> bool:
        """Whether a node of this cluster has made the call. Its proof may arrive while a stream is open."""
        secret = self._credentials.node_secret
        if self._is_node or secret is None:
            return self._is_node
        self._is_node = self._is_proof(proof_of(secret)) or self._connected_as() == NODE
        if self._authorizer.enabled and not self._is_node:
            raise error(Reason.STOPPED, "the calling node is not connected to this one")
        return self._is_node

    @cached_property
    def claim(self) -> Claim:
        if self.is_node:
            return _forwarded(self._credentials.acting_for, self._evidence)
        keys = ",".join(self.keys)
        if self._credentials.authorization is not None:
            return Claim.of_authorization(self._credentials.authorization)._replace(keys=keys)
        name, device = self._connected_as(), self._credentials.holder.device
        return Claim(name, device=device, keys=keys) if name != ANONYMOUS or device or keys else _NOBODY

    def _connected_as(self) -> str:
        return LOCAL if self._credentials.is_local else self._credentials.holder.name

    @property
    def is_local(self) -> bool:
        """Whether the call came through the Unix socket, whose permissions are not in the access table."""
        return self._credentials.is_local

    @property
    def is_own(self) -> bool:
        """Whether this node works by itself, which counts against no namespace's rates."""
        return self._credentials is OWN_CREDENTIALS

    @property
    def keys(self) -> tuple[str, ...]:
        """The keys of the caller's certificate and of its CAs."""
        return self._credentials.certificate.keys if self._credentials.certificate else ()

    def joining(self, request: JoinClusterRequest | None) -> Caller:
        """Returns the caller for ListNodes or JoinCluster, which accept a node before it is a member.

        It also restricts the request to the host and the IDs in the node's certificate.
        """
        certificate, holder = self._credentials.certificate, self._credentials.holder
        is_forwarded = holder.name == NODE and self.has_node_secret
        if certificate is None or holder.name not in (NODE, JOINING) or is_forwarded:
            return self
        if request is not None:
            if not covers(certificate.hosts, request.address):
                message = f"the certificate is not valid for {request.address[:300]!r}: issue one for it"
                raise self._refused(Reason.INVALID, message, {"act": "Placement/JoinCluster"})
            request.ids[:] = sorted(certificate.ids - {ANY_NODE})
        if holder.name == NODE:
            return self
        as_node = Credentials(certificate=certificate, holder=Holder(NODE), peer=self._credentials.peer)
        return Caller(self._authorizer, as_node, self._is_proof)

    def of_frame(self, forwarded_for: str, evidence: str) -> Caller:
        """Returns the caller of one frame of this stream.

        Raises HoldfastError if a forwarding node is refused.
        """
        if not self.is_node:
            return self
        other = Caller(self._authorizer, self._credentials, self._is_proof)
        other.claim = _forwarded(forwarded_for.removesuffix(_CLEARED), evidence)
        other._is_cleared = forwarded_for.endswith(_CLEARED) and forwarded_for.count(":") == 2
        other._evidence = evidence
        if other._is_cleared:
            other._check_forwarder()
        return other

    def _check_forwarder(self) -> None:
        """Raises STOPPED if a service of the forwarding node cleared the caller with outdated permissions.

        This node repeats all other checks, including that of the certificate, but cannot repeat a service's.
        """
        version = self._evidence.partition(" ")[0]
        is_valid = version.isdecimal() and len(version) <= _VERSION_DIGITS_MAX
        used = int(version) if is_valid else 0
        needed = self._authorizer.needed_version
        if used < needed:
            message = (
                f"the forwarding node has version {used} of the permissions, not {needed}: try another node"
            )
            raise error(Reason.STOPPED, message)

    def passed(self, check: Callable[[], object]) -> Clearance:
        """Returns the `Call.clearance` for a check that the caller has just passed."""
        return Clearance(self._authorizer.table.version, check)

    def cleared(self, namespace: str, clearance: Clearance | None) -> Caller:
        """Returns this caller with permission on all keys, for a service that has made its own checks.

        The result acts as this node unless the caller's name matters, so that the operations of many callers
        can share a batch. A call can wait for a long time, so `check` repeats the service's checks if the
        permissions have changed.
        """
        other = Caller(self._authorizer, self._credentials, self._is_proof)
        settings = self._authorizer.settings_of(namespace)
        is_named = settings.keep_authors or settings.audit_writes or self.claim.name == LOCAL
        other.claim = self.claim if is_named else Claim(NODE)
        other._is_cleared, other._clearance = True, clearance
        return other

    @property
    def is_cleared(self) -> bool:
        """Whether a service has authorized the caller itself, so that key permissions are not checked."""
        return self._is_cleared

    @property
    def name(self) -> str:
        return self._authorizer.identify(self.claim).name

    @property
    def device(self) -> str:
        """The device that the caller's credential names, or '' if it names none."""
        return self._authorizer.identify(self.claim).device

    def forwarded(self) -> str:
        """Returns the caller's identity for a forwarded call: `vouched`, a space, and `evidence`."""
        return f"{self.vouched()} {self.evidence()}"

    def evidence(self) -> str:
        """Returns this node's version of the permissions, followed by the keys of the certificate."""
        return f"{self._authorizer.table.version} {self.claim.keys}".rstrip()

    def vouched(self) -> str:
        """Returns the caller's identity as this node has verified it.

        The format is USER[/DEVICE]:TOKEN_ID[:cleared]. A node that does not know such devices treats
        USER/DEVICE as an unknown user.
        """
        claim = self.claim
        if claim is _NOBODY:
            return ANONYMOUS
        identity = self._authorizer.identify(claim)
        name = f"{claim.name}/{quote(identity.device, safe='')}" if identity.device else identity.name
        if name == ANONYMOUS:
            return ANONYMOUS
        if self._is_cleared:
            return f"{name}:{claim.token_id}{_CLEARED}"
        return f"{name}:{claim.token_id}"

    @cached_property
    def batch_key(self) -> tuple[object, ...]:
        """A key that is equal for callers that pass and fail the same checks. It can raise like `claim`."""
        checked_by = self._clearance and self._clearance.version
        return *self.claim, self._is_cleared, checked_by, self.is_node, self.is_local, self.is_own

    def is_audited_like(self, other: Caller, namespace: str) -> bool:
        """Returns whether the audit log would record the same for both callers' writes.

        The callers must have the same `batch_key`.
        """
        is_same_peer = self._credentials.peer == other._credentials.peer
        return is_same_peer or not self._authorizer.settings_of(namespace).audit_writes

    # ---- checks ----

    def grants(self, act: str) -> Grants:
        """Returns the caller's permissions, or raises if it is not authenticated.

        `act` names the requested action for the audit log.
        """
        identity = self._authorizer.identify(self.claim)
        if identity.grants is None:
            if identity.is_blocked:
                if self._credentials.holder.is_blocked:
                    raise self.refused_certificate({"act": act})
                # Its connection is about to be closed. The next one may have a renewed certificate.
                raise error(Reason.STOPPED, identity.error_message)
            is_by_certificate = not (self.claim.token_id or self.is_node)
            if is_by_certificate and identity.name == ANONYMOUS and self._credentials.holder.error_message:
                raise self.refused_certificate({"act": act})
            if self._authorizer.awaits_restore and self._authorizer.restore.founder_only:
                # The restore may still bring the caller's user.
                raise self._refused(Reason.STOPPED, _BEFORE_RESTORE, {"act": act})
            raise self._refused(Reason.UNAUTHENTICATED, identity.error_message, {"act": act})
        if identity.name == JOINING and self._authorizer.enabled and act not in _BEFORE_JOINING:
            raise self.refused_certificate({"act": act})
        return identity.grants

    def denied(self, what: str, fields: dict[str, Any]) -> HoldfastError:
        """Records in the audit log that a known caller was denied, and returns the error."""
        who = f"device {logged_device(self.device)}" if self.device else f"user {self._logged_name()}"
        message = f"{who} may not {what}: ask an administrator; `holdfast auth whoami` shows your permissions"
        grants = self._authorizer.identify(self.claim).grants
        if grants is not None and fields.get("namespace") in grants.barred:
            message = f"{who} may not {what}: its credential was revoked at the namespace's source"
        return self._refused(Reason.PERMISSION_DENIED, message, fields)

    def refused_certificate(self, fields: dict[str, Any]) -> HoldfastError:
        """Returns the error for a certificate that is neither a user's nor a node's.

        The refusal is audited, unless the caller has a node's secret.
        """
        message = f"the certificate {self._credentials.holder.error_message}"
        if self.has_node_secret:  # this node may not know a new member yet
            return error(Reason.STOPPED, f"the calling node is refused: {message}")
        return self._refused(Reason.UNAUTHENTICATED, message, fields)

    def unproven(self, message: str, fields: dict[str, Any]) -> HoldfastError:
        """Records in the audit log that the caller's credentials are insufficient, and returns the error."""
        return self._refused(Reason.UNAUTHENTICATED, message, fields)

    def _refused(self, reason: Reason, message: str, fields: dict[str, Any]) -> HoldfastError:
        if self._authorizer.audit is not None:
            record = {**self._who(), **fields, "act": audited_act(fields["act"]), "result": reason.name}
            self._authorizer.audit.record_refusal(record)
        return error(reason, message)

    def enter(self, namespace: str) -> KeyPermissions:
        """Returns the caller's permissions in a namespace.

        Raises if it has none, or if the namespace is closed to it.
        """
        grants = self.grants("use keys")
        permissions = (EVERYTHING if self._is_cleared else grants).to_keys(namespace)
        if not any(permissions):
            raise self.denied(
                f"use namespace {namespace[:80]!r}", {"act": "use keys", "namespace": namespace[:80]}
            )
        closed = self._authorizer.closed(namespace, self.claim.name)
        if closed is not None:
            raise closed
        return permissions

    def check(self, namespace: str, op: Op, skip: int) -> None:
        """Raises unless the caller may perform the operation.

        `skip` is the number of bytes in a place that precede its key.
        """
        if self._clearance is not None and self._clearance.version != self._authorizer.table.version:
            self._clearance.check()
        permissions = self.enter(namespace)
        if not permissions.permit_all((op,), skip):
            lacking = permissions.missing_permission(op, skip)
            what = "this key" if op.key else "all of these keys"
            raise self.denied(f"{lacking} {what} of namespace {namespace}", _described(namespace, op, skip))

    def lacks(self, namespace: str, op: Op, skip: int) -> bool:
        """Returns whether a known caller lacks a permission for the operation. Nothing is audited."""
        grants = self._authorizer.identify(self.claim).grants
        return grants is not None and not grants.to_keys(namespace).permit_all((op,), skip)

    def permissions_to(self, namespace: str) -> KeyPermissions:
        """Returns the prefixes that the caller may read and write. Nothing is audited."""
        grants = self._authorizer.identify(self.claim).grants
        return KeyPermissions() if grants is None else grants.to_keys(namespace)

    def may_read(self, namespace: str, key: bytes) -> bool:
        """Returns whether an answer may show the caller what this key holds. Nothing is audited."""
        return not self._authorizer.enabled or key.startswith(self.permissions_to(namespace).read)

    def is_device_in(self, namespace: str) -> bool:
        """Returns whether the caller has the `device` permission in the namespace. Nothing is audited."""
        grants = self._authorizer.identify(self.claim).grants
        return grants is not None and grants.is_device_in(namespace)

    def may_use(self, namespace: str) -> bool:
        """Returns whether the caller may use some keys of the namespace, or its own document.

        Nothing is audited.
        """
        return any(self.permissions_to(namespace)) or self.is_device_in(namespace)

    def usable(self, namespace: str) -> KeyPermissions:
        """Returns the prefixes that the caller may read and write now, or none if `check` must decide.

        Nothing is audited.
        """
        authorizer = self._authorizer
        try:
            grants = authorizer.identify(self.claim).grants
        except HoldfastError:  # The caller's secret belongs to no known node.
            return KeyPermissions()
        is_outdated = self._clearance is not None and self._clearance.version != authorizer.table.version
        if grants is None or is_outdated or authorizer.closed(namespace, self.claim.name):
            return KeyPermissions()
        return (EVERYTHING if self._is_cleared else grants).to_keys(namespace)

    def visible(self, shards: ShardMap) -> ShardMap:
        """Returns the shard map without the namespaces that the caller must not know about."""
        if not self._authorizer.enabled or (grants := self.grants("read the map")).may_monitor:
            return shards
        return ShardMap(shards.epoch, (shard for shard in shards.shards if grants.sees(shard.namespace)))

    # ---- records ----

    def _logged_name(self) -> str:
        """Returns the user's name, or its hash if it is also the name of a device."""
        identity = self._authorizer.identify(self.claim)
        return logged_device(identity.name) if identity.is_named_as_device else identity.name

    def _who(self) -> dict[str, Any]:
        who = {
            "user": self._logged_name(),
            "token": self.claim.token_id or None,
            "peer": self._credentials.peer,
        }
        if self.device:
            who["device"] = logged_device(self.device)
        return who | {"certificate": self.keys[0]} if self.keys and not self.has_node_secret else who

    def recorder(self, event: str) -> Callable[[dict[str, Any]], None]:
        """Returns a function that records an action in the audit log.

        Call this before the action, because it raises HoldfastError if the audit log is full.
        """
        audit, who = self._authorizer.audit, self._who()
        assert audit is not None, "a node that serves has one"
        if self.name != LOCAL:  # The local administrator must always be able to make repairs.
            audit.check_capacity()
        return lambda fields: audit.record(event, {**who, **fields})

    def writing(self, namespace: str, ops: list[Op], skip: int, done: WriteDone) -> tuple[WriteDone, str]:
        """Returns the `done` and `author` for `Shard.write`, as the namespace's audit settings require.

        Raises HoldfastError if the audit log is full.
        """
        settings = self._authorizer.settings_of(namespace)
        author = "/".join(filter(None, (self.name, self.device))) if settings.keep_authors else ""
        if not settings.audit_writes:
            return done, author
        record = self.recorder("write")

        def described(op: Op) -> dict[str, Any]:
            fields = _described(namespace, op, skip)
            if self._is_cleared and "keys" in fields:  # they may be devices, whose names have no prefix
                fields["keys"] = [logged_key(key, prefix=b"") for key in fields["keys"]]
            return fields

        def recording(outcome: Outcomes | HoldfastError, applied_index: int) -> None:
            done(outcome, applied_index)
            for at, op in enumerate(ops):
                result = outcome if isinstance(outcome, HoldfastError) else outcome[at]
                if op.many and not isinstance(result, HoldfastError) and result.many:
                    for key, revision in zip(op.many.keys, result.many.revisions, strict=True):
                        fields = described(Op(0, PUT, key))
                        record({**fields, "result": "OK" if revision else "REFUSED", "revision": revision})
                elif not isinstance(result, HoldfastError):
                    name = Reason(result.error).name if result.error else "OK"
                    record({**described(op), "result": name, "revision": result.revision})
                elif result.outcome is Outcome.UNKNOWN:
                    record({**described(op), "result": "UNKNOWN"})

        return recording, author


def _forwarded(text: str, evidence: str) -> Claim:
    name, _, token_id = text.partition(":")
    name, _, device = name.partition("/")
    return Claim(name or ANONYMOUS, token_id, None, device and unquote(device), evidence.partition(" ")[2])


def _described(namespace: str, op: Op, skip: int) -> dict[str, Any]:
    """Describes an operation for the audit log, with its keys but never its values."""
    fields: dict[str, Any] = {"act": KIND_NAMES[op.kind], "namespace": namespace}
    if op.kind in QUEUE_KINDS:
        return fields | {"consumer": op.consumer}
    if op.kind == DELETE and op.meaning:
        fields["act"] = "remove"
    if op.range is not None:
        return fields | keys_of(op, skip)._asdict()
    return fields | {"keys": [place[skip:] for place in op.keys()]}  # noqa: SIM118 - no dict
