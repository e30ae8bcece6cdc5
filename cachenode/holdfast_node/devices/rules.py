"""Keeps the rules of a namespace, its schema and its bridge's flag, in line with their two keys.

The placement group stores the rules, and each shard has them in its policy. The keys are their portable form,
which dumps and mirrors use, and all that the data of earlier releases has. The leader of a key's shard
reports when the two disagree, and the placement leader settles that.

Invariants:
- A key that exists becomes the rule. Deleting a key changes no rule, and only SetSchema removes a schema.
- A namespace that has a mirror gets its missing keys back.
- The rules are adopted only after the shards have the versions of their deleted devices.

See docs/internals/devices.md#rules.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from functools import lru_cache
from typing import Any, Final, Protocol
from weakref import WeakValueDictionary

from holdfast._shared.device_prefixes import DELETED_PREFIX
from holdfast._shared.device_rules import DeviceRules, OwningTable
from holdfast._shared.documents import methods
from holdfast._shared.documents.store import SCHEMA_KEY, has_bridge_flag, schema_in, stored_schema
from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast._shared.logged_errors import logged_error
from holdfast.errors import ConditionFailedError, HoldfastError, NoQuorumError, Reason
from holdfast.types import Outcome
from holdfast.units import Units
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1 import devices_pb2 as pb

from holdfast_node.cache.keyspace.record import HEADER_BYTES
from holdfast_node.cache.policy import Role
from holdfast_node.devices import versions
from holdfast_node.devices.store import ClusterStore
from holdfast_node.node.node import NodeCore
from holdfast_node.placement.cluster import Namespace
from holdfast_node.placement.commands import SetNamespace
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.rpc.placement.admin import check_not_restoring
from holdfast_node.rpc.placement.confirmation import confirm_settings
from holdfast_node.rpc.placement.leader import LeaderCalls, Leading
from holdfast_node.shard.shard import Shard

RETRY_S = 1.0
"""The pause after a failure to settle."""
WARN_EVERY = 60
"""The number of failures in a row that cause a warning."""
KEY_WAIT_S: Final = 0.5
"""How long GetSchema waits for the key, if the rule can answer too."""

log = logging.getLogger(__name__)


class Stores(Protocol):
    """The part of the Devices service that the keeper uses."""

    def store(self, namespace: str, call: Call) -> ClusterStore: ...
    def own_store(self, namespace: str) -> ClusterStore: ...
    def in_task(self, work: Coroutine[Any, Any, Any], done: Callable[[Any], None]) -> None: ...


@lru_cache
def _places(units: Units | None) -> dict[bytes, bytes]:
    """Returns the place of each key, in a namespace that is hashed by these units."""
    return {key: units.placed(key) if units else key for key in (SCHEMA_KEY, DELETED_PREFIX)}


def with_keys(rules: DeviceRules, shard: Shard, units: Units | None) -> DeviceRules:
    """Returns the rules as this shard's own keys change them. Those count even before they are settled."""
    get = shard.state.pages.get
    places = shard.entry.range
    schema_place, flag_place = _places(units).values()
    record = get(schema_place) if schema_place in places else None
    if record:
        text = schema_in(record[HEADER_BYTES:])
        if text != rules.schema:
            rules = rules._replace(schema=text)
    if not rules.keeps_versions and flag_place in places and get(flag_place):
        rules = rules._replace(keeps_versions=True)
    return rules


def _keys_of(rules: DeviceRules) -> dict[bytes, bytes]:
    """Returns the keys that express the rules, with their values."""
    keys = {SCHEMA_KEY: rules.schema.encode()} if rules.schema else {}
    if not rules.keeps_versions:
        return keys
    return keys | {DELETED_PREFIX: b""}


def _takes_device_writes(space: Namespace) -> bool:
    is_read_only = space.mirror.is_copy or space.mirror.role == Role.SUPERSEDED
    return not (space.eviction.evicts or is_read_only or space.name == JOBS_NAMESPACE)


