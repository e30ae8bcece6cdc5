"""Gives one call of Devices access to a namespace's keys.

It implements `holdfast._shared.documents.store.Store`.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, NamedTuple
from weakref import WeakValueDictionary

from holdfast._shared.device_rules import NO_RULES, DeviceRules
from holdfast._shared.documents.groups import NO_GROUPS, Groups
from holdfast._shared.documents.home import Home
from holdfast._shared.documents.store import read_bridge_run
from holdfast._shared.documents.walk import shard_ranges
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange, position
from holdfast.token import Token
from holdfast.types import Level
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.types_pb2 import LEVEL_LINEARIZABLE
from msgspec.structs import replace

from holdfast_node.cache.policy import NO_MIRROR, Mirror
from holdfast_node.devices.forwarding import forward_write
from holdfast_node.devices.repeats import operation_of
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL
from holdfast_node.requests.call import Call, Step
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.request import RequestSpec, Success, for_gets
from holdfast_node.shard.origin import Origin

RUN_VALID_S = 0.5
"""How long the MQTT bridge's run number is cached."""
RUN_RETRY_S = 5.0
"""The delay before it is read again after a timeout."""
RUN_TIMEOUT_S = 1.0
"""The timeout for reading it.

The bridge's key may be in another shard, whose failure must not hold up reads of documents.
"""
LARGE_BYTES = 4096
LARGE_PAUSE_S = 0.001
LARGE_COPIED_BYTES: Final = 4 * LARGE_BYTES
"""Takes the place of LARGE_BYTES for a read of the settings, which are copied and not parsed."""
UNKNOWN_AGE_MS: Final = 2**32 - 1
"""The age that is reported when it is unknown, because another cluster may now be the primary."""
_LINEARIZABLE: Final = pb.Get(level=LEVEL_LINEARIZABLE)


class Shared(NamedTuple):
    """The state that all calls of Devices share.

    Attributes:
        in_task: Runs a coroutine, and passes its result or error to a callback.
        large: The lock held by the call whose turn it is to work on a large document.
        scanning: For each call, how many of its scans are under way or wait for their turn.
        searched: For each group, the lock of the scan that is under way. So a shard's leader gets one at a
            time from this node, however many calls are searching.
        runs: The run of each namespace's bridge, with the time until which it is valid.
    """

    context: NodeContext
    gateway: Gateway
    in_task: Callable[[Coroutine[Any, Any, Any], Callable[[Any], None]], None]
    copy_version: Callable[[ClusterStore, str, int], Awaitable[None]]
    large: asyncio.Lock
    scanning: Counter[ClusterStore]
    searched: WeakValueDictionary[int, asyncio.Lock]
    runs: dict[str, tuple[float, int]]


