"""`holdfast.admin.connect` and its client: plain arguments and results around `holdfast._admin`."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import asdict
from typing import Final, Self

from holdfast._admin import polling
from holdfast._admin.connection import ENDPOINT_TIMEOUT_S, Connection
from holdfast._admin.failures import UnreachableError
from holdfast._admin.methods import Admin, Method, Request, Response
from holdfast._connect import Connecting, Settings, check_settings
from holdfast._process.home_loop import HomeLoop
from holdfast._shared import retry
from holdfast._shared.any_node import call_any
from holdfast._shared.network.settings import Tls
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.argument_types import flag, invalid, octets, real
from holdfast._shared.protocol.arguments import checked_namespace, key_bytes
from holdfast.admin._arguments import id_of, number, settings, several
from holdfast.admin._results import Limits, Namespace, Node, Plan, namespace_of, node_of, plan_of
from holdfast.errors import HoldfastError, InvalidError, Reason, error
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.shardmap import Shard
from holdfast.types import Level, Outcome
from holdfast.v1 import placement_pb2 as pb

MAP_POLL_S: Final = 0.02
_POLICY: Final = retry.Policy(repeats_unknown=False, always_pauses=True)


class AdminClient:
    """Administers a cluster. Create it with `holdfast.admin.connect`.

    Methods raise the errors of `holdfast.errors`. A change is never sent again once it may have been applied:
    after an UnknownOutcomeError, look before you repeat it. A shard is named by its `Shard.group`.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection, self._home = connection, HomeLoop()

    # ---- namespaces ----

    async def create_namespace(
        self,
        name: str,
        *,
        exist_ok: bool = False,
        eviction: str = "default",
        limits: Limits | None = None,
        budget_bytes: int | None = None,
        replicas: int | None = None,
        strict_ttl: bool = False,
        hashed: bool = False,
        shards: int | None = None,
        cuts: Iterable[str | bytes] = (),
        unit_parts: int = 0,
        unit_separator: str | bytes = b"/",
    ) -> Namespace:
        """Creates a namespace. Clients can use it when this returns.

        Args:
            name: 1 to 64 of a-z, 0-9, '.', '_' and '-', starting and ending with a letter or digit.
            exist_ok: return a namespace that has this name already, with the settings that it has.
            eviction: which keys a full namespace evicts: "default", or a policy such as "lru". "noevict": it
                refuses writes instead, as locks and devices need.
            limits: what it may use. Default: no limits.
            budget_bytes: the memory for the keys of each shard. Default: the cluster's.
            replicas: of each shard. Default: 3.
            strict_ttl: never return a key that has expired.
            hashed: spread the keys by the hash of their unit, instead of keeping them in order.
            shards: how many a hashed namespace starts with. Default: 1.
            cuts: the keys at which further shards begin, if it is not hashed.
            unit_parts: so many first parts of a key form its unit, which is never split. 0: the whole key.
            unit_separator: the byte between the parts of a key.

        Raises:
            InvalidError: the namespace exists, or an argument is wrong.
        """
        wanted = pb.Namespace(
            name=checked_namespace(name),
            hashed=flag(hashed, "hashed"),
            unit_parts=number(unit_parts, "unit_parts", least=0),
            unit_separator=octets(unit_separator, "unit_separator"),
            **settings(eviction, limits, budget_bytes, replicas, strict_ttl),
        )
        starts = sorted(key_bytes(cut, "cuts") for cut in several(cuts, "cuts", "keys"))
        if hashed and starts:
            raise invalid("cuts", "a hashed namespace is split by hash: pass shards= instead")
        count = len(starts) + 1 if shards is None else number(shards, "shards")
        if not hashed and count != len(starts) + 1:
            raise invalid("shards", f"{count} shards need hashed=True, or {count - 1} keys in cuts=")
        flag(exist_ok, "exist_ok")
        request = pb.CreateNamespaceRequest(namespace=wanted, shards=count, cuts=starts)
        try:
            found = namespace_of((await self._call(Admin.create_namespace, request)).namespace)
        except InvalidError as problem:
            if "already exists" not in problem.message:
                raise
            if not exist_ok:
                raise invalid("name", f"{problem.message}: pass exist_ok=True to accept that") from None
            if (existing := await self.get_namespace(name)) is None:
                raise  # it was deleted meanwhile
            found = existing
        await self._wait_until_known(name)
        return found

    async def get_namespace(self, name: str) -> Namespace | None:
        """None: there is no such namespace, or the user has no right in it."""
        checked_namespace(name)
        return next((each for each in await self.list_namespaces() if each.name == name), None)

    async def list_namespaces(self) -> list[Namespace]:
        """Those in which the user has a right, by name."""
        answer = await self._call(Admin.list_namespaces, pb.ListNamespacesRequest())
        found = (namespace_of(each, has_sizes=not answer.warning) for each in answer.namespaces)
        return sorted(found, key=lambda each: each.name)

    async def change_namespace(
        self,
        name: str,
        *,
        eviction: str | None = None,
        limits: Limits | None = None,
        budget_bytes: int | None = None,
        replicas: int | None = None,
        strict_ttl: bool | None = None,
    ) -> Namespace:
        """Changes the settings that are given; see `create_namespace`. `limits` replaces all limits."""
        fields = settings(eviction, limits, budget_bytes, replicas, strict_ttl)
        if not fields:
            raise invalid("settings", "nothing to change: pass one, such as limits= or replicas=")
        dropped = [limit for limit, value in asdict(limits).items() if value is None] if limits else []
        request = pb.SetNamespaceRequest(name=checked_namespace(name), drop_limits=dropped, **fields)
        return namespace_of((await self._call(Admin.set_namespace, request)).namespace)

    async def delete_namespace(self, name: str) -> None:
        """Deletes a namespace with all its keys, for good. A refusal names what still needs it."""
        request = pb.DeleteNamespaceRequest(name=checked_namespace(name), confirm=name)
        await self._call(Admin.delete_namespace, request)

    # ---- nodes and shards ----

    async def list_nodes(self) -> list[Node]:
        """All nodes, by id."""
        answer = await self._call(Admin.list_nodes, pb.ListNodesRequest())
        return sorted(map(node_of, answer.nodes), key=lambda node: node.id)

    async def list_shards(self, namespace: str | None = None) -> list[Shard]:
        """The shards of a namespace in the order of their ranges. Default: those of all namespaces."""
        request = pb.GetMapRequest(namespace="" if namespace is None else checked_namespace(namespace))
        found = list(wire.shard_map((await self._call(Admin.get_map, request)).map).shards)
        if namespace and not found:
            message = f"there is no namespace {namespace!r}, or the user has no right in it"
            raise error(Reason.UNKNOWN_NAMESPACE, message, field="namespace")
        return found

    async def split_shard(self, shard: int, *, at: str | bytes | None = None) -> Plan:
        """Starts to split a shard in two.

        at: the first key of the second part; not for a hashed namespace. Default: the middle, by bytes.
        """
        request = pb.SplitShardRequest(group=id_of(shard, "shard", "group"), middle=True)
        if at is not None:
            request.key = key_bytes(at, "at")  # replaces `middle`, which is in the same oneof
        return plan_of((await self._call(Admin.split_shard, request)).plan)

    async def merge_shards(self, shard: int, other: int) -> Plan:
        """Starts to merge two neighbours that are on the same nodes."""
        first, second = id_of(shard, "shard", "group"), id_of(other, "other", "group")
        request = pb.MergeShardsRequest(group=first, other=second)
        return plan_of((await self._call(Admin.merge_shards, request)).plan)

    async def move_shard(self, shard: int, nodes: Iterable[int]) -> Plan:
        """Starts to move a shard, so that exactly the nodes with these ids have it. The first will lead."""
        ids = [number(node, "nodes") for node in several(nodes, "nodes", "node ids")]
        if not ids:
            raise invalid("nodes", "needs the id of at least one node")
        request = pb.MoveShardRequest(group=id_of(shard, "shard", "group"), nodes=ids)
        return plan_of((await self._call(Admin.move_shard, request)).plan)

    async def transfer_leader(self, shard: int, node: int | None = None) -> int:
        """Lets another replica lead a shard, and returns its node's id. Default: the most current one."""
        request = pb.TransferLeaderRequest(
            group=id_of(shard, "shard", "group"),
            to_node=0 if node is None else number(node, "node"),
            timeout_ms=max(1, int(800 * self._connection.timeout_s)),  # the node's refusal says more
        )
        return (await self._call(Admin.transfer_leader, request)).leader

    # ---- plans ----

    async def list_plans(self, *, ended: bool = False, limit: int = 100) -> list[Plan]:
        """The plans that are running, also the planner's. ended: also those that have ended, newest first."""
        request = pb.ListPlansRequest(ended=flag(ended, "ended"), limit=number(limit, "limit"))
        return [plan_of(each) for each in (await self._call(Admin.list_plans, request)).plans]

    async def get_plan(self, plan: int) -> Plan:
        """The plan with this id. Raises InvalidError if the cluster knows none."""
        request = pb.GetPlanRequest(id=id_of(plan, "plan", "id"))
        return plan_of((await self._call(Admin.get_plan, request)).plan)

    async def wait_for_plan(self, plan: int, *, timeout_s: float | None = None) -> Plan:
        """Returns the plan when it has ended. Its `phase` says whether it is "done" or "cancelled".

        Raises:
            DeadlineError: it has not ended within `timeout_s`, and continues. Default: no limit.
        """

        async def read() -> Plan | None:
            return None if self._home.is_closed else await self.get_plan(plan)

        self._home.check()
        try:
            async with asyncio.timeout(None if timeout_s is None else real(timeout_s, "timeout_s")) as limit:
                found = await polling.poll(read, lambda found: found is None or found.has_ended)
        except TimeoutError:
            if not limit.expired():
                raise
            raise error(
                Reason.DEADLINE, f"plan {plan} has not ended in {timeout_s:g} s; it goes on"
            ) from None
        return found or await self.get_plan(plan)  # which says that the client is closed

    async def cancel_plan(self, plan: int) -> Plan:
        """Asks to cancel a plan. One that is far enough is refused, or done anyway: wait for its end."""
        request = pb.CancelPlanRequest(id=id_of(plan, "plan", "id"))
        return plan_of((await self._call(Admin.cancel_plan, request)).plan)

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

    async def _call(self, method: Method[Request, Response], request: Request) -> Response:
        """Repeats what was refused for a reason that passes, such as an election, until the timeout."""
        self._home.check()
        is_change, timeout_s = method.changes(request), self._connection.timeout_s

        async def send(_address: str, _left_s: float) -> Response:
            # Each attempt has its full time: a change that is cut short would have an unknown outcome.
            try:
                return await self._connection.call(method, request)
            except asyncio.CancelledError:  # also if its channel is closed
                if not self._home.is_closed or ((task := asyncio.current_task()) and task.cancelling()):
                    raise
            outcome = Outcome.UNKNOWN if is_change else Outcome.REFUSED
            raise error(Reason.STOPPED, "the client was closed", outcome=outcome)

        def endpoints() -> list[str]:  # the connection chooses among them itself
            return [] if self._home.is_closed else ["any"]

        return await call_any(endpoints, send, _POLICY, timeout_s, is_write=is_change)

    async def _wait_until_known(self, name: str) -> None:
        """Nodes learn of a namespace a moment after it is stored, and a client may ask any of them.

        The namespace exists by now, so a node that fails or stays behind is no error.
        """

        async def wait_for(node: Node) -> None:
            at_node, request = self._connection.at(node.address), pb.GetMapRequest(namespace=name)
            while not (self._home.is_closed or (await at_node.get_map(request)).map.shards):  # noqa: ASYNC110 - it polls a node
                await asyncio.sleep(MAP_POLL_S)

        with suppress(HoldfastError, TimeoutError):
            async with asyncio.timeout(max(self._connection.timeout_s, ENDPOINT_TIMEOUT_S)):
                nodes = [node for node in await self.list_nodes() if node.is_up]
                await asyncio.gather(*map(wait_for, nodes), return_exceptions=True)


