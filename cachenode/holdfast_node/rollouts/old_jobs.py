"""Says which groups the standing rollouts of 0.7.0 and earlier stand for. See adoption.py."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from holdfast._shared.documents.groups import GroupChange, GroupRule, Groups, State, labels_text
from holdfast._shared.jobs.entries import Entry
from holdfast._shared.rollouts import Goal, mark_id
from holdfast._shared.status.problems import Problem

from holdfast_node.cache.policy import Role
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL
from holdfast_node.node.node import NodeCore
from holdfast_node.rollouts.records import Record, record_of

_SERVING: Final = (State.STANDING, State.TRYING)
_BY_WORTH: Final = (*_SERVING, State.ABORTED, State.UNDONE)


def standing_in(entries: Iterable[Entry]) -> list[Record]:
    """Returns the standing rollouts among these jobs, oldest first. No other plans are decoded."""
    plans = ((each, each.job.settings.get("plan")) for each in entries)
    records = (record_of(each) for each, plan in plans if isinstance(plan, dict) and plan.get("standing"))
    return sorted(filter(None, records), key=lambda each: (each.job.created_ms, each.job.name))


def state_of(record: Record) -> State:
    """Once a stage had room for all members, 0.7.0 gave the defaults to anybody, and judged no stage."""
    saved = record.saved
    settings = record.job.settings
    if record.goal == Goal.UNDO:
        return State.UNDONE
    if record.goal == Goal.ABORT or saved.get("reason"):
        return State.ABORTED
    has_room = saved.get("limit", settings["canary"]) >= settings["total"] and not record.job.paused
    if has_room or saved.get("ended") == "standing":
        return State.STANDING
    return State.TRYING


def is_serving(record: Record) -> bool:
    """Returns whether 0.7.0 would still give a rollout's defaults to devices, and take them from others."""
    return state_of(record) in _SERVING


def groups_of(records: Sequence[Record]) -> Groups:
    """Returns one rule for each selection, named after its oldest rollout. `records` is oldest first.

    Where two groups give the same field, the one wins that did in 0.7.0: the older one of those that serve,
    and else the newer one.
    """
    rules: dict[tuple[str, str], GroupRule] = {}
    for record in records:
        selection = _selection_of(record)
        rule = rules.get(selection) or GroupRule(record.job.name, *selection)
        rules[selection] = replace(rule, changes=(*rule.changes, _change_of(record)))
    ranked = dict.fromkeys(map(_selection_of, (*filter(is_serving, records), *reversed(records))))
    numbered = [replace(rules[each], number=number) for number, each in enumerate(ranked, 1)]
    return Groups(tuple(sorted(numbered, key=lambda rule: rule.name)), is_adopted=True)


def _selection_of(record: Record) -> tuple[str, str]:
    return record.plan.selection.prefix, labels_text(record.plan.selection.labels)


def _change_of(record: Record) -> GroupChange:
    state = state_of(record)
    patch = "{}" if state is State.UNDONE else record.plan.desired
    return GroupChange(mark_id(record.job.id), record.job.name, patch, state)


def fitting(records: Sequence[Record], bytes_max: int) -> list[Record]:
    """Returns the rollouts whose rules fit into this size. Those that have ended are the first to go."""
    kept = set()
    size = 0
    for record in sorted(records, key=lambda each: _BY_WORTH.index(state_of(each))):
        needed = groups_of([record]).size
        if size + needed <= bytes_max:
            kept.add(record.job.name)
            size += needed
    return [each for each in records if each.job.name in kept]


def is_waiting(core: NodeCore, namespace: str) -> bool:
    """Returns whether a namespace has yet to adopt its groups. A mirror gets those of its source."""
    space = core.namespaces.get(namespace)
    if space is None or space.mirror.is_copy or space.mirror.role == Role.SUPERSEDED:
        return False
    return not core.groups.of(namespace).is_adopted


def frozen_problems(entries: Iterable[Entry], core: NodeCore) -> Iterator[Problem]:
    """Yields a finding for each namespace in which standing rollouts wait to become groups."""
    if core.level >= SAFE_DEFAULTS_LEVEL or not core.epoch:  # a node that starts only guesses the level
        return
    records = standing_in(each for each in entries if is_waiting(core, each.job.namespace))
    for namespace in sorted({each.job.namespace for each in records if is_serving(each)}):
        text = f"no device of namespace {namespace} can join or leave a group until the upgrade is finalized"
        yield Problem("groups-frozen", text, namespace=namespace)
