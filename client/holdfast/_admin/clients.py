"""What the worker and the command line need of a `Client` beyond its public names."""

from __future__ import annotations

from typing import cast

from holdfast._admin.methods import Admin, Method, Request, Response
from holdfast._session import unary
from holdfast._session.session import Session
from holdfast.client import Client


def client_of(client: Client, namespace: str) -> Client:
    """A client of another namespace on the same connections. Do not close it."""
    return Client(client._backend, client._watches, namespace=namespace, timeout_s=client.timeout_s)


def admin_of(client: Client, *, place: bytes | None = None) -> Admin:
    """Calls any node that the client knows, and repeats failed calls: only for calls that are safe to repeat.

    place: in the client's namespace; the leader of its shard is asked first.
    """
    return _SessionAdmin(client, place)


class _SessionAdmin(Admin):
    def __init__(self, client: Client, place: bytes | None) -> None:
        self._session = cast("Session", client._backend)
        self._namespace, self._place = client.namespace, place
        self.timeout_s = client.timeout_s

    async def call(
        self, method: Method[Request, Response], request: Request, *, timeout_s: float | None = None
    ) -> Response:
        shard = None if self._place is None else self._session.map.at(self._namespace, self._place)
        answer = await unary.call(
            self._session,
            method.path,
            request.SerializeToString(),
            timeout_s or self.timeout_s,
            node=shard.leader if shard else 0,
            waits_s=2 * getattr(request, "wait_ms", 0) / 1000,  # a long poll
        )
        return method.response.FromString(answer)
