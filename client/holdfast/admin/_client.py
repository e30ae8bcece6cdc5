"""`holdfast.admin.connect` and its client, which wraps `holdfast._admin` in plain Python types."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import asdict
from typing import Final, Literal, Self, TypeVar

from holdfast._admin import polling
from holdfast._admin.connection import SILENCE_S, Connection
from holdfast._admin.failures import UnreachableError
from holdfast._admin.methods import Admin, Method, Request, Response
from holdfast._connect import Connecting, Settings, check_settings
from holdfast._process.home_loop import HomeLoop
from holdfast._shared import retry
from holdfast._shared.any_node import call_any
from holdfast._shared.network.settings import Tls
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.argument_types import flag, invalid, octets
from holdfast._shared.protocol.arguments import checked_namespace, key_bytes
from holdfast._shared.protocol.shard_messages import shard_of
from holdfast._shared.status.overview import PLANS_MAX
from holdfast._shared.text import seconds_text
from holdfast.admin._arguments import check_guarantees, checked_list, id_of, number, seconds, set_settings
from holdfast.admin._results import Limits, Namespace, Node, Plan, namespace_of, node_of, plan_of
from holdfast.errors import HoldfastError, InvalidError, NoQuorumError, Reason, error
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.shardmap import Shard
from holdfast.types import Level, Outcome
from holdfast.v1 import placement_pb2 as pb

log = logging.getLogger("holdfast")

MAP_POLL_S: Final = 0.02
_POLICY: Final = retry.Policy(repeats_unknown=False, always_pauses=True)
_Configure = TypeVar("_Configure", pb.CreateNamespaceRequest, pb.SetNamespaceRequest)
_Configured = TypeVar("_Configured", pb.CreateNamespaceResponse, pb.SetNamespaceResponse)


class AdminClient:
    """Administers a cluster. Create it with `holdfast.admin.connect`.

    Methods raise the errors of `holdfast.errors`. A change is never sent again once it may have been applied:
    after an UnknownOutcomeError, check the state before you retry. A shard is named by its `Shard.group`.

    If a new cluster replaces the one that the client connected to, the client switches to it. A change or a
    wait that was meant for the old cluster then fails with ConditionFailedError.
    """

    def __init__(self, settings: Settings) -> None:
        self._home, self._settings = HomeLoop(), settings
        self._connection = Connection(
            settings.addresses, settings.timeout_s, settings.credentials, settings.api_token
        )

    # ---- namespaces ----

    async def create_namespace(
        self,
        name: str,
        *,
        exist_ok: bool = False,
        eviction: str | None = None,
        limits: Limits | None = None,
        budget_bytes: int | None = None,
        replicas: int | None = None,
        strict_ttl: bool = False,
        leases: bool = False,
        compression: bool = True,
        indexed_paths: str | Iterable[str] = (),
        hashed: bool = False,
        shards: int | Literal["auto"] | None = None,
        cuts: Iterable[str | bytes] = (),
        unit_parts: int = 0,
        unit_separator: str | bytes = b"/",
    ) -> Namespace:
        """Creates a namespace and returns it as soon as clients can use it.

        ```python
        await admin.create_namespace("fleet", eviction="noevict", hashed=True, shards="auto")
        ```

        Args:
            name: 1 to 64 characters from a-z, 0-9, '.', '_' and '-', starting and ending with a letter or
                digit.
            exist_ok: If the namespace already exists, return it with its current settings. The call still
                fails if the namespace lacks a requested guarantee: `"noevict"`, `"expiring"`,
                `strict_ttl`, `compression=False`, `hashed` or the units.
            eviction: The eviction policy. The default, `"expiring"`, evicts only keys that have a TTL, and
                refuses writes if the others fill the namespace. A policy such as `"lru"` evicts any key.
                With `"noevict"`, which locks and devices need, a full namespace refuses writes instead.
            limits: The resources that the namespace may use. By default there are no limits.
            budget_bytes: The memory for the keys of each shard. Defaults to the cluster's setting.
            replicas: The number of replicas of each shard, if there are enough nodes. Defaults to 3.
            strict_ttl: Never return a key that has expired.
            leases: Serve linearizable reads under a lease, which is faster but depends on the nodes' clocks.
            compression: Let nodes compress values. Compression dictionaries can retain fragments of deleted
                values.
            indexed_paths: Up to 8 fields of devices, such as `"reported/firmware"`, by which they are found
                and counted without a scan. Labels need no entry.
            hashed: Distribute keys by the hash of their unit instead of keeping them in order.
            shards: The initial number of shards of a hashed namespace, or `"auto"` for one per node. Defaults
                to 1.
            cuts: The keys at which additional shards begin, in a namespace that is not hashed.
            unit_parts: How many leading parts of a key form its unit, or 0 for the whole key. A unit is never
                split across shards.
            unit_separator: The byte that separates the parts of a key.

        Raises:
            InvalidError: The namespace already exists, or an argument is invalid.
        """
        wanted = _placed_namespace(name, hashed, unit_parts, unit_separator)
        policy = "default" if eviction is None else eviction
        set_settings(
            wanted, policy, limits, budget_bytes, replicas, strict_ttl, leases, compression, indexed_paths
        )
        count, starts = _first_shards(shards, cuts, hashed=hashed)
        flag(exist_ok, "exist_ok")
        request = pb.CreateNamespaceRequest(
            namespace=wanted, shards=count, cuts=starts, shard_per_node=not count
        )
        return await self._create_namespace(request, wanted, exist_ok=exist_ok)

    async def _create_namespace(
        self, request: pb.CreateNamespaceRequest, wanted: pb.Namespace, *, exist_ok: bool
    ) -> Namespace:
        """Sends a checked request, and waits until the nodes know the namespace."""
        cluster, name = self._connection, wanted.name
        try:
            namespace = await self._configure(Admin.create_namespace, request)
        except InvalidError as exc:
            listed = await self._namespaces(cluster) if exc.field == "namespace.name" else []
            existing = next((each for each in listed if each.name == name), None)
            if existing is None:  # there are too many namespaces, or it was deleted concurrently
                raise
            if not exist_ok:
                raise invalid("name", f"{exc.message}: pass exist_ok=True to accept that") from None
            check_guarantees(namespace := existing, wanted)
        await self._wait_for_nodes(cluster, name, exists=True)
        return namespace

    async def get_namespace(self, name: str) -> Namespace | None:
        """Returns a namespace, or None if it does not exist or the user has no permission on it."""
        checked_namespace(name)
        return next((each for each in await self.list_namespaces() if each.name == name), None)

    async def list_namespaces(self) -> list[Namespace]:
        """Returns the namespaces on which the user has any permission, sorted by name."""
        return await self._namespaces(None)

    async def _namespaces(self, cluster: Connection | None) -> list[Namespace]:
        answer = await self._call(Admin.list_namespaces, pb.ListNamespacesRequest(), cluster)
        return sorted(map(namespace_of, answer.namespaces), key=lambda each: each.name)

    async def change_namespace(
        self,
        name: str,
        *,
        eviction: str | None = None,
        limits: Limits | None = None,
        budget_bytes: int | None = None,
        replicas: int | None = None,
        strict_ttl: bool | None = None,
        leases: bool | None = None,
        compression: bool | None = None,
        indexed_paths: str | Iterable[str] | None = None,
    ) -> Namespace:
        """Changes the given settings of a namespace, and returns the updated namespace.

        The arguments have the same meaning as in `create_namespace`, and None leaves a setting unchanged.
        `limits` replaces all existing limits, and `indexed_paths` all paths.

        Raises:
            InvalidError: No setting was given, or an argument is invalid.
        """
        request = pb.SetNamespaceRequest(name=checked_namespace(name))
        set_settings(
            request, eviction, limits, budget_bytes, replicas, strict_ttl, leases, compression, indexed_paths
        )
        if limits is not None:
            request.drop_limits.extend(limit for limit, value in asdict(limits).items() if value is None)
        if request == pb.SetNamespaceRequest(name=name):
            raise invalid("settings", "nothing to change: pass one, such as limits= or replicas=")
        return await self._configure(Admin.set_namespace, request)

    async def delete_namespace(self, name: str) -> None:
        """Permanently deletes a namespace and all its keys.

        If something still depends on the namespace, the call is refused and the error names it.
        """
        request = pb.DeleteNamespaceRequest(name=checked_namespace(name), confirm=name)
        cluster = self._connection
        await self._call(Admin.delete_namespace, request, cluster)
        await self._wait_for_nodes(cluster, name, exists=False)

    async def _configure(self, method: Method[_Configure, _Configured], request: _Configure) -> Namespace:
        """Applies namespace settings, and logs the cluster's warning if there is one."""
        answer = await self._call(method, request, self._connection)
        if warning := answer.explanation.partition("Warning: ")[2]:
            log.warning("%s", warning)
        return namespace_of(answer.namespace)

    # ---- nodes and shards ----

    async def list_nodes(self) -> list[Node]:
        """Returns all nodes of the cluster, sorted by id."""
        answer = await self._call(Admin.list_nodes, pb.ListNodesRequest())
        return sorted(map(node_of, answer.nodes), key=lambda node: node.id)

    async def list_shards(self, namespace: str | None = None) -> list[Shard]:
        """Returns the shards of a namespace in range order, or by default the shards of all namespaces.

        Raises:
            RefusedError: The namespace does not exist, or the user has no permission on it (reason
                `UNKNOWN_NAMESPACE`).
        """
        request = pb.GetMapRequest(namespace="" if namespace is None else checked_namespace(namespace))
        shards = list(wire.shard_map((await self._call(Admin.get_map, request)).map).shards)
        if namespace and not shards:
            message = f"there is no namespace {namespace!r}, or the user has no permission on it"
            raise error(Reason.UNKNOWN_NAMESPACE, message, field="namespace")
        return shards

    async def get_successors(self, shard: int) -> list[Shard]:
        """Returns the shards that have the keys of a shard today, after its splits, merges and moves.

        The result is the shard itself if its id is current, and is empty if its namespace was deleted.

        Raises:
            InvalidError: No shard has this id, and none of the last 500 plans has replaced it.
        """
        request = pb.GetSuccessorsRequest(group=id_of(shard, "shard", "group"))
        return [shard_of(each) for each in (await self._call(Admin.get_successors, request)).shards]

    async def split_shard(self, shard: int, *, at: str | bytes | None = None) -> Plan:
        """Starts splitting a shard in two, and returns the plan without waiting for it.

        ```python
        shards = await admin.list_shards("shop")
        plan = await admin.split_shard(shards[0].group, at="m")
        await admin.wait_for_plan(plan.id)
        ```

        Args:
            shard: The shard's `group`.
            at: The first key of the second shard. It cannot be used in a hashed namespace. By default the
                shard is split into halves of equal size in bytes.
        """
        request = pb.SplitShardRequest(group=id_of(shard, "shard", "group"), middle=True)
        if at is not None:
            request.key = key_bytes(at, "at")  # replaces `middle`, which is in the same oneof
        return plan_of((await self._call(Admin.split_shard, request)).plan)

    async def merge_shards(self, shard: int, other: int) -> Plan:
        """Starts merging two adjacent shards, and returns the plan without waiting for it.

        The cluster first waits for other plans of these shards, and moves them to the same nodes. If they are
        merged or being merged already, that plan is returned.
        """
        first, second = id_of(shard, "shard", "group"), id_of(other, "other", "group")
        request = pb.MergeShardsRequest(group=first, other=second)
        answer = await self._call(Admin.merge_shards, request)
        for warning in answer.warnings:
            log.warning("%s", warning)
        return plan_of(answer.plan)

    async def move_shard(self, shard: int, nodes: Iterable[int]) -> Plan:
        """Starts moving a shard to other nodes, and returns the plan without waiting for it.

        Args:
            shard: The shard's `group`.
            nodes: The ids of all nodes that should hold the shard afterwards. The first becomes the leader.
                They may not reduce the shard below its namespace's `replicas`.
        """
        ids = [number(node, "nodes") for node in checked_list(nodes, "nodes", "node ids")]
        if not ids:
            raise invalid("nodes", "needs the id of at least one node")
        request = pb.MoveShardRequest(group=id_of(shard, "shard", "group"), nodes=ids)
        return plan_of((await self._call(Admin.move_shard, request)).plan)

    async def transfer_leader(self, shard: int, node: int | None = None) -> int:
        """Transfers a shard's leadership to another replica, and returns the new leader's node id.

        Args:
            shard: The shard's `group`.
            node: The id of the new leader. Defaults to the most up-to-date replica.
        """
        request = pb.TransferLeaderRequest(
            group=id_of(shard, "shard", "group"),
            to_node=0 if node is None else number(node, "node"),
            timeout_ms=max(1, int(800 * self._connection.timeout_s)),  # the node's refusal has more detail
        )
        return (await self._call(Admin.transfer_leader, request)).leader

    # ---- plans ----

    async def list_plans(self, *, include_ended: bool = False) -> list[Plan]:
        """Returns the running plans, newest first, including those that the cluster started itself.

        With `include_ended`, the most recently ended plans follow them.
        """
        request = pb.ListPlansRequest(ended=flag(include_ended, "include_ended"), limit=PLANS_MAX)
        return [plan_of(each) for each in (await self._call(Admin.list_plans, request)).plans]

    async def get_plan(self, plan: int) -> Plan:
        """Returns the plan with this id. Raises `InvalidError` if the cluster does not know it."""
        request = pb.GetPlanRequest(id=id_of(plan, "plan", "id"))
        return plan_of((await self._call(Admin.get_plan, request)).plan)

    async def wait_for_plan(self, plan: int, *, timeout_s: float | None = None) -> Plan:
        """Waits until a plan is done, and returns it.

        Args:
            plan: The plan's id.
            timeout_s: How long to wait. By default there is no limit.

        Raises:
            ConditionFailedError: The plan was cancelled, and the shards are unchanged.
            DeadlineError: The plan was not seen to end in time. The timeout does not stop the plan.
        """
        ended = await self._wait_until_ended(self._connection, plan, seconds(timeout_s, "timeout_s"))
        if ended.phase != "done":
            why = ended.progress or "no reason given"
            outcome = "were not merged" if ended.kind == "merge" else "are unchanged"
            raise error(Reason.CONDITION_FAILED, f"plan {plan} was cancelled: {why}; the shards {outcome}")
        return ended

    async def cancel_plan(self, plan: int, *, timeout_s: float | None = None) -> Plan:
        """Cancels a plan, and returns it once the cancellation is complete. The shards stay unchanged.

        Args:
            plan: The plan's id.
            timeout_s: How long to wait. By default there is no limit.

        Raises:
            ConditionFailedError: The plan had already ended, or had progressed too far to be cancelled.
            UnknownOutcomeError: The plan was not seen to end in time.
        """
        request, timeout_s = (
            pb.CancelPlanRequest(id=id_of(plan, "plan", "id")),
            seconds(timeout_s, "timeout_s"),
        )
        cluster = self._connection
        await self._call(Admin.cancel_plan, request)
        try:
            ended = await self._wait_until_ended(cluster, plan, timeout_s)
        except HoldfastError as exc:  # a refusal would claim that the request had no effect
            raise error(exc.reason, exc.message, outcome=Outcome.UNKNOWN) from None
        if ended.phase != "cancelled":
            raise error(Reason.CONDITION_FAILED, f"plan {plan} is done: it was too late to cancel it")
        return ended

    async def _wait_until_ended(self, cluster: Connection, plan: int, timeout_s: float | None) -> Plan:
        request = pb.GetPlanRequest(id=id_of(plan, "plan", "id"))

        async def read() -> Plan | None:
            if self._home.is_closed:
                return None
            return plan_of((await self._call(Admin.get_plan, request, cluster)).plan)

        self._home.check()
        try:
            async with asyncio.timeout(timeout_s) as limit:
                latest = await polling.poll(
                    read, lambda latest: latest is None or latest.has_ended, timeout_s=timeout_s or 0.0
                )
        except TimeoutError:
            if not limit.expired():
                raise
            raise error(
                Reason.DEADLINE, f"plan {plan} was not seen to end in {seconds_text(timeout_s or 0)}"
            ) from None
        return latest or await self.get_plan(plan)  # `get_plan` raises because the client is closed

    # ---- the connection ----

    async def aclose(self) -> None:
        """Closes the connections. Plans continue. May be called more than once."""
        if not (self._home.is_closed or self._home.is_inherited):
            self._home.close()
            await self._connection.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def __repr__(self) -> str:
        return f"<AdminClient of {','.join(self._connection.endpoints)}>"

    async def _call(
        self, method: Method[Request, Response], request: Request, cluster: Connection | None = None
    ) -> Response:
        """Calls a method, and retries transient refusals, such as during an election, until the timeout.

        `cluster` is the connection on which a multi-step operation began. Only a standalone query may move to
        a cluster that has replaced that one.
        """
        self._home.check()
        is_change, timeout_s = method.changes(request), self._connection.timeout_s
        cluster = cluster or (self._connection if is_change else None)

        async def send(_address: str, left_s: float) -> Response:
            self._follow(cluster)
            try:
                return await self._attempt(self._connection, method, request, max(left_s, SILENCE_S))
            except HoldfastError as exc:
                if self._home.is_closed and exc.reason is Reason.STOPPED:
                    raise error(Reason.STOPPED, "the client was closed", outcome=exc.outcome) from None
                raise

        def endpoints() -> list[str]:  # the connection chooses among them itself
            return [] if self._home.is_closed else ["any"]

        return await call_any(endpoints, send, _POLICY, timeout_s, is_write=is_change)

    def _follow(self, cluster: Connection | None) -> None:
        """Switches to the new cluster if the client's cluster has been replaced.

        Raises ConditionFailedError if the call was meant for `cluster` and that is no longer current.
        """
        self._connection = self._connection.successor() or self._connection
        if cluster is not None and cluster is not self._connection:
            old, new = cluster.pin.cluster, self._connection.pin.cluster
            raise error(
                Reason.CONDITION_FAILED,
                f"this call was meant for {old and old.origin}, which has been replaced by"
                f" {new and new.origin}. Call again if it is meant for the new cluster too",
            )

    async def _attempt(
        self, connection: Connection, method: Method[Request, Response], request: Request, left_s: float
    ) -> Response:
        query_s = min(left_s, connection.timeout_s)
        try:
            if method.changes(request):
                # A change is sent to one node only, so first find a responsive node with a query. A frozen
                # node or a dead idle connection would leave the outcome of the change unknown.
                await self._learn(connection, await connection.get_map(pb.GetMapRequest(), timeout_s=query_s))
                # The change gets the full timeout, because cutting it short leaves its outcome unknown.
                return await connection.call(method, request)
            answer = await connection.call(method, request, timeout_s=query_s)
            if isinstance(answer, pb.ListNamespacesResponse) and answer.warning:
                raise error(Reason.NO_QUORUM, answer.warning)  # the node's own copy may lack namespaces
        except NoQuorumError:  # perhaps only this node is cut off
            connection.endpoints = [*connection.endpoints[1:], connection.endpoints[0]]
            raise
        return answer

    async def _learn(self, connection: Connection, known: pb.GetMapResponse) -> None:
        """Adds the node addresses in a shard map to the connection's endpoints."""
        if not self._settings.addresses[0].startswith("unix:"):  # other nodes do not accept its user
            groups = known.placement, *known.map.shards
            nodes = {each.node: each.address for shard in groups for each in shard.replicas if each.address}
            await connection.record_nodes(nodes)
            connection.endpoints = list(dict.fromkeys([*connection.endpoints, *nodes.values()]))

    async def _wait_for_nodes(self, cluster: Connection, name: str, *, exists: bool) -> None:
        """Waits until the live nodes know that a namespace was created or deleted.

        Clients may use any node next. The change is already stored, so it is not an error if a node fails,
        does not respond or lags behind.
        """

        async def has_it(node: Connection) -> bool:
            try:
                known = await node.get_map(pb.GetMapRequest(namespace=name), timeout_s=cluster.silence_s)
            except HoldfastError as exc:
                if exc.reason is not Reason.UNKNOWN_NAMESPACE:
                    raise
                return False
            return bool(known.map.shards)

        async def wait_for(node: pb.Node) -> None:
            while not self._home.is_closed and await has_it(cluster.at(node.address)) != exists:  # noqa: ASYNC110 - it polls a node
                await asyncio.sleep(MAP_POLL_S)

        with suppress(HoldfastError, TimeoutError):
            async with asyncio.timeout(max(cluster.timeout_s, SILENCE_S)):
                listed = await self._call(Admin.list_nodes, pb.ListNodesRequest(), cluster)
                nodes = [node for node in listed.nodes if node.state == node.STATE_UP]
                await asyncio.gather(*map(wait_for, nodes), return_exceptions=True)


