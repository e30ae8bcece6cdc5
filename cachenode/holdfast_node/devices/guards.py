"""Checks the indexed paths of a namespace, and warns when a change would make it evict documents."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from holdfast._shared import indexed_paths
from holdfast._shared.device_prefixes import DEFLATED, PLAIN
from holdfast.errors import HoldfastError
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1.placement_pb2 import CreateNamespaceRequest, Namespace, SetNamespaceRequest

from holdfast_node.devices.store import ClusterStore
from holdfast_node.node.node import NodeCore
from holdfast_node.requests.call import Call
from holdfast_node.requests.methods import Handler
from holdfast_node.rpc.guards import Guards

SAMPLE_KEYS, SAMPLE_S = 100, 1.0
"""How many keys are examined for a document, and for how long at most."""
_KEEPING: Final = (Namespace.EVICTION_UNSPECIFIED, Namespace.EVICTION_NOEVICT)


def device_guards(core: NodeCore, store_of: Callable[[str, Call], ClusterStore]) -> Guards:
    return {
        "Placement/CreateNamespace": _create_namespace,
        "Placement/SetNamespace": partial(_set_namespace, core, store_of),
    }


async def _create_namespace(proceed: Handler, request: CreateNamespaceRequest, call: Call) -> Any:
    if paths := request.namespace.indexed_paths:
        paths[:] = indexed_paths.checked(paths, "namespace.indexed_paths")
    return await proceed(request, call)


async def _set_namespace(
    core: NodeCore,
    store_of: Callable[[str, Call], ClusterStore],
    proceed: Handler,
    request: SetNamespaceRequest,
    call: Call,
) -> Any:
    if paths := request.indexed_paths.paths:
        paths[:] = indexed_paths.checked(paths, "indexed_paths")
    space, has_devices = core.namespaces.get(request.name), False
    if request.eviction not in _KEEPING and space and not space.eviction.evicts and not call.is_forwarded:
        sampling = Call(call.caller, call.began, min(SAMPLE_S, (call.deadline - call.began) / 4))
        rules = space.device_rules
        has_devices = bool(rules.schema or rules.table or core.indexes.figures(request.name))
        with suppress(HoldfastError):  # a shard that is down must not keep the setting from changing
            has_devices = has_devices or await _has_devices(store_of(request.name, sampling))
    response = await proceed(request, call)
    if has_devices:
        response.explanation += (
            f". Warning: namespace {request.name} holds devices. While it evicts keys, it may lose their"
            f" documents, and refuses all their calls. To go back, run `holdfast namespace set {request.name}"
            " --noevict`"
        )
    return response


async def _has_devices(store: ClusterStore) -> bool:
    start, left = b"", SAMPLE_KEYS
    while left > 0:
        scan: Any = {"range": {}, "limit": left, "from": start}
        page = (await store.ask(cache.Operation(sequence=1, scan=scan))).page
        if any(item.value.startswith((PLAIN, DEFLATED)) for item in page.items):
            return True
        start, left = page.next, left - len(page.items) if page.next else 0
    return False
