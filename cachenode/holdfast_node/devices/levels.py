"""Serves Devices.Get at the read levels SESSION, BOUNDED and ANY.

Invariant: no write is based on such a read. A Get that must write is served as LINEARIZABLE. That applies to
a fetch, and to the first Get of a copied document, which fixes its version.
"""

from __future__ import annotations

from holdfast._shared.documents import methods
from holdfast._shared.documents.document import Document
from holdfast._shared.retry import MIRROR
from holdfast.errors import Reason, error
from holdfast.types import Level
from holdfast.v1 import cache_pb2, types_pb2
from holdfast.v1 import devices_pb2 as pb

from holdfast_node.cache.bounds import DecodeError, checked_level
from holdfast_node.cache.policy import Mirror
from holdfast_node.devices.store import ClusterStore
from holdfast_node.requests import messages
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.request import RequestSpec, for_gets


def options_of(request: pb.DevicesGetRequest, context: NodeContext) -> RequestSpec:
    """Returns the read options that say how fresh the document must be. Raises INVALID or BAD_TOKEN."""
    try:
        level, bound_ms, _ = checked_level("", request.level, request.bound_ms, False)
    except DecodeError as exc:
        raise messages.refusal_of(exc) from None
    encoded = request.token if level == Level.SESSION else b""
    if level == Level.SESSION:
        messages.check_token_size(encoded)
        token = messages.token_of(encoded, context.cluster_id, context.incarnation)
        if not (token.entries or types_pb2.Token.FromString(encoded).cluster_id):
            level = Level.LINEARIZABLE
            encoded = b""
    options = cache_pb2.Get(level=types_pb2.Level.ValueType(level), bound_ms=bound_ms)
    return for_gets(request.namespace, options, encoded)


async def get(
    store: ClusterStore, request: pb.DevicesGetRequest, options: RequestSpec, mirror: Mirror
) -> pb.DevicesGetResponse:
    """Reads a device's document at the requested level.

    `mirror` is the namespace's mirror setting, as far as this node knows it.
    """
    if options.operation.get.level != types_pb2.LEVEL_LINEARIZABLE and not request.fetch:
        value, revision = await store.read_at(request.device.encode(), options, mirror)
        document = Document(request.device, value, revision, store.now_ms, store.home)
        document.groups = store.groups
        if not document.has_leapt:
            return await methods.response_to_get(store, request, document)
    response = await methods.get(store, request)
    if 0 < request.bound_ms < store.age_ms:
        message = (
            f"the namespace is not the primary, and up to {store.age_ms} ms behind;"
            f" the bound is {request.bound_ms} ms"
        )
        raise error(Reason.LAGGING, message, field=MIRROR)
    return response
