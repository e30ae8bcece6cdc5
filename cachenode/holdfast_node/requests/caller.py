"""Who is calling, and the checks and audit records of that caller's operations.

In this order, a call is from:
1. whoever a node forwards it for. A node proves itself by a secret whose hash it has sent in its hello, over
   mutual TLS. gRPC can only require client certificates or ignore them, so one is not always at hand.
2. the user of its API token.
3. the local administrator, if it comes through the Unix socket in the data directory.
4. the user or node that its certificate names.

Invariant: rights are checked before anything else is looked up, so a refusal is the same whether or not the
namespace or key exists.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any, Final, NamedTuple

from holdfast.errors import HoldfastError, Reason, error
from holdfast.shardmap import ShardMap
from holdfast.types import Outcome

from holdfast_node.access.gate import ANONYMOUS, LOCAL, NODE, Claim, Gate
from holdfast_node.access.rights import EVERYTHING, Grants, KeyRights, keys_of
from holdfast_node.access.table import NAME
from holdfast_node.cache.op import KIND_NAMES, PUT, Op
from holdfast_node.shard.writes import Outcomes, WriteDone

_CLEARED: Final = ":cleared"
_NOBODY: Final = Claim()


class Credentials(NamedTuple):
    """What a port knows about a caller. None: the call has no such header.

    Attributes:
        authorization: the header with an API token.
        node_secret, acting_for: the headers of a node that forwards.
        common_names, dns_names: of the certificate that TLS has verified.
        is_local: it has come through the Unix socket in the data directory.
        peer: the client's address, for the audit log.
    """

    authorization: str | None = None
    node_secret: str | None = None
    acting_for: str = NODE
    common_names: tuple[str, ...] = ()
    dns_names: tuple[str, ...] = ()
    is_local: bool = False
    peer: str = ""


class NodeProofs(NamedTuple):
    """Whether the hash of a secret, or one of the names of a certificate, is that of a node."""

    by_secret: Callable[[bytes], bool] = lambda _: False
    by_names: Callable[[Sequence[str]], bool] = lambda _: False


class Caller:
    """The caller of one call or stream. Checks raise HoldfastError."""

    def __init__(self, gate: Gate, credentials: Credentials, proofs: NodeProofs) -> None:
        self._gate = gate
        self._credentials = credentials
        self._proofs = proofs
        self._is_cleared = self._is_node = False
        self.has_node_secret = credentials.node_secret is not None
        """Only then can `is_node` and `claim` raise."""

    @property
    def is_node(self) -> bool:
        """Whether a node of this cluster has made the call. Its proof may arrive while a stream is open."""
        secret = self._credentials.node_secret
        if self._is_node or secret is None:
            return self._is_node
        proof = hashlib.sha256(secret.encode(errors="replace")).digest()
        self._is_node = self._proofs.by_secret(proof) or self._connected_as() == NODE
        if self._gate.enabled and not self._is_node:
            raise error(Reason.STOPPED, "the calling node is not connected to this one")
        return self._is_node

    @cached_property
    def claim(self) -> Claim:
        if self.is_node:
            return _forwarded(self._credentials.acting_for)
        if self._credentials.authorization is not None:
            return Claim.of_authorization(self._credentials.authorization)
        name = self._connected_as()
        return _NOBODY if name == ANONYMOUS else Claim(name)

    def _connected_as(self) -> str:
        common = self._credentials.common_names
        if self._credentials.is_local:
            return LOCAL
        if self._proofs.by_names([*common, *self._credentials.dns_names]):
            return NODE
        return common[0] if common and NAME.fullmatch(common[0]) else ANONYMOUS

    def of_frame(self, forwarded_for: str) -> Caller:
        """The caller of one frame of this stream."""
        if not self.is_node:
            return self
        other = Caller(self._gate, self._credentials, self._proofs)
        other.claim = _forwarded(forwarded_for.removesuffix(_CLEARED))
        other._is_cleared = forwarded_for.endswith(_CLEARED) and forwarded_for.count(":") == 2
        return other

    def cleared(self, namespace: str) -> Caller:
        """The same caller with a right to all keys, for a service that has made its own checks.

        It is this node unless its name matters, so that the operations of many callers can share a batch.
        """
        other = Caller(self._gate, self._credentials, self._proofs)
        settings = self._gate.settings_of(namespace)
        is_named = settings.keep_authors or settings.audit_writes or self.claim.name == LOCAL
        other.claim = self.claim if is_named else Claim(NODE)
        other._is_cleared = True
        return other

    @property
    def name(self) -> str:
        return self._gate.identify(self.claim).name

    def vouched(self) -> str:
        """The caller as this node has checked it, for a node that the call is forwarded to."""
        if self.claim is _NOBODY:
            return ANONYMOUS
        name = self.name
        return (
            ANONYMOUS if name == ANONYMOUS else f"{name}:{self.claim.token_id}{_CLEARED * self._is_cleared}"
        )

    def batch_key(self, namespace: str) -> tuple[str, str]:
        """Callers with the same key have the same rights and audit records. It begins with `vouched`."""
        is_audited = self._gate.is_active and self._gate.settings_of(namespace).audit_writes
        return self.vouched(), self._credentials.peer if is_audited else ""

    # ---- checks ----

    def grants(self, act: str) -> Grants:
        """Its rights. act: what it has asked for, for the audit log."""
        found = self._gate.identify(self.claim)
        if found.grants is None:
            raise self._refused(Reason.UNAUTHENTICATED, found.problem, {"act": act})
        return found.grants

    def denied(self, what: str, fields: dict[str, Any]) -> HoldfastError:
        """The recorded refusal of a known caller."""
        message = (
            f"user {self.name} may not {what}: ask an administrator; `holdfast auth whoami` shows its rights"
        )
        return self._refused(Reason.PERMISSION_DENIED, message, fields)

    def _refused(self, reason: Reason, message: str, fields: dict[str, Any]) -> HoldfastError:
        if self._gate.audit is not None:
            self._gate.audit.record_refusal({**self._who(), **fields, "result": reason.name})
        return error(reason, message)

    def enter(self, namespace: str) -> KeyRights:
        """Its rights in a namespace that is open to it."""
        grants = self.grants("use keys")
        rights = (EVERYTHING if self._is_cleared else grants).to_keys(namespace)
        if not any(rights):
            raise self.denied(
                f"use namespace {namespace[:80]!r}", {"act": "use keys", "namespace": namespace[:80]}
            )
        closed = self._gate.closed(namespace, self.claim.name)
        if closed is not None:
            raise closed
        return rights

    def check(self, namespace: str, op: Op, skip: int) -> None:
        """Checks one operation. skip: how many bytes of a place come before its key."""
        rights = self.enter(namespace)
        if not rights.permit_all((op,), skip):
            lacking = rights.lacking(op, skip)
            what = "this key" if op.key else "all of these keys"
            raise self.denied(f"{lacking} {what} of namespace {namespace}", _described(namespace, op, skip))

    def lacks(self, namespace: str, op: Op, skip: int) -> bool:
        """Whether a known caller lacks a right for the operation. Records nothing."""
        grants = self._gate.identify(self.claim).grants
        return grants is not None and not grants.to_keys(namespace).permit_all((op,), skip)

    def rights_to(self, namespace: str) -> KeyRights:
        """The prefixes that it may read and write. Records nothing."""
        grants = self._gate.identify(self.claim).grants
        return KeyRights() if grants is None else grants.to_keys(namespace)

    def visible(self, shards: ShardMap) -> ShardMap:
        """The map without the namespaces that it must not know of."""
        if not self._gate.enabled or (grants := self.grants("read the map")).may_monitor:
            return shards
        return ShardMap(shards.epoch, (shard for shard in shards.shards if grants.sees(shard.namespace)))

    # ---- records ----

    def _who(self) -> dict[str, Any]:
        return {"user": self.name, "token": self.claim.token_id or None, "peer": self._credentials.peer}

    def recorder(self, event: str) -> Callable[[dict[str, Any]], None]:
        """Call before an act; the result records it. Raises HoldfastError if the audit log has no room."""
        audit, who = self._gate.audit, self._who()
        assert audit is not None, "a node that serves has one"
        if self.name != LOCAL:  # who must be able to repair things
            audit.check_room()
        return lambda fields: audit.record(event, {**who, **fields})

    def writing(self, namespace: str, ops: list[Op], skip: int, done: WriteDone) -> tuple[WriteDone, str]:
        """`done` and `author` for `Shard.write`, by the settings of the namespace. Raises as `recorder`."""
        settings = self._gate.settings_of(namespace)
        author = self.name if settings.keep_authors else ""
        if not settings.audit_writes:
            return done, author
        record = self.recorder("write")

        def recording(outcome: Outcomes | HoldfastError, applied_index: int) -> None:
            done(outcome, applied_index)
            for at, op in enumerate(ops):
                result = outcome if isinstance(outcome, HoldfastError) else outcome[at]
                if op.many and not isinstance(result, HoldfastError) and result.many:
                    for key, revision in zip(op.many.keys, result.many.revisions, strict=True):
                        fields = _described(namespace, Op(0, PUT, key), skip)
                        record({**fields, "result": "OK" if revision else "REFUSED", "revision": revision})
                elif not isinstance(result, HoldfastError):
                    name = Reason(result.error).name if result.error else "OK"
                    record({**_described(namespace, op, skip), "result": name, "revision": result.revision})
                elif result.outcome is Outcome.UNKNOWN:
                    record({**_described(namespace, op, skip), "result": "UNKNOWN"})

        return recording, author


def _forwarded(text: str) -> Claim:
    name, _, token_id = text.partition(":")
    return Claim(name or ANONYMOUS, token_id)


def _described(namespace: str, op: Op, skip: int) -> dict[str, Any]:
    """An operation for the audit log: its keys, never its values."""
    fields: dict[str, Any] = {"act": KIND_NAMES[op.kind], "namespace": namespace}
    if op.range is not None:
        return fields | keys_of(op, skip)._asdict()
    return fields | {"keys": [place[skip:] for place in op.keys()]}  # noqa: SIM118 - no dict
