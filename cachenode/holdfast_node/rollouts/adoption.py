"""Turns the standing rollouts of a namespace from before feature level 9 into the rules of its groups.

The placement leader does that once, in one entry, and leaves the jobs as they are. If one changes meanwhile,
its worker's next call brings the rule in line. Before that, documents/gate.py refuses what needs the rules.

See docs/internals/feature-levels.md#groups-of-070.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from contextlib import suppress
from typing import Any, Final

from holdfast._shared.documents.groups import BYTES_MAX, NO_GROUPS, Groups
from holdfast._shared.documents.inputs import Lacking
from holdfast._shared.job_keys import DEFINITIONS, JOBS_NAMESPACE, STATES
from holdfast._shared.logged_errors import logged_error
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

from holdfast_node import limits
from holdfast_node.access.table import RESTORE
from holdfast_node.devices.service import DevicesService
from holdfast_node.devices.store import ClusterStore
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL
from holdfast_node.jobs.listing import read_jobs
from holdfast_node.node.node import NodeCore
from holdfast_node.placement.commands import SetGroups
from holdfast_node.placement.group_rules import CLUSTER_BYTES_MAX
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Handler
from holdfast_node.rollouts import homes, old_jobs
from holdfast_node.rollouts.records import Record
from holdfast_node.rpc.guards import Guards
from holdfast_node.rpc.placement.leader import LeaderCalls, Leading

POLL_S: Final = 0.05
WARN_EVERY_S: Final = 60.0
KNOWN_S = 5.0
READ_S = 1.0
"""How long the gate uses what it has read of the jobs, and how long a write waits for the first reading."""

log = logging.getLogger(__name__)


async def _standing(jobs: ClusterStore, prefix: str = "") -> dict[str, list[Record]]:
    """Returns the standing rollouts of each namespace."""
    by_namespace = defaultdict(list)
    for entry in (await read_jobs(jobs, [DEFINITIONS + prefix, STATES + prefix])).entries:
        by_namespace[entry.job.namespace].append(entry)
    records = {}
    for namespace, entries in by_namespace.items():
        records[namespace] = old_jobs.standing_in(entries)
        await asyncio.sleep(0)
    return records


class Adoption:
    """Adopts the groups of all namespaces while this node is the placement leader."""

    def __init__(
        self, context: NodeContext, core: NodeCore, leader: LeaderCalls, devices: DevicesService
    ) -> None:
        self._context = context
        self._core = core
        self._leader = leader
        self._devices = devices
        self._is_running = False
        self._quiet_until = context.now() + WARN_EVERY_S
        core.leader_chores.append(self._start)
        context.old_groups = _OldGroups(context, core, devices).of

    def guards(self) -> Guards:
        return {"Placement/FinalizeUpgrade": self._finalize}

    def _waiting(self) -> list[str]:
        return [name for name in self._core.namespaces if old_jobs.is_waiting(self._core, name)]

    def _store(self, namespace: str) -> ClusterStore:
        """Proving that a rollout belongs to its namespace may take a search of all devices."""
        store = self._devices.own_store(namespace)
        store.call.deadline = store.call.began + limits.TIMEOUT_MS_MAX / 1000
        return store

    # ---- at the placement leader ----

    def _start(self) -> None:
        if self._is_running or self._core.level < SAFE_DEFAULTS_LEVEL:
            return
        names = self._waiting()
        if names:
            self._is_running = True
            self._devices.in_task(self._adopt_all(names), self._end)

    def _end(self, outcome: object) -> None:
        """After a failure, the next report starts it again."""
        assert self._is_running, "only one adoption runs at a time"
        self._is_running = False
        now = self._context.now()
        if not isinstance(outcome, HoldfastError):
            self._quiet_until = now + WARN_EVERY_S
        elif now >= self._quiet_until:
            self._quiet_until = now + WARN_EVERY_S
            log.warning("groups.not_adopted problem=%r", logged_error(outcome))

    async def _adopt_all(self, names: list[str]) -> None:
        """One namespace that fails does not hold up the others."""
        failure = None
        for name in names:
            try:
                await self._adopt(name)
            except HoldfastError as exc:
                failure = exc
        if failure is not None:
            raise failure

    async def _adopt(self, name: str) -> None:
        leading = await self._leading_if_due(name)
        if leading is None:
            return
        home = leading.state.namespaces[name].home
        revision = leading.state.groups_of(name).revision
        standing = await _standing(self._devices.own_store(JOBS_NAMESPACE), f"{name}/")
        records = [
            each
            for each in standing.get(name, [])
            if each.job.home == home or await homes.belongs(each, self._store(name), home)
        ]
        leading = await self._leading_if_due(name)
        if leading is None or leading.state.namespaces[name].home != home:
            return
        room = CLUSTER_BYTES_MAX - sum(each.size for each in leading.state.groups.values())
        kept = old_jobs.fitting(records, min(BYTES_MAX, room))
        command = SetGroups(name, old_jobs.groups_of(kept), if_revision=revision)
        proposal = await self._leader.propose(leading, command, dry_run=False)
        if proposal.changed and records:
            level = logging.INFO if len(kept) == len(records) else logging.WARNING
            text = "groups.adopted namespace=%s rollouts=%d left_out=%d"
            log.log(level, text, name, len(kept), len(records) - len(kept))

    async def _leading_if_due(self, name: str) -> Leading | None:
        """A restore may have yet to bring the namespace's jobs."""
        leading = await self._leader.confirmed(self._devices.own_store(name).call)
        if leading is None:
            return None
        space = leading.state.namespaces.get(name)
        if space is None:
            return None
        restore = leading.state.access.get(RESTORE)
        is_restored = restore and (restore.whole_cluster or {name, JOBS_NAMESPACE} & {*restore.namespaces})
        if is_restored or space.mirror.is_copy or leading.state.groups_of(name).is_adopted:
            return None
        return leading

    # ---- finalizing ----

    async def _finalize(self, proceed: Handler, request: Any, call: Call) -> Any:
        """Guards FinalizeUpgrade, so that it leaves no group out, and returns only when the groups work."""
        if call.is_forwarded:
            return await proceed(request, call)
        await self._context.formed()
        standing = {}
        if self._waiting():
            with suppress(HoldfastError):  # the call then names what is down, or adopts the groups later
                standing = await _standing(self._devices.own_store(JOBS_NAMESPACE))
        names = [name for name in self._waiting() if standing.get(name)]
        if self._core.level < SAFE_DEFAULTS_LEVEL:
            for name in names:
                _check_size(name, standing[name])
        response = await proceed(request, call)
        for name in names:
            await self._until_adopted(name, call)
        return response

    async def _until_adopted(self, name: str, call: Call) -> None:
        store = self._devices.group_store(name, call)
        while old_jobs.is_waiting(self._core, name):
            if self._context.now() + 4 * POLL_S >= call.deadline:
                message = (
                    f"the upgrade is finalized, but the standing rollouts of namespace {name} are not groups"
                    " yet: see `holdfast cluster health`, and run the command again to wait for them"
                )
                raise error(Reason.DEADLINE, message, outcome=Outcome.UNKNOWN)
            await asyncio.sleep(POLL_S)
        with suppress(HoldfastError):  # a shard without a leader follows later, as it does with the level
            await store.confirm()


