"""The state that all requests on a node share: its identity, shards, counters and clocks."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from holdfast._shared.documents.groups import NO_GROUPS, Groups
from holdfast._shared.floor import LEVEL_MIN
from holdfast._shared.text import group_text
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import Shard as MapEntry
from holdfast.token import FIRST_INCARNATION
from holdfast.units import HASH_BYTES

from holdfast_node import limits
from holdfast_node.access.authorizer import Authorizer
from holdfast_node.access.table import AccessTable
from holdfast_node.cache.op import Op
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.listeners import Listeners
from holdfast_node.monitoring.metrics import Traffic
from holdfast_node.node.shard_routing import Routing
from holdfast_node.placement.cluster import MIGRATION_WAITS, START_OR_RECOVER, ids
from holdfast_node.quotas.tenants.tenants import Tenant, Tenants
from holdfast_node.quotas.tenants.watches import Watches
from holdfast_node.requests.call import Call
from holdfast_node.requests.caller import Caller, Credentials
from holdfast_node.requests.outbox import Outboxes
from holdfast_node.requests.stages import Stages
from holdfast_node.requests.unsent import Unsent
from holdfast_node.shard.reads import PrecedingWrites
from holdfast_node.shard.shard import Shard
from holdfast_node.tracing.slow import SlowOperations
from holdfast_node.tracing.spans import Tracer

CUT_OFF = "cut_off"
"""The `field` of the error that `cut_off_refusal` returns."""
FORMING_S = 2.0
"""How long a request waits for the first election of a new cluster."""


@dataclass(slots=True)
class NodeContext:
    """The node that a request has reached.

    Attributes:
        cluster_id: The cluster's ID, for responses.
        node: This node's ID, for responses.
        routing: The shard map and the local replicas of shards.
        traffic: The counters of requests, responses and errors.
        now: The monotonic clock, in seconds. All deadlines use it.
        wall_ms: The wall clock in ms, used only for groups that have no clock of their own yet.
        address_of: Returns the gRPC address of a node, or '' if it is unknown.
        is_connected: Returns whether a node responds on its connection to this one.
        unreachable: The nodes that calls cannot be forwarded to (see reachability.py).
        loss_listeners: The callbacks to run when another node becomes unreachable.
        closing: Whether the node is shutting down, and refuses new requests with STOPPED.
        feature_level: The active feature level.
        incarnation: The cluster's incarnation, or 0 while a new cluster has none yet (see `formed`).
        joined_at: The address that this node gave to the others, if it joined a running cluster.
        stored: The namespace and prefix of each consumer that stores.
        range_guards: The functions that see a range of a shard before it is deleted. Each can refuse that by
            raising HoldfastError.
        check_reserved_keys: Sees each write that may name a key which begins with the byte FF. It can refuse
            that by raising HoldfastError.
        start_device_calls: Passes a batch's device calls to their writer (devices/writer.py). It returns, for
            each shard, what the batch's reads must wait for.
        old_groups: Returns the groups that a namespace's standing rollouts serve until the upgrade is
            finalized (rollouts/adoption.py).
        authorizer: Decides who may do what.
        is_node_proof: Returns whether a member has sent this hash in its hello (see `Caller`).
        direct_address: The address at which clients reach the direct path, or '' if it is off.
        unsent: Accounts for the memory of responses.
        outboxes: Accounts for the memory of events that wait for watchers.
        buffers_share: The share of the usual limit on unanswered requests that applies. It is below 1 while
            memory is short.
        slow: The latest slow operations.
        tracer: The tracer, or None while tracing is off.
        tenants: Shares this node among the namespaces.
    """

    cluster_id: str
    node: int
    routing: Routing[Shard]
    traffic: Traffic
    now: Callable[[], float]
    wall_ms: Callable[[], int]
    address_of: Callable[[int], str]
    closing: bool = False
    is_connected: Callable[[int], bool] = lambda _: True
    unreachable: set[int] = field(default_factory=set)
    loss_listeners: Listeners = field(default_factory=Listeners)
    feature_level: int = LEVEL_MAX
    incarnation: int = FIRST_INCARNATION
    joined_at: str = ""
    stored: tuple[tuple[str, bytes], ...] = ()
    range_guards: list[Callable[[Shard, KeyRange], None]] = field(default_factory=list)
    check_reserved_keys: Callable[[Any, Shard, Op], None] = lambda *_: None
    old_groups: Callable[[str], Groups] = lambda _: NO_GROUPS
    start_device_calls: Callable[[Any, dict[Shard, list[Op]]], dict[Shard, PrecedingWrites]] = field(
        init=False
    )
    authorizer: Authorizer = field(default_factory=lambda: Authorizer(AccessTable()))
    is_node_proof: Callable[[bytes], bool] = lambda _: False
    direct_address: str = ""
    unsent: Unsent = field(default_factory=Unsent)
    outboxes: Outboxes = field(default_factory=Outboxes)
    buffers_share: float = 1.0
    slow: SlowOperations = field(default_factory=SlowOperations)
    tracer: Tracer | None = None
    stages: Stages = field(default_factory=Stages)
    tenants: Tenants = field(init=False)
    _cluster_changed: asyncio.Event = field(default_factory=asyncio.Event)

    def __post_init__(self) -> None:
        self.tenants = Tenants(self.now, lambda name: self.routing.map.at(name, b"") is not None)

    def cut_off_refusal(self, entry: MapEntry) -> HoldfastError | None:
        """Returns NO_QUORUM if this node cannot reach a majority of the group's replicas, or else None."""
        if not self.unreachable:
            return None
        missing = sorted(replica.node for replica in entry.replicas if replica.node in self.unreachable)
        if 2 * len(missing) < len(entry.replicas):
            return None
        return error(
            Reason.NO_QUORUM,
            f"node {self.node} reaches no majority of {group_text(entry.group, entry.namespace)}, because"
            f" it cannot reach {ids(missing)}: call another node, or start those that are down",
            field=CUT_OFF,
        )

    def check_watch(self, watches: Watches, namespace: str, *, resumes: bool) -> None:
        """Raises BUSY if the namespace may not have another watch."""
        shards = (
            self.routing.map.overlapping(namespace, KeyRange(b"", b"")) if resumes and watches.limit else ()
        )
        if refusal := watches.refusal(len(shards)):
            self.count_refusal(namespace, refusal)
            raise refusal

    @contextlib.asynccontextmanager
    async def counted_watch(self, namespace: str, *, resumes: bool) -> AsyncIterator[None]:
        """Counts a call as one watch of the namespace. Raises BUSY if the namespace has too many."""
        watches = self.tenants.of(namespace).watches
        await watches.wait_for_count()
        self.check_watch(watches, namespace, resumes=resumes)
        watches.open()
        try:
            yield
        finally:
            watches.close()

    def hold(self, tenant: Tenant, operations: int, size_bytes: int) -> None:
        """Adds requests to the in-flight totals that `admission.refusal` checks.

        Negative numbers release them.
        """
        traffic = self.traffic
        traffic.in_flight_operations += operations
        traffic.in_flight_bytes += size_bytes
        tenant.held_operations += operations
        tenant.held_bytes += size_bytes

    def call_at(self, when: float, callback: Callable[[], None]) -> None:
        """Schedules `callback` for a time on the clock `now`."""
        asyncio.get_running_loop().call_later(when - self.now(), callback)

    def caller(self, credentials: Credentials) -> Caller:
        """Returns the caller that has presented these credentials."""
        return Caller(self.authorizer, credentials, self.is_node_proof)

    def denial(self, caller: Caller, namespace: str, op: Op) -> HoldfastError | None:
        """Returns the error if the caller has no permission for the operation."""
        try:
            if self.authorizer.is_active:
                caller.check(namespace, op, self.key_offset(namespace))
        except HoldfastError as denial:
            return denial.with_traceback(None)
        return None

    def hold_response(self, call: Call, size_bytes: int) -> None:
        """Counts the memory of a large unary response until it has been sent."""
        if size_bytes > limits.UNARY_FREE_BYTES:
            self.unsent.hold(call, size_bytes, self.now())
            call.on_end(partial(self.unsent.release, call))

    def count_refusal(self, namespace: str, refusal: HoldfastError, operations: int = 1) -> None:
        """Counts a refusal that a client receives.

        `Answers` and the gateway already count the refusals that pass through them.
        """
        self.traffic.namespaces.of(namespace).refused(refusal.reason, refusal.field, operations)

    def key_offset(self, namespace: str) -> int:
        """Returns the number of bytes in a place that precede its key."""
        return 0 if self.routing.hashed_by(namespace) is None else HASH_BYTES

    def set_cluster(self, feature_level: int, incarnation: int) -> None:
        """Stores the cluster's feature level, which only rises, and its incarnation."""
        if self.incarnation:  # otherwise the level was only a guess
            feature_level = max(feature_level, self.feature_level)
        self.feature_level = feature_level
        self.incarnation = incarnation
        self._cluster_changed.set()

    @property
    def knows_cluster(self) -> bool:
        """Whether the node knows the incarnation and the permissions of its cluster."""
        return bool(self.incarnation) and self.authorizer.is_known.is_set()

    @property
    def is_formed(self) -> bool:
        """Whether the node knows its cluster, and the cluster has reached the floor."""
        return self.knows_cluster and not self.awaits_migration

    async def cluster_known(self) -> None:
        """Waits until `knows_cluster` is true, which is enough for probes and for a recovery.

        Raises NO_QUORUM if that takes longer than FORMING_S.
        """
        if not self.knows_cluster:
            await self._wait_until(lambda: self.knows_cluster)

    async def formed(self) -> None:
        """Waits until `is_formed` is true. Raises NO_QUORUM if that takes longer than FORMING_S."""
        if not self.is_formed:
            await self._wait_until(lambda: self.is_formed)

    async def _wait_until(self, is_met: Callable[[], bool]) -> None:
        try:
            async with asyncio.timeout(FORMING_S):
                await self.authorizer.is_known.wait()
                while not is_met():
                    self._cluster_changed.clear()
                    await self._cluster_changed.wait()
        except TimeoutError:
            raise error(Reason.NO_QUORUM, self._why_not_formed()) from None

    @property
    def awaits_migration(self) -> bool:
        """Whether the cluster's data is still that of an older release."""
        return self.feature_level < LEVEL_MIN

    def _why_not_formed(self) -> str:
        if self.awaits_migration:
            return MIGRATION_WAITS
        if self.incarnation:
            return f"this node is waiting for the permissions from the placement group. {START_OR_RECOVER}"
        if self.joined_at:
            return (
                f"node {self.node} has joined, but the others have not reached it at {self.joined_at}: open"
                " that port, or start them"
            )
        return "the cluster is new and waits for a majority of its first nodes: start them"

    def stamp_ms(self, shard: Shard) -> int:
        """Returns the group's time, on which `not_after` is based.

        A new group has no clock until its first leader has learned the time of a majority. That clock will
        start close to this node's wall clock.
        """
        return shard.stamp_ms() or self.wall_ms()
