"""What jobs and their commands need of a client beyond the public names of the SDK."""

from __future__ import annotations

from typing import Any, Final

from holdfast import Client
from holdfast._session import unary
from holdfast.v1 import access_pb2, mirrors_pb2, placement_pb2, rollouts_pb2

_MODULES: Final = {
    "Access": access_pb2,
    "Mirrors": mirrors_pb2,
    "Placement": placement_pb2,
    "Rollouts": rollouts_pb2,
}


def client_of(client: Client, namespace: str) -> Client:
    """A client of another namespace on the same connections. Do not close it."""
    return Client(client._backend, client._watches, namespace=namespace, timeout_s=client.timeout_s)


async def call(
    client: Client, method: str, *, timeout_s: float = 0, at: bytes | None = None, **fields: Any
) -> Any:
    """Calls SERVICE/METHOD, which must be safe to repeat, with these fields. Raises HoldfastError.

    at: a place in the client's namespace, whose leader is asked first.
    """
    session: Any = client._backend
    service, _, name = method.partition("/")
    module = _MODULES[service]
    types = module.DESCRIPTOR.services_by_name[service].methods_by_name[name]
    request = getattr(module, types.input_type.name)(**fields).SerializeToString()
    shard = None if at is None else session.map.at(client.namespace, at)
    answer = await unary.call(
        session,
        f"/holdfast.v1.{method}",
        request,
        timeout_s or client.timeout_s,
        node=shard.leader if shard else 0,
        waits_s=2 * fields.get("wait_ms", 0) / 1000,
    )
    return getattr(module, types.output_type.name).FromString(answer)
