"""Starts one rollout, or one for each of many groups: examines their devices, and stores all or none.

Invariants:
- Jobs are stored only if no rollout was created since the others were read (`Jobs.guard`). Their changes
  reach the rules later, so a start is checked against the rules with the changes of the jobs still starting.
- Every attempt of a request uses the same job ids, so the rules get its changes once.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Hashable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from typing import NamedTuple, Protocol

from holdfast._shared.documents import schema
from holdfast._shared.documents.groups import Groups
from holdfast._shared.documents.inputs import Inputs
from holdfast._shared.documents.store import Store
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.rollouts import START_BY, START_MS, Outcome
from holdfast.errors import InvalidError, Reason, error
from holdfast.v1 import rollouts_pb2 as pb
from msgspec.structs import replace

from holdfast_node.rollouts.change import Change
from holdfast_node.rollouts.forecast import Forecast, run_forecasts
from holdfast_node.rollouts.group_edit import Edit, check_staged, check_values
from holdfast_node.rollouts.pacing import paced
from holdfast_node.rollouts.records import AT_ONCE, Jobs, Record, Records, decoded
from holdfast_node.rollouts.standing import Standing
from holdfast_node.rollouts.surroundings import LookedUp
from holdfast_node.rollouts.ties import Ties


class Host(NamedTuple):
    """What the rollouts of a namespace need from their node.

    Attributes:
        prepare: Makes sure that jobs can be stored, or in a dry run only checks that it could. It returns the
            bytes that the namespace's ended rollouts may have.
        home: Returns the current `Namespace.home`.
        turn: Lets one of the node's starts store its jobs at a time. Otherwise all but one would start over.
    """

    prepare: Callable[[bool], Awaitable[int]]
    home: Callable[[], int]
    turn: Callable[[], AbstractAsyncContextManager[object]]


class Order(Protocol):
    """A request for rollouts. It is asked again whenever others have started meanwhile."""

    @property
    def is_standing(self) -> bool: ...

    @property
    def dry_run(self) -> bool: ...

    def earlier(self, jobs: Jobs) -> list[Record]:
        """Returns the rollouts that an earlier attempt has stored, with their plans."""

    async def records(self, jobs: Jobs, groups: Groups, expected: Groups, /) -> list[Record]:
        """Returns the rollouts to start, or raises INVALID.

        `jobs` lacks those of earlier attempts. `expected` are the groups once other starts have finished.
        """


class Started(NamedTuple):
    """The rollouts of a request.

    Attributes:
        before: The groups without their changes, or None if an earlier attempt has made them.
        after: The groups with them.
    """

    records: list[Record]
    before: Groups | None
    after: Groups


class _Proposal(NamedTuple):
    """Rollouts that have passed the checks for which no device must be read."""

    jobs: Jobs
    records: list[Record]
    before: Groups
    after: Groups
    ties: Ties | None


class _Examined(NamedTuple):
    """A forecast, and the ids of the other rollouts that it has considered."""

    forecast: Forecast
    rivals: set[int]


class Starter:
    """Carries out one `Order`. Methods raise HoldfastError."""

    def __init__(self, store: Store, records: Records, standing: Standing, host: Host) -> None:
        self._store = store
        self._records = records
        self._standing = standing
        self._host = host
        self._examined: dict[Hashable, _Examined] = {}

    async def start(self, order: Order) -> Started:
        proposal = await self._propose(order)
        while isinstance(proposal, _Proposal):
            await self._examine(proposal)
            if not proposal.records:
                return Started([], proposal.before, proposal.after)
            capacity_bytes = await self._host.prepare(order.dry_run)
            if order.dry_run:
                return Started(proposal.records, proposal.before, proposal.after)
            async with self._host.turn():
                if await self._records.guard() != proposal.jobs.guard:
                    proposal = await self._propose(order)
                if isinstance(proposal, Started) or self._unexamined(proposal):
                    continue
                is_stored = await self._create(proposal, capacity_bytes)
            if is_stored and not order.is_standing:
                return Started(proposal.records, proposal.before, proposal.after)
            if is_stored:
                return await self._enter(proposal)
            proposal = await self._propose(order)
        if order.is_standing:
            return await self._finish(proposal)
        return proposal

    # ---- checking ----

    async def _propose(self, order: Order) -> _Proposal | Started:
        """Reads the jobs and the groups. Returns `Started` if an earlier attempt has done the work."""
        groups = self._store.groups  # `review` needs a copy that is older than the jobs
        jobs = await self._records.read()
        if order.is_standing and jobs.guard:  # without it, this node may not know the jobs' namespace yet
            await self._standing.review(groups, jobs.rollouts)
        if order.is_standing:
            groups = await self._standing.groups()  # with the change of every job that is no longer starting
        earlier = order.earlier(jobs)
        if not all(_is_pending(each, groups) for each in earlier):
            return Started([each for each in earlier if not _is_pending(each, groups)], None, groups)
        names = {each.job.name for each in earlier}
        jobs = Jobs(jobs.guard, jobs.names - names, [it for it in jobs.rollouts if it.job.name not in names])
        if not order.is_standing:
            return _Proposal(jobs, await order.records(jobs, groups, groups), groups, groups, None)
        before = await self._with_pending(groups, jobs)
        records = await order.records(jobs, groups, before)
        _take_over(records, earlier)
        edit = Edit(before)
        async for record in paced(records):
            edit.add(record)
        after = edit.result()
        ties = Ties(after)
        await ties.check_selections(before, [rule.name for rule in edit.rules])
        return _Proposal(jobs, records, before, after, ties)

    async def _with_pending(self, groups: Groups, jobs: Jobs) -> Groups:
        edit = Edit(groups)
        now_ms = self._store.now_ms
        async for record in paced([each for each in jobs.rollouts if _is_pending(each, groups)]):
            if decoded([record]) and now_ms < record.job.settings[START_BY]:
                with suppress(InvalidError):  # its own start will be refused
                    edit.add(record)
        try:
            return edit.result()
        except InvalidError:
            return groups

    def _unexamined(self, proposal: _Proposal) -> list[tuple[Record, list[Change], set[int]]]:
        """Returns the rollouts whose devices must be read, each with its rivals and `_Examined.rivals`."""
        is_standing = proposal.ties is not None
        wanted = []
        others = [
            it for it in proposal.jobs.rollouts if it.is_staging and not (is_standing and it.is_standing)
        ]
        changes = [Change(each.plan, each.job.name, each.job.id) for each in decoded(others)]
        of_groups = set(proposal.before.by_change)
        for record in proposal.records:
            rivals = []
            if changes and not record.has_passed:
                rivals = [*filter(Change(record.plan, record.job.name, record.job.id).may_collide, changes)]
            ids = {each.id for each in rivals}
            if proposal.ties and record.plan.group in proposal.ties.open:
                ids = ids | of_groups if ids else of_groups
            known = self._examined.get(_key_of(record))
            if not record.is_counted and (known is None or not ids <= known.rivals):
                wanted.append((record, rivals, ids))
        return wanted

    async def _examine(self, proposal: _Proposal) -> None:
        inputs = self._inputs(proposal.after if proposal.ties else self._store.groups)
        forecasts = []
        async for record, rivals, ids in paced(self._unexamined(proposal)):
            around = await self._around(inputs, record)
            forecast = Forecast(record, around, rivals, proposal.ties)
            forecasts.append(forecast)
            self._examined[_key_of(record)] = _Examined(forecast, ids)
        await run_forecasts(self._store, forecasts)
        text = ""
        if proposal.ties and forecasts:
            text = await inputs.supply(inputs.schema)
        if text:
            async for forecast in paced(forecasts):
                check_values(forecast.plan, text)
                if schema.is_slow(text):
                    await self._store.take_turn()
        await self._take_counts(proposal)

    def _inputs(self, groups: Groups) -> Inputs:
        inputs = Inputs(self._store)
        inputs.groups = groups
        return inputs

    async def _around(self, inputs: Inputs, record: Record) -> LookedUp:
        return LookedUp(inputs, self._records, record, await inputs.supply(inputs.schema))

    async def _take_counts(self, proposal: _Proposal) -> None:
        """Gives the records their devices, and decides whether a group's change has stages."""
        async for record in paced(each for each in proposal.records if not each.is_counted):
            forecast = self._examined[_key_of(record)].forecast
            if record.plan.standing and not forecast.counts:
                record.job.settings[AT_ONCE] = True
            elif record.plan.standing and not record.has_passed:
                check_staged(record, proposal.before)
                _check_is_tried(record, forecast.counts)
            record.set_devices(forecast.counts, forecast.ranks)

    # ---- storing ----

    async def _create(self, proposal: _Proposal, capacity_bytes: int) -> bool:
        await self._take_counts(proposal)
        await self._records.trim(proposal.jobs, capacity_bytes)
        for record in proposal.records:
            if record.job.home != self._host.home():
                message = (
                    f"namespace {record.job.namespace} was replaced during the call, so nothing has started"
                )
                raise error(Reason.CONDITION_FAILED, message, field="home")
            if record.plan.standing:
                record.job.settings[START_BY] = self._store.now_ms + START_MS
        return await self._records.create(proposal.records, proposal.jobs.guard)

    async def _enter(self, proposal: _Proposal) -> Started:
        assert proposal.ties is not None, "only changes whose ties were checked enter the rules"
        try:
            groups = await self._standing.enter(proposal.records)
        except InvalidError:
            await self._records.remove(proposal.records)
            raise
        return await self._finish(Started(proposal.records, proposal.before, groups))

    async def _finish(self, started: Started) -> Started:
        """Waits until every shard has the changes, and lets their jobs run."""
        await self._standing.confirm()
        groups = started.after
        records = [
            each for each in started.records if each.is_starting and each.change_id in groups.by_change
        ]
        without_members = await self._without_members(records, groups)
        if not await self._records.finish_starts(records, without_members):
            for record in [each for each in records if each.is_starting]:
                await self._align(record)
        return started

    async def _without_members(self, records: Sequence[Record], groups: Groups) -> set[str]:
        """Names the rollouts that have nobody to rewrite. A device may have joined since the forecast."""
        inputs = self._inputs(groups)
        forecasts = {}
        async for record in paced(it for it in records if it.is_active and not it.job.settings["total"]):
            forecasts[record.job.name] = Forecast(record, await self._around(inputs, record), [], None)
        try:
            await run_forecasts(self._store, [*forecasts.values()])
        except InvalidError:
            return set()
        return {name for name, forecast in forecasts.items() if not forecast.counts}

    async def _align(self, record: Record) -> None:
        """Finishes the start of a job that somebody has changed meanwhile."""
        while True:
            found = await self._records.find(record.job.name)
            if found is None or found.job.id != record.job.id:
                return
            if await self._standing.align(found, self._store.now_ms) is not None:
                record.entry = found.entry
                record.saved = found.saved
                return


