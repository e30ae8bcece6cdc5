"""How plans are printed, by every command that starts, follows or lists one."""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from holdfast._shared.status.overview import has_ended, progress_text, word

from holdfast_cli.commands import Options, note
from holdfast_cli.output import age_text, namespace_text, print_json, print_table, range_text, shard_fields
from holdfast_cli.placement import shard_messages
from holdfast_cli.placement.messages import json_fields
from holdfast_cli.placement.progress import follow_plan, require_phase

if TYPE_CHECKING:
    from holdfast.shardmap import Shard
    from holdfast.v1.placement_pb2 import Plan


def plan_fields(plan: Plan) -> dict[str, Any]:
    """The JSON fields of a plan. The id is null in a dry run."""
    return {
        **json_fields(plan, "id? kind phase"),
        "sources": [shard_fields(shard_messages.shard_of(shard)) for shard in plan.sources],
        "targets": [shard_fields(shard_messages.shard_of(shard)) for shard in plan.targets],
        **json_fields(plan, "reason progress created_ms? ended_ms?"),
    }


def print_plans(options: Options, plans: Iterable[Plan]) -> None:
    """Prints plans as a table or as one JSON list."""
    if options.is_json:
        print_json([plan_fields(plan) for plan in plans])
    else:
        columns = ("PLAN", "KIND", "PHASE", "SOURCES", "TARGETS", "STARTED", "DURATION", "PROGRESS")
        print_table(columns, map(_plan_row, plans))


def _plan_row(plan: Plan) -> tuple[object, ...]:
    started = duration = None
    if plan.created_ms:
        now_ms = time.time() * 1000
        started = f"{age_text((now_ms - plan.created_ms) / 1000)} ago"
        duration = age_text(((plan.ended_ms or now_ms) - plan.created_ms) / 1000)
    sources = [shard.group for shard in plan.sources]
    targets = [shard.group or "?" for shard in plan.targets]
    return (
        plan.id,
        word(plan, "kind"),
        word(plan, "phase"),
        sources,
        targets,
        started,
        duration,
        plan.progress,
    )


def print_plan(options: Options, plan: Plan, *, dry_run: bool = False) -> None:
    """Prints one plan: its shards to stdout, its phase and reason to stderr."""
    if options.is_json:
        print_json({**plan_fields(plan), "dry_run": dry_run})
        return
    name = f"plan {plan.id}" if plan.id else "plan"
    note(f"{name}: {word(plan, 'kind')}, {progress_text(plan)}")
    if plan.reason:
        note(f"reason: {plan.reason}")
    rows = [("source", *_shard_row(shard_messages.shard_of(shard))) for shard in plan.sources]
    rows += [("target", *_shard_row(shard_messages.shard_of(shard))) for shard in plan.targets]
    print_table(("ROLE", "SHARD", "NAMESPACE", "RANGE", "NODES"), rows)
    if dry_run:
        note("dry run: nothing was changed")


def report_plan(options: Options, plan: Plan, *, wait: bool, wanted: str) -> None:
    """Waits for the end of a plan if `wait`, and prints it. wanted: see `require_phase`."""
    if wait and not has_ended(plan):
        plan = follow_plan(options, plan.id)
    print_plan(options, plan)
    if not has_ended(plan):
        note(f"plan {plan.id} is running; follow it with: holdfast plan show {plan.id} --wait")
    require_phase(plan, wanted)


def _shard_row(shard: Shard) -> tuple[object, ...]:
    nodes = [replica.node for replica in shard.replicas]
    keys = range_text(shard) if shard.namespace else None
    return shard.group or None, namespace_text(shard.namespace), keys, nodes
