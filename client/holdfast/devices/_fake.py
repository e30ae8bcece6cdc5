"""The device service of `holdfast.testing`, which runs the nodes' own code on the fake's keys."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from functools import partial
from typing import Any

from holdfast._shared.device_prefixes import DELETED_PREFIX
from holdfast._shared.device_rules import DeviceRules
from holdfast._shared.documents import methods
from holdfast._shared.documents.fleet_changes import change_of
from holdfast._shared.documents.groups import Groups
from holdfast._shared.documents.home import Home
from holdfast._shared.documents.inputs import Inputs
from holdfast._shared.documents.store import SCHEMA_KEY, Store, find, read_bridge_run, save_version
from holdfast._shared.documents.writing import Attempt, Write, decide
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.protocol.rpcs import rpc_of
from holdfast.devices._many import one_by_one
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.types import EventKind
from holdfast.units import EVERYWHERE
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.devices_pb2 import DevicesWatchFleetResponse

_NAMES = {"GetSchema": "get_schema", "SetSchema": "set_schema", "Find": "list", "Import": "update"}


async def carry_out(write: Write, store: Store, kept_version: Callable[[], int] = int) -> Any:
    """Does what the leader of a shard does for a write, with a store whose `ask` takes documents too.

    `kept_version` returns the last version of the device's deleted document, or 0.
    """
    inputs = Inputs(store)
    may_write = True
    while True:
        found = await find(store, write.request.device)
        attempt = Attempt(inputs, store.now_ms, may_write and not found.age_ms, kept_version=kept_version())
        draft = await inputs.supply(partial(decide, write, found, attempt))
        try:
            if draft.change is not None:
                draft.document.key_revision = (await store.ask(draft.operation())).revision
        except HoldfastError as refusal:
            if draft.can_do_without(refusal):
                may_write = False
            elif refusal.reason is not Reason.CONDITION_FAILED:
                raise
        else:
            return write.response(draft)


class FakeDevices:
    """The fake device service, which keeps its documents in a `FakeBackend`.

    It implements `_client.Service` and `store.Store`.
    """

    may_read_all = True
    searches_at_shards = found_tombstone = is_hashed = False
    elapsed_ms = age_ms = 0
    home = Home(0)
    groups = Groups(is_adopted=True)
    lacks_groups = False
    namespace = "NAMESPACE"  # only for commands in messages, which no fake runs

    def __init__(self, backend: Any) -> None:
        self._backend = backend
        self.now_ms: int = backend.now_ms

    @property
    def rules(self) -> DeviceRules:
        return self._backend.device_rules  # type: ignore[no-any-return]

    async def call(self, request: Any, timeout_s: float) -> Any:
        del timeout_s
        method = rpc_of(request).name
        name = _NAMES.get(method, method.lower())
        if method == "Get" and request.view == request.VIEW_DESIRED:
            name = "get_desired"
        elif method == "Update" and request.reset_paths:
            name = "reset"
        await asyncio.sleep(0)
        with self._backend.calling("devices." + name):
            response = await methods.UNARY[method](self, request)
        if method == "SetSchema":
            self._backend.device_rules = DeviceRules(request.schema)
        return response

    async def call_many(self, namespace: str, requests: Sequence[Any], timeout_s: float) -> list[Any]:
        return await one_by_one(self.call, namespace, requests, timeout_s)

    async def counts_once(self, _request: Any, _timeout_s: float) -> bool:
        return False

    async def listable_ranges(self, _namespace: str, prefix: str, _timeout_s: float) -> list[KeyRange]:
        return self.ranges_of(prefix)

    async def watch(self, request: Any) -> AsyncGenerator[Any]:
        waiting = self._backend.watches.waiting
        with self._backend.calling("devices.watch"):
            pass
        while not self._backend.closed:
            response = await methods.missed(self, request)
            if response.point != request.since:
                request.since = response.point
                yield response
            else:
                waiting.append(asyncio.get_running_loop().create_future())
                await waiting[-1]
        raise error(Reason.STOPPED, "the client was closed")

    async def watch_fleet(self, request: Any) -> AsyncGenerator[Any]:
        store = self._backend.store
        watches = self._backend.watches
        with self._backend.calling("devices.watch_fleet"):
            await self.read(SCHEMA_KEY)  # fails if the namespace evicts
        prefix = request.prefix.encode()
        number, _, tag = (request.point or f"{store.revision}/{prefix.hex()}").partition("/")
        if not number.isdecimal() or tag != prefix.hex() or int(number) > store.revision:
            raise invalid("point", "must be `point` of an earlier watch of this fleet")
        revision = int(number)
        while not self._backend.closed:
            if revision < watches.compacted_below:
                raise error(Reason.COMPACTED, "the changes since the point are no longer kept")
            changes = [
                change_of(event.key, event.previous, event.value, event.revision)
                for event in store.events_after(revision)
                if event.key.startswith(prefix) and event.kind is not EventKind.TOUCHED
            ]
            revision = store.revision
            yield DevicesWatchFleetResponse(changes=filter(None, changes), point=f"{revision}/{tag}")
            while revision == store.revision and not self._backend.closed:
                watches.waiting.append(asyncio.get_running_loop().create_future())
                await watches.waiting[-1]
        raise error(Reason.STOPPED, "the client was closed")

    async def read(self, key: bytes) -> tuple[bytes, int]:
        result = await self.ask(pb.Operation(sequence=1, key=key, get=pb.Get()))
        self.found_tombstone = not result.revision and key in self._backend.tombstones
        return result.value, result.revision

    async def ask(self, operation: wire.OperationMessage) -> wire.Result:
        if self._backend.is_evicting:
            raise invalid("namespace", "evicts keys, so it would lose devices: leave out evicts=True")
        result: wire.Result = self._backend.queues.apply(operation, self._backend.now_ms)
        if result.HasField("error"):
            raise wire.failure(result.error, result.revision)
        if operation.key.startswith((DELETED_PREFIX, SCHEMA_KEY)):
            return result
        # A document that is created again needs a later time, even if the clock has not advanced.
        # Otherwise the points of the deleted document would be valid for it.
        created_ms = self._backend.created_ms
        if operation.HasField("compare_and_set") and not operation.compare_and_set.revision:
            created_ms[operation.key] = self.now_ms
        earliest_ms = created_ms.get(operation.key, 0)
        if not result.revision:
            earliest_ms += 1
        self.now_ms = max(1, self._backend.now_ms, earliest_ms)
        return result

    async def write(self, request: Any) -> Any:
        kept_version = partial(self._backend.store.kept_versions.get, request.device.encode(), 0)
        return await carry_out(methods.WRITE_OF[type(request)](request), self, kept_version)

    async def copy_version(self, device: str, version: int) -> None:
        await save_version(self, device, version)

    def old_groups(self) -> Groups:
        return self.groups

    async def bridge_run(self) -> int:
        return await read_bridge_run(self)

    async def take_turn(self) -> None:
        await asyncio.sleep(0)

    def place_of(self, key: bytes) -> bytes:
        return key

    def ranges_of(self, _prefix: str) -> list[KeyRange]:
        return [EVERYWHERE]
