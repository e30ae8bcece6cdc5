"""Keeps what a deleted namespace or a removed node was entitled to from the next one of its name.

The permissions and access settings of a namespace outlast its deletion, because a namespace is deleted before
its backup is restored. They end when any other namespace takes the name, before that one exists.

All functions run on the placement leader, and raise HoldfastError.
"""

from __future__ import annotations

from collections.abc import Sequence

from holdfast._shared.network.revoked import host_key, issued_ms_of

from holdfast_node.access.changes import Change
from holdfast_node.access.identity import host_of
from holdfast_node.access.table import DELETED, Rows
from holdfast_node.node.access_sync import SPREAD_S
from holdfast_node.placement.cluster import Namespace, Node
from holdfast_node.rpc.placement.access_service import AccessWriter
from holdfast_node.rpc.placement.leader import Leading
from holdfast_node.rpc.placement.node_view import NodeView


async def before_deletion(writer: AccessWriter, leading: Leading, name: str) -> None:
    """Records which namespace the permissions on this name belong to, if there are any."""
    async with writer.lock:
        namespace = leading.state.namespaces.get(name)
        if namespace is not None and _change(leading).forget_namespace(name):
            await writer.commit(leading, {DELETED + name: b"%d" % namespace.home})


async def before_creation(writer: AccessWriter, leading: Leading, name: str, *, dry_run: bool) -> str:
    """Removes what an earlier namespace of this name has left, and returns a note on that, or ''."""
    async with writer.lock:
        return await _take_name(writer, leading, name, inherits=False, dry_run=dry_run)


async def before_restore(writer: AccessWriter, leading: Leading, namespace: Namespace) -> str:
    """Does the same as `before_creation`, unless the backup is of the namespace that was deleted.

    The caller holds the writer's lock. Without a record of a deletion, the roles may be from this backup.
    """
    deleted = leading.state.access.rows.get(DELETED + namespace.name)
    is_same = deleted in (None, b"%d" % namespace.home)
    return await _take_name(writer, leading, namespace.name, inherits=is_same, dry_run=False)


async def _take_name(
    writer: AccessWriter, leading: Leading, name: str, *, inherits: bool, dry_run: bool
) -> str:
    if name in leading.state.namespaces:
        return ""
    change = _change(leading)
    removed = [] if inherits else change.forget_namespace(name)
    if DELETED + name in leading.state.access.rows:
        change.rows[DELETED + name] = b""
    if not dry_run:
        await _commit(writer, leading, change.rows)
    if not removed:
        return ""
    return (
        f"Warning: what was set for an earlier namespace {name} does not apply to this one, and is removed:"
        f" {'; '.join(removed)}. `holdfast role grant` gives permissions again"
    )


async def after_removal(writer: AccessWriter, leading: Leading, node: Node, views: Sequence[NodeView]) -> str:
    """Revokes the certificates of a removed node that no member uses, and returns a note on that, or ''.

    `views` are from before the removal. They lack the node's key if it has been down since this node started.
    """
    others = [view for view in views if view.id != node.id]
    if node.expected or not any(view.keys for view in others):  # it has never joined, or there is no TLS
        return ""
    own = next((view.keys for view in views if view.id == node.id), ())
    host = host_of(node.address)
    async with writer.lock:
        change = _change(leading)
        # A certificate that names other members may be one that they are about to load.
        other_hosts = {host_of(view.address) for view in others} - {host}
        is_shared = any(host_key(each) in own for each in other_hosts)
        if own and not is_shared and all(view.keys and own[0] not in view.keys for view in others):
            change.revoke(own[0], f"node {node.id} at {node.address}")
        # A member on that host whose certificate is unknown could otherwise be locked out.
        if all(view.keys for view in others if host_of(view.address) == host):
            in_use = [issued_ms_of(view.keys) or 0 for view in others if host_key(host) in view.keys]
            change.revoke_issued(min([leading.now_ms + 1, *in_use]), host=host)
        await _commit(writer, leading, change.rows)
    if not change.rows:
        return ""
    return f"The earlier certificates of {host} are revoked, unless another node uses them"


def _change(leading: Leading) -> Change:
    return Change(leading.state.access, leading.state.namespaces, leading.now_ms)


async def _commit(writer: AccessWriter, leading: Leading, rows: Rows) -> None:
    if rows:
        version = await writer.commit(leading, rows)
        await writer.sync.spread(version, SPREAD_S)
