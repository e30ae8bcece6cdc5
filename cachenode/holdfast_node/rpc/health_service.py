"""The standard health service, grpc.health.v1, for probes and for clients that check before they call.

The servicer of grpcio reports SERVING before the first check and never removes a name. Here, for a removed
name, Check answers NOT_FOUND and Watch SERVICE_UNKNOWN, as the protocol requires.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from grpc_health.v1 import health_pb2

from holdfast_node.monitoring.health import HealthReporter
from holdfast_node.requests.call import Call, Code, StatusError
from holdfast_node.requests.methods import Method, methods_of

_Response = health_pb2.HealthCheckResponse
_STATUSES = {True: _Response.SERVING, False: _Response.NOT_SERVING, None: _Response.SERVICE_UNKNOWN}


def methods(health: HealthReporter, others: Iterable[Method]) -> list[Method]:
    """Returns the methods of the health service.

    `others` are the node's other methods, whose services report the node's status.
    """
    services = {"grpc.health.v1.Health", *(method.path.split("/")[1] for method in others)}

    def status_of(name: str) -> Any:
        return _STATUSES[health.statuses.get("" if name in services else name)]

    async def check(request: Any, _: Call) -> Any:
        if (status := status_of(request.service)) == _Response.SERVICE_UNKNOWN:
            raise StatusError(Code.NOT_FOUND, f"no service {request.service!r:.200} here")
        return _Response(status=status)

    async def watch(request: Any, call: Call) -> None:
        sent = None
        while True:
            changed, status = health.changed, status_of(request.service)
            if status != sent:
                await call.send(_Response(status=status))
                sent = status
            await changed.wait()

    return methods_of(health_pb2, "Health", {"Check": check, "Watch": watch})
