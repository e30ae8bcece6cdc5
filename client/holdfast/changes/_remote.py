"""Sends the calls of `client.changes`, trying the shard's leader first to avoid forwarding."""

from __future__ import annotations

from typing import Any, Final

from holdfast._session import unary
from holdfast._session.seen import span_of
from holdfast._session.session import Session
from holdfast._shared import system
from holdfast._shared.protocol.rpcs import rpc_of
from holdfast.shardmap import ShardMap
from holdfast.units import EVERYWHERE
from holdfast.v1 import changes_pb2, placement_pb2

MAP_EVERY_S: Final = 5.0


class RemoteChanges:
    """The change queue service that sends its calls to a real cluster through a session."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._map_at = system.monotonic() + MAP_EVERY_S

    @property
    def map(self) -> ShardMap:
        """The shard map, refreshed periodically because responses name neither leaders nor new shards."""
        now = system.monotonic()
        if now >= self._map_at:
            self._session.refresh_map()
            self._map_at = now + MAP_EVERY_S
        return self._session.map

    async def call(self, request: Any, timeout_s: float, place: bytes | None = None) -> Any:
        session, rpc = self._session, rpc_of(request)
        await session.wait_for_cluster(timeout_s)
        shard = None if place is None else self.map.at(request.namespace, place)
        data = request.SerializeToString()
        once = isinstance(request, placement_pb2.SetNamespaceRequest)
        is_confirm = isinstance(request, changes_pb2.ChangesConfirmRequest)
        answer = await unary.call(
            session,
            rpc.path,
            data,
            timeout_s,
            node=(shard.leader or shard.replicas[0].node) if shard else 0,
            repeated=(lambda _: data) if is_confirm else None,
            once=once,
            follows=isinstance(request, placement_pb2.ListNamespacesRequest),
        )
        if isinstance(request, changes_pb2.ChangesTakeRequest):  # its page has values, but no token
            session.seen.claims.add_unknown(span_of(request.namespace, EVERYWHERE))
        return rpc.response.FromString(answer)
