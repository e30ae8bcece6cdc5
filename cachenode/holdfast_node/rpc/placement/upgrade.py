"""GetUpgrade and FinalizeUpgrade: the feature levels of the cluster (docs/internals/feature-levels.md).

Invariant: a level is proposed only after every member has reported that its data directory has stored it. No
program below the level can run as that node afterwards, so a report stays true however old it is.

If the placement leader changes, the node that took the call retries it. After any other interruption the
cluster stays at its level until somebody calls again.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome
from holdfast.v1 import placement_pb2 as pb

from holdfast_node.feature_levels import FEATURES, LEVEL_MAX
from holdfast_node.node.node import NodeCore
from holdfast_node.placement.cluster import ids
from holdfast_node.placement.commands import RaiseLevel
from holdfast_node.placement.node_messages import StoreLevelOrder
from holdfast_node.placement.policies.memory_fit import memory_refusal
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Handler
from holdfast_node.rpc.placement.leader import LeaderCalls, Leading
from holdfast_node.rpc.placement.node_view import NodeView

STORE_S = 4.0
"""How long the nodes may take to store the level, unless the caller's deadline is later."""
GROUPS_S = 2.0
"""How long the answer waits for the shards to apply the level."""
POLL_S = 0.1
_AGAIN = ". Some nodes may already refuse older programs; finalize again"


class UpgradeCalls:
    """The handlers of GetUpgrade and FinalizeUpgrade."""

    def __init__(
        self,
        context: NodeContext,
        core: NodeCore,
        leader: LeaderCalls,
        nodes: Callable[[], Sequence[NodeView]],
    ) -> None:
        self._context = context
        self._core = core
        self._leader = leader
        self._nodes = nodes
        self._finalize_once = leader.handler(self._finalize)

    def handlers(self) -> dict[str, Handler]:
        """Returns the handlers by method name."""
        return {
            "GetUpgrade": self._leader.handler(self._get),
            "FinalizeUpgrade": self._finalize_at_any_leader,
        }

    async def _get(self, leading: Leading, _: Any) -> pb.GetUpgradeResponse:
        return pb.GetUpgradeResponse(upgrade=self._status(leading))

    def _status(self, leading: Leading) -> pb.Upgrade:
        """Describes the state of the upgrade."""
        active = leading.state.level
        reports = {node: last.report for node, last in leading.controller.last_reports.items()}
        nodes = [
            pb.UpgradeNode(
                id=view.id,
                address=view.address,
                up=view.is_up and not leading.loads.node(view.id).down_ms,
                version=view.version,
                program_level=view.program_level,
                stored_level=reports[view.id].stored_level if view.id in reports else None,
            )
            for view in self._nodes()
        ]
        target = max(LEVEL_MAX, *(node.program_level for node in nodes))
        full = [node for node, report in reports.items() if report.disk_full]
        obstacles = []
        if target > active:
            obstacles = [*_obstacles(nodes, target, full)] or _memory_obstacles(leading, target)
        return pb.Upgrade(
            active_level=active,
            next_level=target,
            brings=[text for level, texts in FEATURES.items() if level > active for text in texts],
            waits_for=obstacles,
            nodes=nodes,
            groups_behind=_groups_behind(leading),
            incarnation=self._context.incarnation,
        )

    async def _finalize_at_any_leader(self, request: Any, call: Call) -> pb.FinalizeUpgradeResponse:
        level_before, was_interrupted = self._context.feature_level, False
        while True:
            try:
                answer: pb.FinalizeUpgradeResponse = await self._finalize_once(request, call)
            except HoldfastError as exc:
                was_interrupted |= exc.outcome is Outcome.UNKNOWN
                has_time = self._context.now() + POLL_S < call.deadline
                if call.is_forwarded or not was_interrupted:
                    raise
                if exc.reason is not Reason.LEADERSHIP_LOST or not has_time:
                    raise _interrupted(exc) from None
                await asyncio.sleep(POLL_S)
            else:
                # The interrupted attempt may have raised the level.
                answer.changed |= was_interrupted and answer.upgrade.active_level > level_before
                return answer

    async def _finalize(self, leading: Leading, _: Any) -> pb.FinalizeUpgradeResponse:
        status = self._status(leading)
        if status.waits_for:
            raise _not_yet(status.waits_for)
        level = status.next_level
        if level == status.active_level:
            return pb.FinalizeUpgradeResponse(upgrade=status)
        members = tuple(node.id for node in status.nodes)
        try:
            await self._store_everywhere(leading, level, members)
            answer = await self._leader.propose(leading, RaiseLevel(level, members), dry_run=False)
        except HoldfastError as exc:
            raise _interrupted(exc) from None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(GROUPS_S):
                while _groups_behind(leading):  # noqa: ASYNC110 - reports arrive by callbacks
                    await asyncio.sleep(POLL_S)
        return pb.FinalizeUpgradeResponse(upgrade=self._status(leading), changed=answer.changed)

    async def _store_everywhere(self, leading: Leading, level: int, members: Sequence[int]) -> None:
        """Orders all members to store the feature level, and waits until each reports that it has.

        Raises HoldfastError.
        """
        deadline = max(self._context.now() + STORE_S, leading.call.deadline - 2 * POLL_S)
        while True:
            last = leading.controller.last_reports
            missing = [node for node in members if node not in last or last[node].report.stored_level < level]
            if not missing:
                return
            if not leading.controller.leads:
                raise self._leader.not_leading()
            if self._context.now() > deadline:
                raise error(
                    Reason.DEADLINE, f"nodes {ids(missing)} did not store level {level}: see their logs"
                )
            for node in missing:
                self._core.send(node, StoreLevelOrder(level))
            await asyncio.sleep(POLL_S)


