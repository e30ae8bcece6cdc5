"""The service holdfast.v1.Access. access/changes.py has the rules; this module commits their results."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Collection, Sequence
from functools import partial
from operator import attrgetter
from typing import Any, Final

from holdfast._shared import system
from holdfast._shared.network.revoked import Revoked
from holdfast.errors import Reason, error
from holdfast.v1 import access_pb2 as pb

from holdfast_node.access import changes
from holdfast_node.access.authorizer import ANONYMOUS
from holdfast_node.access.changes import Change
from holdfast_node.access.identity import covers
from holdfast_node.access.table import NAMESPACE, REVOKED, ROLE, TOKEN, USER, Rows
from holdfast_node.node.access_sync import SPREAD_S, AccessSync
from holdfast_node.placement.commands import ChangeAccess
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Handler, Method, methods_of
from holdfast_node.rpc.placement.leader import LeaderAction, LeaderCalls, Leading
from holdfast_node.rpc.placement.node_view import NodeView

WAIT_MS_MAX: Final = 1000
"""The longest that ListRevocations waits for a new version.

A caller that has lost its permission is thus served for no longer than on any other call.
"""
_CHANGES: dict[str, Callable[[Change, Any], dict[str, Any]]] = {
    "EnableAccess": Change.enable,
    "DisableAccess": Change.disable,
    "SetNamespaceAccess": Change.set_namespace,
    "SetUser": Change.set_user,
    "DeleteUser": Change.delete_user,
    "SetRole": Change.set_role,
    "DeleteRole": Change.delete_role,
    "CreateToken": Change.create_token,
    "CreateDeviceToken": Change.create_device_token,
    "RevokeToken": Change.revoke_token,
    "RevokeCertificate": Change.revoke_certificate,
    "UnrevokeCertificate": Change.unrevoke_certificate,
}


class AccessWriter:
    """Changes the access table, on the placement leader. Hold `lock` from reading the table to `commit`."""

    def __init__(
        self, leader: LeaderCalls, sync: AccessSync, nodes: Callable[[], Sequence[NodeView]]
    ) -> None:
        self.lock = asyncio.Lock()
        self.leader = leader
        self.sync = sync
        self.nodes = nodes

    async def commit(self, leading: Leading, rows: Rows) -> int:
        """Commits rows to the access table and returns the resulting version, or raises HoldfastError."""
        version = leading.state.access.version
        if rows:
            await self.leader.propose(leading, ChangeAccess(version, tuple(rows.items())), dry_run=False)
        return version + bool(rows)

    def check_nodes(self, *, need_tls: bool) -> None:
        """Checks that every node is up, so that none misses a change that all must obey.

        With `need_tls`, it also checks that no node accepts plaintext. Raises HoldfastError if a check fails.
        """
        for node in self.nodes():
            if not node.is_up:
                raise error(Reason.CONDITION_FAILED, f"node {node.id} is down: start it, or remove it")
            if need_tls and node.tls != "require":
                message = (
                    f'node {node.id} accepts plaintext: access control needs TLS with tls.mode "require" on'
                    " all nodes"
                )
                raise error(Reason.CONDITION_FAILED, message)

    def check_certificates_required(self) -> None:
        """Raises HoldfastError if only access control keeps strangers out of a node."""
        for node in self.nodes():
            if node.admits_strangers:
                message = (
                    f"node {node.id} does not require a client certificate, so anyone could read and change"
                    " everything: first set tls.require_client_cert = true on all nodes, and restart them"
                )
                raise error(Reason.CONDITION_FAILED, message)

    def check_unused(self, revoked: Revoked, hosts: Collection[str] = ()) -> None:
        """Raises HoldfastError if the revocation would or might lock out a member.

        `hosts` are the hosts that the revoked certificate names.
        """
        nodes = self.nodes()
        if users := [node for node in nodes if revoked.find(node.keys)]:
            key = revoked.find(users[0].keys)
            what = f"the key {key}" if key in users[0].keys else "an earlier certificate"
            noun = "nodes" if len(users) > 1 else "node"
            message = (
                f"{what} is in use by {noun} {', '.join(str(n.id) for n in users)}:"
                " install a new certificate there and wait some seconds, or remove the node"
            )
            raise error(Reason.CONDITION_FAILED, message)
        for node in nodes:
            if not node.keys and covers(hosts, node.address):
                message = (
                    f"node {node.id} runs on a host that this certificate names, and has not shown which"
                    " certificate it uses: start it, or remove it. If you are sure that it uses another one,"
                    " give the key instead of the file"
                )
                raise error(Reason.CONDITION_FAILED, message)


class AccessService:
    """The handlers of the Access service."""

    def __init__(self, context: NodeContext, writer: AccessWriter) -> None:
        self._context = context
        self._writer = writer

    def methods(self) -> list[Method]:
        """Returns the gRPC methods of the Access service."""
        acts: dict[str, LeaderAction] = {name: partial(self._change, name) for name in _CHANGES}
        acts |= {"GetAccess": self._get, "ListUsers": _users, "ListRoles": _roles, "ListTokens": _tokens}
        acts["ListRevocations"] = _revocations
        handlers = {name: self._writer.leader.handler(act) for name, act in acts.items()}
        handlers["RevokeCertificate"] = partial(_unless_own, handlers["RevokeCertificate"])
        handlers["ListRevocations"] = partial(self._revoked_keys, handlers["ListRevocations"])
        return methods_of(pb, "Access", handlers | {"WhoAmI": self._who_am_i})

    async def _revoked_keys(self, by_leader: Handler, request: Any, call: Call) -> Any:
        """Serves ListRevocations, from the local table if the request names a namespace.

        That response has the keys that this node itself refuses, but not their names, which may belong to
        other tenants.
        """
        if not request.namespace:
            return await by_leader(request, call)
        authorizer, known = self._context.authorizer, request.known_version
        if authorizer.table.version == known:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(request.wait_ms, WAIT_MS_MAX) / 1000):
                    await authorizer.reached(known + 1)
        version = authorizer.table.version
        if version == known:
            return pb.ListRevocationsResponse(version=version)
        keys = authorizer.revoked.keys | authorizer.mirrored.keys_in(request.namespace)
        return pb.ListRevocationsResponse(version=version, keys=keys)

    async def _who_am_i(self, _: Any, call: Call) -> Any:
        caller = call.caller
        return pb.WhoAmIResponse(
            enabled=self._context.authorizer.enabled,
            user="" if caller.name == ANONYMOUS else caller.name,
            token_id=caller.claim.token_id,
            device=caller.device,
            rights=[
                pb.Right(permission=permission, namespace=namespace, prefix=prefix)
                for permission, namespace, prefix in caller.grants("Access/WhoAmI").permissions
            ],
        )

    async def _get(self, leading: Leading, _: Any) -> pb.GetAccessResponse:
        table = leading.state.access
        return pb.GetAccessResponse(
            enabled=table.enabled,
            version=table.version,
            nodes_behind=self._writer.sync.behind(table.version) if table.rows else (),
            namespaces=_listed(leading, NAMESPACE, ""),
        )

    async def _change(self, name: str, leading: Leading, request: Any) -> Any:
        request.DiscardUnknownFields()  # parts of it are stored
        async with self._writer.lock:
            change = Change(
                leading.state.access, leading.state.namespaces, leading.now_ms, leading.state.level
            )
            fields = _CHANGES[name](change, request)
            if name == "EnableAccess":
                self._writer.check_nodes(need_tls=True)
            if name == "DisableAccess" and change.rows:
                self._writer.check_certificates_required()
            if name == "RevokeCertificate" and change.rows:
                self._writer.check_unused(Revoked([fields["revocation"]]), set(request.hosts))
            change.finish(by_token=bool(leading.call.caller.claim.token_id))
            version = await self._writer.commit(leading, change.rows)
        behind = await self._writer.sync.spread(version, SPREAD_S)
        done = pb.AccessChange(changed=bool(change.rows), nodes_behind=behind)
        return getattr(pb, f"{name}Response")(change=done, **fields)


async def _unless_own(handler: Handler, request: Any, call: Call) -> Any:
    """Refuses to revoke the caller's own certificate, so that an administrator always remains.

    This runs on the node that sees the certificate.
    """
    revocation = changes.revocation_of(request)
    revocation.revoked_ms = system.wall_ms()
    if Revoked([revocation]).find(call.caller.keys) and not call.caller.has_node_secret:
        message = "you are connected with this key: connect with another certificate to revoke it"
        raise error(Reason.CONDITION_FAILED, message)
    return await handler(request, call)


async def _revocations(leading: Leading, _: Any) -> pb.ListRevocationsResponse:
    revocations = leading.state.access.each(REVOKED)
    return pb.ListRevocationsResponse(revocations=sorted(revocations, key=attrgetter("revoked_ms", "key")))


def _listed(leading: Leading, kind: str, name: str) -> list[Any]:
    table = leading.state.access
    if name:
        return [changes.existing(table, kind, name)]
    return sorted(table.each(kind), key=attrgetter("created_ms" if kind == TOKEN else "name"))


async def _users(leading: Leading, request: Any) -> pb.ListUsersResponse:
    return pb.ListUsersResponse(users=_listed(leading, USER, request.name))


async def _roles(leading: Leading, request: Any) -> pb.ListRolesResponse:
    return pb.ListRolesResponse(roles=_listed(leading, ROLE, request.name))


async def _tokens(leading: Leading, request: Any) -> pb.ListTokensResponse:
    return pb.ListTokensResponse(tokens=map(changes.without_hash, _listed(leading, TOKEN, request.id)))
