"""For scripted gRPC servers that stand in for another node."""

from __future__ import annotations

from typing import Any

import grpc
from holdfast.errors import HoldfastError
from holdfast_node.rpc import errors


async def abort(context: Any, error: HoldfastError) -> None:
    """Ends a call of a grpc.aio server with the status that a node gives this error."""
    status = errors.status_of(error)
    await context.abort(grpc.StatusCode[status.code.name], status.message, status.trailers)