class ClusterStore:
    """Reads and writes keys through the gateway, for a call whose permissions have been checked.

    Attributes:
        large_bytes: The size above which `make_way` takes a turn.
    """

    searches_at_shards = True
    large_bytes = LARGE_BYTES

    def __init__(
        self,
        shared: Shared,
        namespace: str,
        call: Call,
        home: Home,
        rules: DeviceRules = NO_RULES,
        groups: Groups = NO_GROUPS,
    ) -> None:
        self._context = shared.context
        self._gateway = shared.gateway
        self.in_task = shared.in_task
        self._copy_version = shared.copy_version
        self._large = shared.large
        self._runs = shared.runs
        self._scanning = shared.scanning
        self._searched = shared.searched
        self.namespace = namespace
        self.caller = call.caller.cleared(namespace, call.clearance)
        self.call = call
        self._answered_at = call.began
        self._has_begun = self._is_large = False
        self._is_admitted = call.is_admitted
        self.found_tombstone = False
        self.now_ms = 0
        self.home = home
        self.rules = rules
        self.age_ms = 0
        self.groups = groups
        self._followed = b""
        self._origin: Origin | None = None  # The origin of the latest result for the followed key.

    @property
    def lacks_groups(self) -> bool:
        return not self.groups.is_adopted and self._context.feature_level >= SAFE_DEFAULTS_LEVEL

    @property
    def is_hashed(self) -> bool:
        return self._context.routing.hashed_by(self.namespace) is not None

    @property
    def may_read_all(self) -> bool:
        is_open = not self._context.authorizer.enabled
        return is_open or b"" in self.call.caller.permissions_to(self.namespace).read

    @property
    def elapsed_ms(self) -> int:
        return int(1000 * (self._answered_at - self.call.began))

    async def wait_for(self, lock: asyncio.Lock) -> None:
        """Acquires the lock, or raises DEADLINE if the call's deadline passes first."""
        try:
            async with asyncio.timeout(self.call.deadline - self._context.now()):
                await lock.acquire()
        except TimeoutError:
            now = self._context.now()
            self._context.slow.add_wait(self.namespace, "device", "DEADLINE", self._answered_at, now)
            raise error(Reason.DEADLINE, "the deadline passed while the call waited behind others") from None

    async def make_way(self, size_bytes: int) -> None:
        """Lets other work run before this call processes `size_bytes` of JSON, if that will be slow.

        Several large calls in a row would otherwise cause elections.
        """
        if self._is_large or size_bytes > self.large_bytes:
            self._is_large = True
            await self.take_turn()

    async def take_turn(self) -> None:
        await self.wait_for(self._large)
        try:
            await asyncio.sleep(LARGE_PAUSE_S)
        finally:
            self._large.release()

    def step(self) -> Call:
        """Returns a call for one operation. Ending that call releases the memory of its response."""
        step = Step(self.call, self.caller, self._context.now())
        step.is_admitted = self._is_admitted
        step.metadata = self.call.metadata
        if not self._has_begun:  # the first operation accounts for the wait in the queue
            self._has_begun = True
            step.waits_since = self.call.waits_since
        if step.deadline <= step.began or self.call.is_over:
            raise error(Reason.DEADLINE, "the deadline passed before the call had finished")
        return step

    def follow(self, key: bytes) -> None:
        """Makes `token` cover the later reads and writes of this key."""
        self._followed = key

    def origin(self, *, is_narrow: bool) -> Origin | None:
        """Returns the node and log position that last served the key passed to `follow`.

        `is_narrow` omits the shard's bounds, because they name other devices.
        """
        if self._origin is None or not is_narrow:
            return self._origin
        start = position(self.namespace, self.place_of(self._followed))
        return replace(self._origin, span=(start, start + b"\0"))

    def token(self, *, is_narrow: bool) -> bytes:
        """Returns an encoded session token that covers the latest access to the key passed to `follow`."""
        origin = self.origin(is_narrow=is_narrow)
        if origin is None:
            return b""
        return wire.token_bytes(
            Token(self._context.cluster_id, [origin.token_entry], self._context.incarnation)
        )

    def _record_origin(self, key: bytes, origin: Origin, *, is_primary: bool) -> None:
        self._is_admitted = True
        self.now_ms = origin.stamp_ms or self._context.wall_ms()
        self._answered_at = self._context.now()
        if self._followed and key == self._followed:
            self._origin = origin
        if is_primary:
            self.age_ms = 0
        else:
            self.age_ms = max(self.age_ms, origin.age_ms or UNKNOWN_AGE_MS)
        if (self.age_ms > 0) is not self.home.is_mirror:  # the shard may know of a promotion before this node
            self.home = self.home._replace(is_mirror=self.age_ms > 0)

    async def read(self, key: bytes) -> tuple[bytes, int]:
        return await self.read_at(key, for_gets(self.namespace, _LINEARIZABLE), NO_MIRROR)

    async def read_at(self, key: bytes, options: RequestSpec, mirror: Mirror) -> tuple[bytes, int]:
        """Reads a key's value and revision at the requested level.

        `mirror` is the namespace's mirror setting, as far as this node knows it.
        """
        step = self.step()
        try:
            answer = await self._gateway.ask(options, step, key)
        finally:
            step.end()
        origin = answer.origin
        result = answer.raw
        self._record_origin(
            key, origin, is_primary=is_from_primary(origin, options.operation.get.level, mirror)
        )
        value = result.value or b""
        self.found_tombstone = bool(result.deleted)
        await self.make_way(len(value))
        return value, result.revision

    async def ask(self, operation: pb.Operation) -> pb.Result:
        if not operation.HasField("scan"):
            return await self._ask(operation)
        self._scanning[self] += 1
        try:
            lock = self._lock_of(operation.scan)
            await self.wait_for(lock)
            try:
                if len(self._scanning) > 1:  # searches that start together would share one pass of the loop
                    await self.take_turn()
                return await self._ask(operation)
            finally:
                lock.release()
        finally:
            self._scanning[self] -= 1
            if not self._scanning[self]:
                del self._scanning[self]

    def _lock_of(self, scan: pb.Scan) -> asyncio.Lock:
        known = self._context.routing.map
        keys = scan.range
        places = known.units_of(self.namespace).places_of(KeyRange.of_prefix(keys.prefix or keys.start))
        start = getattr(scan, "from")
        if places and not start:
            start = places.start
        entry = known.at(self.namespace, start)
        return self._searched.setdefault(entry.group if entry else 0, asyncio.Lock())

    async def _ask(self, operation: pb.Operation) -> pb.Result:
        step = self.step()
        try:
            answer = await self._gateway.ask(RequestSpec(self.namespace, operation), step)
        finally:
            step.end()
        self._record_origin(operation.key, answer.origin, is_primary=not age_of(answer.origin))
        result = answer.result
        if operation.HasField("scan"):
            await self.make_way(result.ByteSize())
        return result

    def start_write(self, spec: RequestSpec, done: Callable[[Any], None]) -> None:
        """Sends a device's operation to its writer. `done` gets the response or a HoldfastError.

        Raises HoldfastError if the operation is invalid.
        """
        step = self.step()
        field = spec.operation.WhichOneof("kind") or ""
        key = getattr(spec.operation, field).device.encode()

        def finish(outcome: Success | HoldfastError) -> None:
            step.end()
            if isinstance(outcome, Success):
                self._record_origin(key, outcome.origin, is_primary=True)  # a response states its own age
                done(getattr(outcome.result, field))
            else:
                done(outcome)

        forward_write(self._context, self._gateway, spec, step, finish)

    async def write(self, request: Any) -> Any:
        future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        spec = RequestSpec(self.namespace, operation_of(request))
        self.start_write(spec, lambda outcome: None if future.done() else future.set_result(outcome))
        outcome = await future
        if isinstance(outcome, HoldfastError):
            raise outcome
        return outcome

    async def copy_version(self, device: str, version: int) -> None:
        await self._copy_version(self, device, version)

    async def bridge_run(self) -> int:
        if (
            self.age_ms
        ):  # a mirror knows no connections, and another shard's age must not count for a document
            return 0
        now = self._context.now()
        until, run = self._runs.get(self.namespace, (0.0, 0))
        if now >= until:
            try:
                async with asyncio.timeout(RUN_TIMEOUT_S):
                    until = now + RUN_VALID_S
                    run = await read_bridge_run(self)
            except TimeoutError:
                until = now + RUN_RETRY_S
                run = 0
            except HoldfastError:
                return 0
            self._runs[self.namespace] = until, run
        return run

    def old_groups(self) -> Groups:
        return self._context.old_groups(self.namespace)

    def place_of(self, key: bytes) -> bytes:
        units = self._context.routing.hashed_by(self.namespace)
        if units is None:
            return key
        return units.placed(key)

    def ranges_of(self, prefix: str) -> list[KeyRange]:
        return shard_ranges(self._context.routing.map, self.namespace, prefix)


def age_of(origin: Origin) -> int:
    """Returns how stale the data of a linearizable read may be, which is 0 at the primary."""
    if origin.level <= Level.LINEARIZABLE:
        return 0
    return origin.age_ms or UNKNOWN_AGE_MS


def is_from_primary(origin: Origin, requested_level: int, mirror: Mirror) -> bool:
    """Returns whether a read was served by the primary of its namespace.

    A cluster that is not the primary lowers the level to BOUNDED, or to ANY without an age. If the read
    requested such a weak level anyway, the result relies on what this node knows of the namespace's mirror
    role.
    """
    if origin.level <= Level.SESSION:
        return True
    if origin.level > requested_level or mirror.is_copy:
        return False
    return origin.age_ms is not None or not mirror.role
