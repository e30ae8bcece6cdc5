"""Keeps the job of a standing rollout and its change in the group's rule in line.

No transaction covers both, so one rule settles every crash and race: **the job proposes, the group's rule
decides, and the job follows.** A change only moves forwards (`GroupRule.with_state`), by compare-and-set.

- A start dies before it has edited the rules. Its jobs have `START_BY`, and a retry completes the start.
  Otherwise each job is aborted at that time.
- It dies after the edit, or makes it too late. The change is there, so the next call removes `START_BY`.
- An abort or undo dies after it has edited the rule. The next call moves the job's goal.
- A worker dies after it has saved `passed` or a `reason`. The next call, or `review`, moves the change.
- An abort races with the promotion. The first edit wins, and a change that stands is left alone.
- An undo races with the promotion. The change ends UNDONE in either order.
- Two starts race. The second one is checked against the first one's job (starting.py).
- The job is deleted or lost, or its name is used again. No job has the change's id, so `review` aborts the
  change if it is TRYING.
- The job is restored from an older backup. It follows the rule.
- The rules are restored, and lack the change of a job in its stages. The job is aborted.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from holdfast._shared.documents import gate
from holdfast._shared.documents.groups import GroupChange, GroupRule, Groups, GroupStore, State
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.rollouts import ENDS, START_BY, Goal
from holdfast.errors import Reason, error

from holdfast_node.rollouts.group_edit import DELETES, Edit
from holdfast_node.rollouts.pacing import paced
from holdfast_node.rollouts.records import Record, Records

RETRY_AFTER_MS: Final = 500
READ_BY_NAME_MAX: Final = 8
"""For more changes than these, `review` reads all jobs of the namespace."""
_NEVER_STARTED: Final = "its start was interrupted, so its group was not changed. Start it again"
_LOST: Final = "its group no longer has the change, as after a restore. Start it again"


class Standing:
    """The standing rollouts of one namespace, during one call. Methods raise HoldfastError."""

    def __init__(self, namespace: str, records: Records, store: GroupStore) -> None:
        self._namespace = namespace
        self._records = records
        self._store = store

    async def groups(self) -> Groups:
        """Returns the groups, or raises BUSY if they cannot be edited until the upgrade is finalized."""
        groups = await self._store.read()
        if not groups.is_adopted:
            raise gate.not_finalized(self._namespace)
        return groups

    async def enter(self, records: Sequence[Record]) -> Groups:
        """Adds the changes of stored jobs to the rules in one edit, unless an earlier attempt has."""
        while True:
            groups = await self.groups()
            if any(each.change_id in groups.by_change for each in records):
                return groups
            edit = Edit(groups)
            async for record in paced(records):
                edit.add(record)
            if await self._store.write(edit.rules):
                return await self._store.read()

    async def confirm(self) -> None:
        await self._store.confirm()

    async def end(self, record: Record, goal: str) -> bool:
        """Aborts or undoes a change, and waits for every shard. Returns False if the change still stands."""
        groups = await self._store.read()
        if not groups.is_adopted:  # the adoption will find the goal in the job
            return True
        if goal == Goal.UNDO:
            self._check_undo(record, groups)
        groups = await self._move(groups, {record.change_id: _STATE_OF_GOAL[goal]})
        await self._store.confirm()
        change = _change_of(record, groups)
        if change is None:
            return goal == Goal.UNDO or not record.stands
        return change.state is not State.STANDING

    def _check_undo(self, record: Record, groups: Groups) -> None:
        name = record.job.name
        rule = groups.by_change.get(record.change_id)
        if rule is None and record.stands:
            raise invalid(
                "name",
                f"rollout {name} can no longer be undone, because its group has changed too often since,"
                " or was replaced: set the earlier values with"
                f" `holdfast rollout start NAME PATH=VALUE --standing -n {self._namespace}`",
            )
        if rule and record.job.settings.get(DELETES) and (rule.values, len(rule.changes)) == ("{}", 1):
            raise invalid(
                "name",
                f"rollout {name} cannot be undone, because the namespace has never known the values of group"
                f" {rule.name}: create it with `holdfast group apply FILE -n {self._namespace}`",
            )

    async def align(self, record: Record, now_ms: int) -> Groups | None:
        """Brings a job and its change in line, and returns the groups.

        Returns None if the job has changed meanwhile. Raises BUSY while its start may be under way.
        """
        groups = await self.groups()
        change = _change_of(record, groups)
        has_ended = record.state in ENDS
        if change is None:
            if await self._do_without_change(record, now_ms):
                return groups
            return None
        if record.is_starting and not await self._records.finish_starts([record]):
            return None
        if change.state is State.TRYING or not has_ended:
            groups = await self._move_and_confirm(groups, {change.id: _proposed_by(record)})
        goal = _goal_for(record, _change_of(record, groups))
        if goal == record.goal or has_ended:
            return groups
        has_followed = await self._records.change(record, goal, is_paused=False)
        return groups if has_followed else None

    async def _do_without_change(self, record: Record, now_ms: int) -> bool:
        """Aborts a job that needs a change which the rules lack. Returns False if the job has changed."""
        if not record.is_active or record.stands:
            return True
        if record.is_starting and now_ms < record.job.settings[START_BY]:
            message = f"the start of rollout {record.job.name} has not finished: try again"
            raise error(Reason.BUSY, message, retry_after_ms=RETRY_AFTER_MS)
        reason = _NEVER_STARTED if record.is_starting else _LOST
        return await self._records.change(record, Goal.ABORT, is_paused=False, reason=reason)

    async def review(self, groups: Groups, rollouts: Iterable[Record] | None = None) -> Groups:
        """Moves the TRYING changes on whose jobs are gone or have decided, and returns the groups.

        `rollouts` are all of the namespace. They must have been read after `groups`.
        """
        tried = groups.tried
        if rollouts is None and len(tried) > READ_BY_NAME_MAX:
            rollouts = (await self._records.read()).rollouts
        elif rollouts is None:
            rollouts = filter(None, [await self._records.find(change.rollout) for change in tried])
        proposed = {}
        if tried:
            proposed = {each.change_id: _proposed_by(each) for each in rollouts}
        states = {change.id: proposed.get(change.id, State.ABORTED) for change in tried}
        return await self._move_and_confirm(groups, states)

    async def _move_and_confirm(self, groups: Groups, states: Mapping[int, State]) -> Groups:
        moved = await self._move(groups, states)
        if moved is not groups:
            await self._store.confirm()
        return moved

    async def _move(self, groups: Groups, states: Mapping[int, State]) -> Groups:
        """Moves changes on as far as they can go, and returns the groups afterwards."""
        while True:
            edited = self._moved(groups, states)
            if not edited:
                return groups
            await self._store.write(edited)
            groups = await self._store.read()

    def _moved(self, groups: Groups, states: Mapping[int, State]) -> list[GroupRule]:
        edited: dict[str, GroupRule] = {}
        for change_id, state in states.items():
            stored = groups.by_change.get(change_id)
            if stored is None:
                continue
            rule = edited.get(stored.name, stored)
            moved = rule.with_state(change_id, state)
            if moved is rule:
                continue
            if stored.is_deleted and not moved.is_deleted:
                moved = self._revived(moved, groups)
            edited[rule.name] = moved
        return [*edited.values()]

    def _revived(self, rule: GroupRule, groups: Groups) -> GroupRule:
        """Returns a deleted group as the youngest, so that it counts against the limits again."""
        other = groups.by_selection.get(rule.selection)
        if other:
            advice = f"delete that one first with `holdfast group delete {other.name} -n {self._namespace}`"
            raise invalid(
                "group", f"{rule.name} cannot return, because {other.name} has its selection: {advice}"
            )
        return replace(rule, number=0)


_STATE_OF_GOAL: Final[dict[str, State]] = {Goal.ABORT: State.ABORTED, Goal.UNDO: State.UNDONE}


def _change_of(record: Record, groups: Groups) -> GroupChange | None:
    rule = groups.by_change.get(record.change_id)
    return rule.find(record.change_id) if rule else None


def _proposed_by(record: Record) -> State:
    if record.goal in _STATE_OF_GOAL:
        return _STATE_OF_GOAL[record.goal]
    if record.saved.get("reason"):
        return State.ABORTED
    if record.has_passed:
        return State.STANDING
    return State.TRYING


def _goal_for(record: Record, change: GroupChange | None) -> str:
    """Returns the goal by which a job follows its change."""
    if change is None or record.goal == Goal.UNDO:
        return record.goal
    if change.state is State.UNDONE:
        return Goal.UNDO
    if change.state is State.ABORTED:  # an automatic abort keeps its finding until an operator acts
        if record.saved.get("reason"):
            return record.goal
        return Goal.ABORT
    return Goal.RUN
