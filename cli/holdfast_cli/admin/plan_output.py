"""How plans are printed, by every command that starts, follows or lists one."""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from holdfast_cli.commands import Options, note
from holdfast_cli.output import age_text, namespace_text, print_json, print_table, range_text, shard_fields

if TYPE_CHECKING:
    from holdfast.shardmap import Shard

    from holdfast_cli.placement.plans import PlanFacts


def plan_fields(plan: PlanFacts) -> dict[str, Any]:
    """The JSON fields of a plan. The id is null in a dry run."""
    return {
        "id": plan.id or None,
        "kind": plan.kind,
        "phase": plan.phase,
        "sources": [shard_fields(shard) for shard in plan.sources],
        "targets": [shard_fields(shard) for shard in plan.targets],
        "reason": plan.reason,
        "progress": plan.progress,
        "created_ms": plan.created_ms or None,
        "ended_ms": plan.ended_ms or None,
    }


def print_plans(options: Options, plans: Iterable[PlanFacts]) -> None:
    """Prints plans as a table or as one JSON list."""
    if options.is_json:
        print_json([plan_fields(plan) for plan in plans])
    else:
        columns = ("PLAN", "KIND", "PHASE", "SOURCES", "TARGETS", "STARTED", "DURATION", "PROGRESS")
        print_table(columns, map(_plan_row, plans))


def _plan_row(plan: PlanFacts) -> tuple[object, ...]:
    started = duration = None
    if plan.created_ms:
        now_ms = time.time() * 1000
        started = f"{age_text((now_ms - plan.created_ms) / 1000)} ago"
        duration = age_text(((plan.ended_ms or now_ms) - plan.created_ms) / 1000)
    sources = [shard.group for shard in plan.sources]
    targets = [shard.group or "?" for shard in plan.targets]
    return (plan.id, plan.kind, plan.phase, sources, targets, started, duration, plan.progress)


def print_plan(options: Options, plan: PlanFacts, *, dry_run: bool = False) -> None:
    """Prints one plan: its shards to stdout, its phase and reason to stderr."""
    if options.is_json:
        print_json({**plan_fields(plan), "dry_run": dry_run})
        return
    name = f"plan {plan.id}" if plan.id else "plan"
    note(f"{name}: {plan.kind}, {plan.phase}" + (f": {plan.progress}" if plan.progress else ""))
    if plan.reason:
        note(f"reason: {plan.reason}")
    rows = [("source", *_shard_row(shard)) for shard in plan.sources]
    rows += [("target", *_shard_row(shard)) for shard in plan.targets]
    print_table(("ROLE", "SHARD", "NAMESPACE", "RANGE", "NODES"), rows)
    if dry_run:
        note("dry run: nothing was changed")


def _shard_row(shard: Shard) -> tuple[object, ...]:
    nodes = [replica.node for replica in shard.replicas]
    keys = range_text(shard) if shard.namespace else None
    return shard.group or None, namespace_text(shard.namespace), keys, nodes
