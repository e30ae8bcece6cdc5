"""Requests about users, roles, tokens and the history of a key. Answers are JSON fields."""

from __future__ import annotations

from typing import Any

from holdfast.v1 import access_pb2, cache_pb2
from holdfast.v1.access_pb2_grpc import AccessStub
from holdfast.v1.cache_pb2_grpc import CacheStub

from holdfast_cli.placement.connection import PlacementConnection
from holdfast_cli.placement.messages import json_fields


class AccessClient(PlacementConnection):
    """Use as an async context manager."""

    services = (AccessStub, CacheStub)

    async def ask(self, method: str, fields: dict[str, Any], *, writes: bool) -> dict[str, Any]:
        """Calls a method with the fields of its request."""
        request = getattr(cache_pb2 if method == "History" else access_pb2, f"{method}Request")(**fields)
        return json_fields(await (self.change if writes else self.query)(method, request))