def _has_mirror(space: Namespace) -> bool:
    return any(each.is_of_mirror for each in space.consumers)


class _Change:
    """A change of a namespace's rules by the placement leader, which reads or writes the keys meanwhile."""

    def __init__(self, leader: LeaderCalls, leading: Leading, space: Namespace) -> None:
        self._leader = leader
        self.leading = leading
        self.space = space
        self._term = leading.controller.replica.group.term

    async def propose(self, rules: DeviceRules, *, dry_run: bool = False) -> None:
        leading = self.leading
        name = self.space.name
        latest = leading.state.namespaces.get(name)
        if (
            leading.controller.replica.group.term != self._term
            or not latest
            or latest.home != self.space.home
        ):
            raise self._leader.not_leading()  # what it knows of the keys may be outdated
        check_not_restoring(leading, name)
        if rules != self.space.device_rules:
            await self._leader.propose(leading, SetNamespace(name, device_rules=rules), dry_run)


class RuleKeeper:
    """Changes and settles the rules, and serves GetSchema. Its methods raise HoldfastError."""

    def __init__(self, context: NodeContext, core: NodeCore, leader: LeaderCalls, stores: Stores) -> None:
        self._context = context
        self._core = core
        self._leader = leader
        self._stores = stores
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._settling: set[str] = set()
        core.agent.unsettled_rules = self._unsettled
        core.settle_rules = self._start_settling

    async def get_schema(self, store: ClusterStore, request: Any) -> pb.DevicesGetSchemaResponse:
        """The placement leader knows the latest rules. Without it, this node's own will do."""

        async def at_leader(leading: Leading, _: Any) -> pb.DevicesGetSchemaResponse:
            space = leading.state.namespaces.get(request.namespace)
            return pb.DevicesGetSchemaResponse(schema=space.device_rules.schema if space else "")

        if store.rules.is_adopted:
            text = None
            with suppress(TimeoutError, NoQuorumError):
                async with asyncio.timeout(KEY_WAIT_S):
                    text = await stored_schema(store)
        else:
            text = await stored_schema(store)
        if text is None and not store.age_ms:
            answer: pb.DevicesGetSchemaResponse | None = await self._leader.if_led(
                at_leader, request, store.call
            )
            text = answer.schema if answer is not None else store.rules.schema
        return pb.DevicesGetSchemaResponse(schema=text or "")

    async def set_schema(self, request: pb.DevicesSetSchemaRequest, call: Call) -> Any:
        """Returns once the schema binds every later write, and so does the flag of a bridge."""
        return await self._leader.at_leader(self._set_schema, request, call)

    async def _set_schema(self, leading: Leading, request: pb.DevicesSetSchemaRequest) -> Any:
        store = self._stores.store(request.namespace, leading.call)
        async with self._changing(store) as change:
            rules = change.space.device_rules
            keeps_versions = rules.keeps_versions or await has_bridge_flag(store)
            rules = rules._replace(schema=request.schema, keeps_versions=keeps_versions)
            await change.propose(rules, dry_run=True)
            response = await methods.set_schema(store, request)
            try:
                await change.propose(rules)
            except HoldfastError as failure:
                raise failure.under(Outcome.UNKNOWN) from None  # the key may yet become the rule
        await confirm_settings(leading, request.namespace, self._context.now)
        return response

    async def set_table(self, leading: Leading, namespace: str, job: str, table: OwningTable | None) -> str:
        """At the placement leader, sets or removes a job's table as the owner, unless another job's is.

        Returns the job that had the ownership, or "" if none had, once the rule binds every later write.
        """
        assert table is None or table.job == job, "a job sets only its own table"
        async with self._changing(self._stores.store(namespace, leading.call)) as change:
            rules = change.space.device_rules
            earlier = rules.table.job if rules.table else ""
            if earlier not in ("", job):
                return earlier
            await change.propose(rules._replace(table=table))
        if earlier or table:
            await confirm_settings(leading, namespace, self._context.now)
        return earlier

    @asynccontextmanager
    async def _changing(self, store: ClusterStore) -> AsyncIterator[_Change]:
        """Keeps other changes of a namespace's rules out."""
        lock = self._locks.setdefault(store.namespace, asyncio.Lock())
        await store.wait_for(lock)
        try:
            yield _Change(self._leader, *await self._current(store))
        finally:
            lock.release()

    async def _current(self, store: ClusterStore) -> tuple[Leading, Namespace]:
        leading = await self._leader.confirmed(store.call)
        if leading is None:
            raise self._leader.not_leading()
        space = leading.state.namespaces.get(store.namespace)
        if space is None:
            raise self._context.routing.unknown_namespace(store.namespace)
        return leading, space

    # ---- settling ----

    def _unsettled(self) -> tuple[str, ...]:
        spaces = self._core.namespaces.values() if self._context.is_formed else ()
        return tuple(space.name for space in spaces if _takes_device_writes(space) and self._disagrees(space))

    def _disagrees(self, space: Namespace) -> bool:
        """Returns whether a shard that this node leads has one of the keys, and the rules need to change."""
        rules = space.device_rules
        routing = self._context.routing
        units = routing.hashed_by(space.name)
        for key, place in _places(units).items():
            shard = routing.locate(space.name, place)
            if isinstance(shard, HoldfastError) or not shard.group.is_leader:
                continue
            is_missing = _has_mirror(space) and key in _keys_of(rules) and not shard.state.pages.get(place)
            if is_missing or not rules.is_adopted or with_keys(rules, shard, units) != rules:
                return True
        return False

    def _start_settling(self, namespace: str) -> None:
        if namespace not in self._settling:
            self._settling.add(namespace)
            self._stores.in_task(self._try_settling(namespace), lambda _: self._settling.remove(namespace))

    async def _try_settling(self, namespace: str) -> None:
        """It tries for a while, so that a lasting failure is logged only once a minute."""
        assert namespace in self._settling, "it is noted, so that no second task begins"
        for attempts_left in reversed(range(WARN_EVERY)):
            try:
                return await self._settle(namespace)
            except HoldfastError as failure:
                if failure.reason in (Reason.NOT_LEADER, Reason.UNKNOWN_NAMESPACE):
                    break
                if not attempts_left:  # the next report asks again
                    log.warning(
                        "devices.rules_unsettled namespace=%s problem=%r", namespace, logged_error(failure)
                    )
            await asyncio.sleep(RETRY_S)
        return None

    async def _settle(self, name: str) -> None:
        _, before = await self._current(self._stores.own_store(name))
        if not _takes_device_writes(before):
            return
        if not before.device_rules.is_adopted:
            await self._adopt_versions(name)
        store = self._stores.own_store(name)
        async with self._changing(store) as change:
            space = change.space
            rules = change.space.device_rules
            if (space.home, rules.is_adopted) != (before.home, before.device_rules.is_adopted):
                return  # it has been restored or recovered meanwhile
            text = await stored_schema(store)
            keeps_versions = rules.keeps_versions or await has_bridge_flag(store)
            if text is not None:
                rules = rules._replace(schema=text)
            rules = rules._replace(keeps_versions=keeps_versions, is_adopted=True)
            await change.propose(rules)
            if _has_mirror(space):
                for key, value in _keys_of(rules).items():
                    with suppress(ConditionFailedError):
                        await store.ask(cache.Operation(key=key, put=cache.Put(value=value, if_absent=True)))
        if not before.device_rules.is_adopted:
            await confirm_settings(change.leading, name, self._context.now)
            log.info("devices.rules_adopted namespace=%s", name)

    async def _adopt_versions(self, name: str) -> None:
        store = self._stores.own_store(name)
        async with self._changing(store) as change:
            if await has_bridge_flag(store):  # without it, the shards would drop versions beyond their limit
                await change.propose(change.space.device_rules._replace(keeps_versions=True))
        # After this, every delete leaves its version in its own shard.
        await confirm_settings(change.leading, name, self._context.now)
        await versions.adopt_copies(self._stores.own_store, name)