def _obstacles(nodes: Sequence[pb.UpgradeNode], level: int, full_disks: Sequence[int]) -> Iterator[str]:
    for node in nodes:
        name = f"node {node.id} ({node.address})"
        if not node.up:
            yield f"{name} is down: start it, or remove it with `holdfast node remove {node.id}`"
        elif node.program_level < level:
            yield f"{name} runs a program that does not know level {level}: upgrade and restart it"
        elif node.id in full_disks:
            yield f"{name} has a full disk, or one that hangs: see `holdfast cluster health`"


def _not_yet(obstacles: Sequence[str]) -> HoldfastError:
    return error(Reason.CONDITION_FAILED, f"the upgrade cannot be finalized: {'; '.join(obstacles)}")


def _interrupted(exc: HoldfastError) -> HoldfastError:
    """Returns the error for an upgrade that failed after nodes were told to store the feature level."""
    reason = Reason.LEADERSHIP_LOST if exc.reason is Reason.NOT_LEADER else exc.reason
    return error(reason, exc.message.removesuffix(_AGAIN) + _AGAIN, outcome=Outcome.UNKNOWN)


def _memory_obstacles(leading: Leading, level: int) -> list[str]:
    """Returns why the nodes lack the memory for the keys that `level` stops evicting, if they do."""
    after = leading.state.after(RaiseLevel(level, tuple(leading.state.members())))
    refusal = memory_refusal(leading.state, after, leading.loads, leading.now_ms)
    if refusal is None or refusal.reason is not Reason.CONDITION_FAILED:
        return []
    remedy = "If they may be lost, run `holdfast namespace set default --eviction lru`"
    return [f"the namespace default would keep its keys without a TTL, and {refusal.message}. {remedy}"]


def _groups_behind(leading: Leading) -> list[int]:
    """Returns the shards in which no replica has reported the cluster's active feature level."""
    state, reports = leading.state, leading.controller.last_reports.values()
    raised = {r.group for last in reports for r in last.report.replicas if r.level >= state.level}
    return sorted(state.shards.keys() - raised)
