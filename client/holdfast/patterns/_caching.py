"""Flags cache-only writes, so that write-behind does not copy them to the database.

`holdfast warm` uses this module too.

Nodes announce to clients which prefixes a consumer stores. Only writes under such a prefix get the flag
`cached`. So all others stay plain puts.
"""

from __future__ import annotations

import copy
from typing import Any

from holdfast._bulk.ranges import Backend
from holdfast._session.call import Answer
from holdfast._shared.protocol import wire
from holdfast.client import Client


def caching(client: Client) -> Client:
    """Returns a client for one write that write-behind must not copy to the database.

    The write can be a put, compare-and-set, increment or txn. It fails with `retry.is_unstored` while the key
    has a change that is not in the database yet.
    """
    backend = client._backend
    if backend.stored_prefixes(client.namespace) == () and not backend.may_lack_news:
        return client
    flagging = copy.copy(client)
    flagging._backend = _Flagging(backend)  # type: ignore[assignment]  # these writes only submit
    return flagging


async def is_stored(client: Client, key: bytes) -> bool:
    """Returns whether a change consumer writes this key to a database.

    It first waits for the client to connect, and so may raise HoldfastError.
    """
    await client._backend.wait_for_cluster(client.timeout_s)
    return key.startswith(client._backend.stored_prefixes(client.namespace) or ())


class _Flagging:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    async def submit(
        self, namespace: str, where: bytes, key: bytes, kind: wire.Kind, level: Any, timeout_s: float
    ) -> Answer:
        await self._backend.wait_for_cluster(timeout_s)
        prefixes = self._backend.stored_prefixes(namespace) or ()
        if where.startswith(prefixes) or self._backend.may_lack_news:
            kind = wire.as_cached(kind)
        return await self._backend.submit(namespace, where, key, kind, level, timeout_s)
