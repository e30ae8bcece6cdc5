"""Lets the placement leader abort the changes of groups whose jobs are gone. It needs no worker.

It reads nothing while no change is being tried. A mirror has its source's rules without the jobs, and a
restore brings the jobs last, so both are left alone until they end.
"""

from __future__ import annotations

import logging
from typing import Final

from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast._shared.logged_errors import logged_error
from holdfast.errors import HoldfastError

from holdfast_node.access.table import RESTORE
from holdfast_node.cache.policy import Role
from holdfast_node.devices.service import DevicesService
from holdfast_node.node.node import NodeCore
from holdfast_node.requests.context import NodeContext
from holdfast_node.rollouts.records import Records
from holdfast_node.rollouts.standing import Standing
from holdfast_node.rpc.placement.leader import LeaderCalls

REST_S_MIN = 1.0
REST_S_MAX = 10.0
REST_FACTOR = 20
"""The pause after a review is REST_FACTOR times as long as the review, within these limits."""
WARN_EVERY_S: Final = 60.0

log = logging.getLogger(__name__)


class Reviews:
    def __init__(
        self, context: NodeContext, core: NodeCore, leader: LeaderCalls, devices: DevicesService
    ) -> None:
        self._context = context
        self._core = core
        self._leader = leader
        self._devices = devices
        self._is_running = False
        self._began = 0.0
        self._due_at = 0.0
        self._quiet_until = 0.0

    def start_if_due(self) -> None:
        core = self._core
        now = self._context.now()
        if self._is_running or now < self._due_at:
            return
        names = [name for name in core.namespaces if core.groups.of(name).tried]
        if names:
            self._is_running = True
            self._began = now
            self._devices.in_task(self._review_all(names), self._end)

    def _end(self, _: object) -> None:
        assert self._is_running, "only one review runs at a time"
        now = self._context.now()
        rest_s = min(max(REST_S_MIN, REST_FACTOR * (now - self._began)), REST_S_MAX)
        self._is_running = False
        self._due_at = now + rest_s

    async def _review_all(self, names: list[str]) -> None:
        for name in names:
            try:
                await self._review(name)
            except HoldfastError as exc:
                now = self._context.now()
                if now >= self._quiet_until:
                    self._quiet_until = now + WARN_EVERY_S
                    log.warning("groups.not_reviewed namespace=%s problem=%r", name, logged_error(exc))

    async def _review(self, name: str) -> None:
        jobs = self._devices.own_store(JOBS_NAMESPACE)
        leading = await self._leader.confirmed(jobs.call)
        if leading is None:
            return
        space = leading.state.namespaces.get(name)
        if space is None:
            return
        if space.mirror.is_copy or space.mirror.role == Role.SUPERSEDED:
            return
        restore = leading.state.access.get(RESTORE)
        if restore is not None and (restore.whole_cluster or {name, JOBS_NAMESPACE} & {*restore.namespaces}):
            return
        standing = Standing(name, Records(jobs, name), self._devices.group_store(name, jobs.call))
        await standing.review(leading.state.groups_of(name))
