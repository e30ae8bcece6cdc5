"""The handlers of holdfast.v1.Rollouts. permissions.py has checked the caller; methods.py does the work."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final, cast
from weakref import WeakValueDictionary

from holdfast._shared.documents.groups import GroupStore
from holdfast._shared.documents.inputs import Inputs
from holdfast._shared.job_keys import JOBS_NAMESPACE, PARTS, WORKERS
from holdfast._shared.protocol.arguments import check_name, checked_namespace
from holdfast.errors import InvalidError, Reason, error
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.v1 import cache_pb2, placement_pb2
from holdfast.v1 import rollouts_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.policy import NO_MIRROR
from holdfast_node.devices.guards import evicts_devices
from holdfast_node.devices.store import ClusterStore
from holdfast_node.devices.writer import DeviceWriter
from holdfast_node.jobs.listing import read_jobs
from holdfast_node.node.node import NodeCore
from holdfast_node.placement.namespaces import NAMESPACES_MAX
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Handler, Method, methods_of
from holdfast_node.rollouts.methods import Methods
from holdfast_node.rollouts.plans import check_scope
from holdfast_node.rollouts.records import Records, listed
from holdfast_node.rollouts.starting import Host
from holdfast_node.rollouts.steps import Allowed, write_of

NAMES: Final = ("Start", "Get", "List", "Change", "Excuse", "Survey", "Step")
POLL_S: Final = 0.05
ENDED_SHARES_MIN: Final = 16
"""The minimum number of shares into which the storage for jobs is divided.

The ended rollouts of a namespace get one share, and those of all namespaces at most half of the storage.
"""


class RolloutsService:
    """Checks the namespace of each Rollouts call, and passes the call to `Methods`."""

    def __init__(
        self,
        context: NodeContext,
        core: NodeCore,
        store: Callable[[str, Call], ClusterStore],
        group_store: Callable[[str, Call], GroupStore],
        create_namespace: Handler,
    ) -> None:
        self._context = context
        self._core = core
        self._store = store
        self._group_store = group_store
        self._create_namespace = create_namespace
        self._turns = WeakValueDictionary[str, asyncio.Lock]()

    def methods(self) -> list[Method]:
        """Returns the gRPC methods of the Rollouts service."""
        return methods_of(pb, "Rollouts", {name: partial(self._serve, name.lower()) for name in NAMES})

    async def _serve(self, method: str, request: Any, call: Call) -> Any:
        context = self._context
        await context.formed()
        if method == "list" and request.all_namespaces:
            return await self._list_all(request, call)
        namespace = checked_namespace(request.namespace or DEFAULT_NAMESPACE)
        request.namespace = namespace
        if method != "list":
            check_name(request.name, "name", "rollout name")
        if method == "start":
            check_scope(request, context.feature_level)
        store = await self.opened(namespace, call, to_start=method == "start")
        return await getattr(Methods(*self.parts_for(store)), method)(request)

    async def opened(self, namespace: str, call: Call, *, to_start: bool) -> ClusterStore:
        """Returns the store of a namespace that exists. With `to_start`, it can also have new rollouts."""
        if to_start and call.timeout_s is None:  # the usual 5 s are too short for a large fleet
            call.deadline = call.began + limits.TIMEOUT_MS_MAX / 1000
        store = self._store(namespace, call)
        await store.read(b"\xff")  # shows whether the namespace exists, and is the primary
        if to_start:
            self._check_namespace(namespace, is_primary=not store.age_ms)
        return store

    def parts_for(self, store: ClusterStore) -> tuple[ClusterStore, Records, GroupStore, Host]:
        """Returns the arguments of `Methods` for the call of a store."""
        namespace = store.namespace
        call = store.call
        records = Records(self._store(JOBS_NAMESPACE, call), namespace)
        host = Host(partial(self._prepare, call), partial(self._home, namespace), partial(self._turn, store))
        return store, records, self._group_store(namespace, call), host

    @asynccontextmanager
    async def _turn(self, store: ClusterStore) -> AsyncIterator[None]:
        lock = self._turns.setdefault(store.namespace, asyncio.Lock())
        await store.wait_for(lock)
        try:
            yield
        finally:
            lock.release()

    def add_steps_to(self, writer: DeviceWriter) -> None:
        """Lets the node's writer of documents apply the steps of rollouts."""
        writer.write_of[cache_pb2.DeviceStep] = partial(write_of, allow=self._allow)

    async def _allow(
        self, step: cache_pb2.DeviceStep, inputs: Inputs, rules: str, checked_ms: int
    ) -> Allowed:
        store = cast("ClusterStore", inputs.store)
        return await Methods(*self.parts_for(store)).allow(step, inputs, rules, checked_ms)

    def _home(self, namespace: str) -> int:
        space = self._core.namespaces.get(namespace)
        if space is None:
            raise error(Reason.LAGGING, f"namespace {namespace} has just been created or deleted: try again")
        return space.home

    async def _list_all(self, request: pb.RolloutsListRequest, call: Call) -> pb.RolloutsListResponse:
        grants = call.caller.grants("Rollouts/List")
        jobs = self._store(JOBS_NAMESPACE, call)
        names = set(filter(grants.administers, self._core.namespaces))
        if not names:
            return pb.RolloutsListResponse()
        stored = await read_jobs(jobs, [*PARTS, WORKERS])
        entries = (each for each in stored.entries if each.job.namespace in names)
        return pb.RolloutsListResponse(rollouts=await listed(entries, stored.workers.running, request.limit))

    def _check_namespace(self, namespace: str, *, is_primary: bool) -> None:
        space = self._core.namespaces.get(namespace)
        if not is_primary:
            mirror = space.mirror if space else NO_MIRROR
            raise error(Reason.READ_ONLY, mirror.refusal_text())
        if namespace == JOBS_NAMESPACE:
            raise messages.invalid("namespace", f"{namespace} cannot have devices: use the fleet's namespace")
        if space is not None and space.eviction.evicts:
            raise evicts_devices(namespace)

    async def _prepare(self, call: Call, dry_run: bool) -> int:
        """Creates the namespace of jobs, and waits until this node knows it. This is `Host.prepare`."""
        if JOBS_NAMESPACE not in self._core.namespaces:
            try:
                named = placement_pb2.Namespace(name=JOBS_NAMESPACE)
                request = placement_pb2.CreateNamespaceRequest(namespace=named, dry_run=dry_run)
                await self._create_namespace(request, call)
            except InvalidError as exc:
                # The name is refused if it exists, or if the limit on namespaces is reached.
                others = self._core.namespaces.keys() - {JOBS_NAMESPACE}
                if exc.field != "namespace.name" or len(others) >= NAMESPACES_MAX:
                    raise
            if dry_run:
                return 0
        while JOBS_NAMESPACE not in self._core.namespaces:
            if self._context.now() > call.deadline:
                raise error(Reason.DEADLINE, f"this node does not know the namespace {JOBS_NAMESPACE} yet")
            await asyncio.sleep(POLL_S)
        space = self._core.namespaces[JOBS_NAMESPACE]
        if space.eviction.evicts:
            why = "was not made for jobs, and could lose them: move its keys away, and delete it"
            raise messages.invalid("namespace", f"{JOBS_NAMESPACE} {why}")
        return space.budget_bytes // max(ENDED_SHARES_MIN, 2 * len(self._core.namespaces))