def _check_size(namespace: str, records: list[Record]) -> None:
    serving = [*filter(old_jobs.is_serving, records)]
    if len(old_jobs.fitting(serving, BYTES_MAX)) < len(serving):
        message = (
            f"the upgrade cannot be finalized: the standing rollouts of namespace {namespace} have more than"
            f" {BYTES_MAX} bytes, the most for its groups. Abort some, which leaves their members' settings"
            f" alone: see `holdfast rollout status -n {namespace}`"
        )
        raise error(Reason.CONDITION_FAILED, message)


class _OldGroups:
    """Tells the gate which selections the standing rollouts serve in a namespace that is not adopted.

    It may be a few seconds late, and knows none while the jobs cannot be read. A device that joins meanwhile
    gets its defaults after the upgrade, like one that joins at a node of 0.7.0.
    """

    def __init__(self, context: NodeContext, core: NodeCore, devices: DevicesService) -> None:
        self._context = context
        self._core = core
        self._devices = devices
        self._known: dict[str, Groups] | None = None
        self._read_at = 0.0
        self._is_reading = False
        self._has_read = asyncio.Event()

    def of(self, namespace: str) -> Groups:
        """Raises Lacking if what it knows is too old."""
        if JOBS_NAMESPACE not in self._core.namespaces:
            return NO_GROUPS
        age_s = self._context.now() - self._read_at
        if not self._is_reading and (self._known is None or age_s >= KNOWN_S / 2):
            self._is_reading = True
            self._has_read.clear()
            self._devices.in_task(self._read(), self._end)
        if self._known is None or age_s >= KNOWN_S:
            raise Lacking(self._wait)
        return self._known.get(namespace, NO_GROUPS)

    async def _wait(self) -> None:
        """Waits until `of` has an answer."""
        with suppress(TimeoutError):
            async with asyncio.timeout(READ_S):
                await self._has_read.wait()
        self._known = self._known or {}
        self._read_at = self._context.now()

    async def _read(self) -> None:
        known = {}
        for name, records in (await _standing(self._devices.own_store(JOBS_NAMESPACE))).items():
            space = self._core.namespaces.get(name)
            if space is not None:
                own = (each for each in records if each.job.home in (None, space.home))
                known[name] = old_jobs.groups_of([*filter(old_jobs.is_serving, own)])
        self._known = known

    def _end(self, _: object) -> None:
        assert self._is_reading, "only one reading runs at a time"
        self._known = self._known or {}
        self._read_at = self._context.now()
        self._is_reading = False
        self._has_read.set()
