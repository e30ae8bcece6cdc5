"""Checks the indexed paths of a namespace, and keeps a namespace with devices from evicting keys."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from holdfast._shared import indexed_paths
from holdfast._shared.device_prefixes import DEFLATED, PLAIN
from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1.placement_pb2 import CreateNamespaceRequest, Namespace, SetNamespaceRequest

from holdfast_node.devices.store import ClusterStore
from holdfast_node.limits import SCAN_ITEMS_MAX
from holdfast_node.node.node import NodeCore
from holdfast_node.placement import cluster
from holdfast_node.requests.call import Call
from holdfast_node.requests.messages import invalid
from holdfast_node.requests.methods import Handler
from holdfast_node.rpc.guards import Guards

_KEEPING: Final = (Namespace.EVICTION_UNSPECIFIED, Namespace.EVICTION_NOEVICT)


def evicts_devices(namespace: str) -> HoldfastError:
    """Returns the error for a call about devices in a namespace that evicts keys."""
    return invalid(
        "namespace",
        f"{namespace} evicts keys, so it would lose devices. Name one with EVICTION_NOEVICT, make one with"
        " `holdfast namespace create NAME --hashed --noevict`, or run"
        f" `holdfast namespace set {namespace} --noevict`",
    )


def device_guards(core: NodeCore, store_of: Callable[[str, Call], ClusterStore]) -> Guards:
    return {
        "Placement/CreateNamespace": _create_namespace,
        "Placement/SetNamespace": partial(_set_namespace, core, store_of),
    }


async def _create_namespace(proceed: Handler, request: CreateNamespaceRequest, call: Call) -> Any:
    paths = request.namespace.indexed_paths
    if paths:
        paths[:] = indexed_paths.checked(paths, "namespace.indexed_paths")
    return await proceed(request, call)


async def _set_namespace(
    core: NodeCore,
    store_of: Callable[[str, Call], ClusterStore],
    proceed: Handler,
    request: SetNamespaceRequest,
    call: Call,
) -> Any:
    paths = request.indexed_paths.paths
    if paths:
        paths[:] = indexed_paths.checked(paths, "indexed_paths")
    space = core.namespaces.get(request.name)
    if request.eviction not in _KEEPING and space and not space.eviction.evicts and not call.is_forwarded:
        await _check_no_devices(space, store_of(request.name, call))
    return await proceed(request, call)


async def _check_no_devices(space: cluster.Namespace, store: ClusterStore) -> None:
    """Raises unless it is certain that the namespace has no devices."""
    if space.device_rules.table:
        raise _refusal(space.name, "follows a table of devices")
    try:
        device = await _first_device(store)
    except HoldfastError as failure:
        message = (
            f"namespace {space.name} is unchanged, because its keys could not all be checked for devices,"
            f" which eviction would lose: {failure.message}. A large namespace needs a longer timeout"
        )
        raise error(failure.reason, message, field="eviction") from None
    if device is not None:
        raise _refusal(space.name, f"holds devices, such as {device[:80].decode(errors='replace')!r}")


def _refusal(namespace: str, why: str) -> HoldfastError:
    message = (
        f"namespace {namespace} {why}, so it cannot evict keys. Keep caches in another namespace, which"
        " `holdfast namespace create NAME` makes"
    )
    return error(Reason.CONDITION_FAILED, message, field="eviction")


async def _first_device(store: ClusterStore) -> bytes | None:
    """Returns the name of any device, or None once all keys have been examined."""
    start = b""
    while True:
        scan: Any = {"range": {}, "limit": SCAN_ITEMS_MAX, "from": start}
        page = (await store.ask(cache.Operation(sequence=1, scan=scan))).page
        for item in page.items:
            if item.value.startswith((PLAIN, DEFLATED)):
                return item.key
        if not page.next:
            return None
        start = page.next