def connect(
    endpoints: str | Iterable[str] | None = None,
    *,
    timeout_s: float = 5.0,
    tls: Tls | bool | None = None,
    api_token: str | os.PathLike[str] | None = None,
) -> Connecting[AdminClient]:
    """Connects to a cluster and returns an `AdminClient`. Await the call, or use it in `async with`.

    ```python
    async with holdfast.admin.connect("127.0.0.1:7400") as admin:
        for node in await admin.list_nodes():
            print(node.id, node.address, node.is_up)
    ```

    The arguments, environment variables and errors are the same as for `holdfast.connect`. One responding
    node is enough to connect, even if it cannot reach a majority.
    """

    async def make() -> AdminClient:
        return await open_admin(check_admin_settings(endpoints, timeout_s, tls, api_token))

    make.__qualname__ = "holdfast.admin.connect"  # for "... was never awaited"
    return Connecting(make(), "holdfast.admin")


def check_admin_settings(
    endpoints: str | Iterable[str] | None,
    timeout_s: float,
    tls: Tls | bool | None,
    api_token: str | os.PathLike[str] | None,
) -> Settings:
    """Validates the arguments of `connect` and fills in their defaults."""
    level = Level.LINEARIZABLE
    return check_settings(
        endpoints, DEFAULT_NAMESPACE, level, timeout_s, None, "", tls, api_token, False, None
    )