def connect(
    endpoints: str | Iterable[str] | None = None,
    *,
    timeout_s: float = 5.0,
    tls: Tls | bool | None = None,
    api_token: str | os.PathLike[str] | None = None,
) -> Connecting[AdminClient]:
    """Connects to a cluster and returns an `AdminClient`. Await it, or use it in `async with`.

    Arguments, environment variables and errors are those of `holdfast.connect`. Any node that answers is
    enough, also one without a majority.
    """

    async def make() -> AdminClient:
        return await open_admin(checked(endpoints, timeout_s, tls, api_token))

    make.__qualname__ = "holdfast.admin.connect"  # for "... was never awaited"
    return Connecting(make(), "holdfast.admin")


def checked(
    endpoints: str | Iterable[str] | None,
    timeout_s: float,
    tls: Tls | bool | None,
    api_token: str | os.PathLike[str] | None,
) -> Settings:
    """Raises the errors of wrong arguments."""
    level = Level.LINEARIZABLE
    return check_settings(
        endpoints, DEFAULT_NAMESPACE, level, timeout_s, None, "", tls, api_token, False, None
    )


async def open_admin(given: Settings) -> AdminClient:
    """Waits until a node has answered, and learns the others from it."""
    connection = Connection(given.addresses, given.timeout_s, given.credentials, given.api_token)
    client = AdminClient(connection)
    try:
        known = await client._call(Admin.get_map, pb.GetMapRequest())
    except BaseException as problem:
        await client.aclose()
        if isinstance(problem, UnreachableError):
            source = f" (endpoints: {given.source})" if given.source else ""
            raise error(Reason.DEADLINE, problem.message + source) from None
        raise
    if not connection.endpoints[0].startswith("unix:"):  # its user has no rights at the other nodes
        others = (each.address for shard in (known.placement, *known.map.shards) for each in shard.replicas)
        connection.endpoints = list(dict.fromkeys([*connection.endpoints, *filter(None, others)]))
    return client