def planned(record: Record) -> pb.Rollout:
    """Returns a rollout as a dry run shows it."""
    rollout = record.message()
    rollout.state = "planned"
    rollout.waits_for = ""
    return rollout


def _is_pending(record: Record, groups: Groups) -> bool:
    return record.is_starting and record.is_active and record.change_id not in groups.by_change


def _key_of(record: Record) -> Hashable:
    return record.plan.group, record.plan.desired


def _take_over(records: Sequence[Record], earlier: Sequence[Record]) -> None:
    """Lets new records replace the jobs of an earlier attempt that have their names."""
    by_name = {each.job.name: each.entry for each in earlier}
    for record in records:
        old = by_name.get(record.job.name)
        if old is not None:
            job = replace(record.job, id=old.job.id, generation=old.job.generation + 1)
            record.entry = record.entry._replace(job=job, revision=old.revision)


def _check_is_tried(record: Record, counts: Counter[str]) -> None:
    if counts[Outcome.OVERRIDDEN] == counts.total():
        reset = f"`holdfast device reset DEVICE PATH -n {record.job.namespace}`"
        raise invalid(
            "canary",
            f"no member of group {record.plan.group} would try the change, because their own values or other"
            f" groups win: reset a few devices with {reset}, or skip the trial with --canary 100%",
        )