async def open_admin(given: Settings) -> AdminClient:
    """Opens an admin client, waits for a node to respond, and discovers the other nodes from it."""
    client = AdminClient(given)
    try:
        await client._learn(client._connection, await client._call(Admin.get_map, pb.GetMapRequest()))
    except BaseException as exc:
        await client.aclose()
        if isinstance(exc, UnreachableError):
            source = f" (endpoints: {given.source})" if given.source else ""
            raise error(Reason.DEADLINE, exc.message + source) from None
        raise
    return client


def _placed_namespace(name: str, hashed: bool, unit_parts: int, unit_separator: str | bytes) -> pb.Namespace:
    """Returns a new namespace with the settings that decide where its keys are placed."""
    namespace = pb.Namespace(
        name=checked_namespace(name),
        hashed=flag(hashed, "hashed"),
        unit_parts=number(unit_parts, "unit_parts", least=0),
        unit_separator=octets(unit_separator, "unit_separator"),
    )
    if len(namespace.unit_separator) != 1:
        raise invalid("unit_separator", f"must be one byte, not {unit_separator!r}")
    return namespace


def _first_shards(
    shards: int | Literal["auto"] | None, cuts: Iterable[str | bytes], *, hashed: bool
) -> tuple[int, list[bytes]]:
    """Returns a new namespace's shard count (0 for one per node) and the boundaries between its shards."""
    starts = sorted(key_bytes(cut, "cuts") for cut in checked_list(cuts, "cuts", "keys"))
    if hashed and starts:
        raise invalid("cuts", "a hashed namespace is split by hash: pass shards= instead")
    if shards == "auto" and not hashed:
        raise invalid("shards", '"auto" needs hashed=True')
    count = len(starts) + 1 if shards is None else 0 if shards == "auto" else number(shards, "shards")
    if not hashed and count != len(starts) + 1:
        raise invalid("shards", f"{count} shards need hashed=True, or {count - 1} keys in cuts=")
    return count, starts
