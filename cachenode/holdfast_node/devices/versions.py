"""Moves the versions of deleted devices between their shards and the keys below DELETED_PREFIX.

A write uses the version in its own shard's tombstone. The key is its copy, which backups and mirrors carry.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from holdfast._shared.device_prefixes import DELETED_PREFIX
from holdfast._shared.documents.store import adopt_version, save_version
from holdfast.errors import HoldfastError
from holdfast.v1 import cache_pb2 as cache

from holdfast_node.devices.store import ClusterStore
from holdfast_node.node.node import NodeCore

WAIT_S: Final = 0.5
"""The longest that a delete waits for its copy."""
AT_ONCE: Final = 256
RETRY_S: Final = 1.0
BACKLOG_MAX: Final = 500_000
"""The most copies that wait for each namespace, at about 100 bytes each."""

OwnStore = Callable[[str], ClusterStore]
InTask = Callable[[Coroutine[Any, Any, Any], Callable[[Any], None]], None]


class VersionCopies:
    """Writes the copies. Those whose shard is down wait in this process until it is back."""

    def __init__(self, core: NodeCore, own_store: OwnStore, in_task: InTask) -> None:
        self._core = core
        self._own_store = own_store
        self._in_task = in_task
        self._backlogs: dict[tuple[str, int], dict[str, int]] = {}  # by namespace and home

    async def write(self, store: ClusterStore, device: str, version: int) -> None:
        """This is `Store.copy_version`."""
        backlog_key = store.namespace, store.home.number
        if backlog_key not in self._backlogs:
            with suppress(TimeoutError, HoldfastError):
                async with asyncio.timeout(min(WAIT_S, (store.call.deadline - store.call.began) / 4)):
                    return await save_version(store, device, version)
        if backlog_key not in self._backlogs:
            self._backlogs[backlog_key] = {}
            self._in_task(self._catch_up(*backlog_key), lambda _: None)
        if len(self._backlogs[backlog_key]) < BACKLOG_MAX:
            self._backlogs[backlog_key][device] = version
        return None

    async def _catch_up(self, namespace: str, home: int) -> None:
        backlog = self._backlogs[namespace, home]
        while backlog and namespace in self._core.namespaces:
            store = self._own_store(namespace)
            if store.home.number != home:
                break
            batch = {device: backlog.pop(device) for device in list(islice(backlog, AT_ONCE))}
            saving = (save_version(store, *each) for each in batch.items())
            failures = await asyncio.gather(*saving, return_exceptions=True)
            for (device, version), failure in zip(batch.items(), failures, strict=True):
                if failure:
                    backlog.setdefault(device, version)
            pause_s = RETRY_S if any(failures) else 0
            await asyncio.sleep(pause_s)
        assert self._backlogs[namespace, home] is backlog, "each backlog has one task, which alone ends it"
        del self._backlogs[namespace, home]


async def adopt_copies(own_store: OwnStore, namespace: str) -> None:
    """Gives each shard the versions of its deleted devices, as the copies have them."""
    start = b""
    while True:
        store = own_store(namespace)
        scan: Any = {"range": {"prefix": DELETED_PREFIX}, "limit": AT_ONCE, "from": start}
        page = (await store.ask(cache.Operation(sequence=1, scan=scan))).page
        adopting = (adopt_version(item.key, item.value, store.ask) for item in page.items)
        for failure in filter(None, await asyncio.gather(*adopting, return_exceptions=True)):
            raise failure
        start = page.next
        if not start:
            return
