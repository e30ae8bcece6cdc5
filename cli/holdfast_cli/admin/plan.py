"""`holdfast plan list|show|cancel|history`: inspects and cancels plans.

The other subcommands of `plan` are in planner.py.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

import click
from holdfast._shared.status.overview import PLANS_MAX, has_ended, word

from holdfast_cli.admin import planner
from holdfast_cli.admin.plan_output import follow_plan, plan_fields, print_plan, report_plan, require_phase
from holdfast_cli.admin.waiting import wait_option
from holdfast_cli.calls import call_admin
from holdfast_cli.commands import (
    EXIT_REFUSED,
    CommandError,
    Options,
    cluster_options,
    command_group,
    dry_run_option,
    note,
    subcommand,
)
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.output import Columns, age_text, print_rows
from holdfast_cli.parameters import ID

if TYPE_CHECKING:
    from holdfast.v1.placement_pb2 import Plan

EXAMPLES = """
# List the running plans
$ holdfast plan list

# Follow plan 7 until it ends
$ holdfast plan show 7 --wait

# Show what the planner would do now, and why
$ holdfast plan explain

# Stop all automatic changes
$ holdfast plan pause --all
"""

_LIST = """
# List the running plans and what each of them waits for
$ holdfast plan list
"""

_SHOW = """
# Show the shards, reason and progress of plan 7
$ holdfast plan show 7

# Follow it until it ends; exit code 3 if it is cancelled
$ holdfast plan show 7 --wait
"""

_CANCEL = """
# Cancel plan 7; this is refused once its source shards are sealed
$ holdfast plan cancel 7

# Check whether it can still be cancelled
$ holdfast plan cancel 7 --dry-run
"""

_HISTORY = """
# List the last 20 plans that ended
$ holdfast plan history

# Print how long each of the last 100 plans took, in ms
$ holdfast plan history --limit 100 -o json | jq '.[] | .ended_ms - .created_ms'
"""

NEXT_STEP = "`holdfast plan list` shows the running plans, `holdfast plan history` those that ended"


def register(root: click.Group) -> None:
    """Registers `plan`, and `op`, which the manual gives as an alias for four of its commands."""
    plan = command_group(root, "plan", "Tracks splits, merges and moves; controls the planner.", EXAMPLES)
    op = command_group(root, "op", "The former name of `holdfast plan list|show|cancel|history`.", _LIST)
    op.hidden = True
    for command in (
        subcommand(plan, "list", _LIST)(list_plans),
        subcommand(plan, "show", _SHOW)(show),
        subcommand(plan, "cancel", _CANCEL)(cancel),
        subcommand(plan, "history", _HISTORY)(history),
    ):
        op.add_command(command)
    planner.register(plan)


def _since(began_ms: int, ended_ms: int = 0) -> str:
    return age_text(((ended_ms or time.time() * 1000) - began_ms) / 1000)


_COLUMNS: Columns[Plan] = {
    "PLAN": "id", "KIND": "kind", "PHASE": "phase",
    "SOURCES": lambda plan: [shard.group for shard in plan.sources],
    "TARGETS": lambda plan: [shard.group or "?" for shard in plan.targets],
    "STARTED": ("created_ms", lambda ms: f"{_since(ms)} ago"),
    "DURATION": lambda plan: _since(plan.created_ms, plan.ended_ms) if plan.created_ms else None,
    "PROGRESS": "progress",
}  # fmt: skip


def _get(options: Options, plan: int) -> Plan:
    return call_admin(
        options, lambda admin: admin.get_plan(pb.GetPlanRequest(id=plan)), next_step=NEXT_STEP
    ).plan


@cluster_options
def list_plans(options: Options) -> None:
    """Lists the running plans: splits, merges and moves of shards."""
    answer = call_admin(options, lambda admin: admin.list_plans(pb.ListPlansRequest(limit=PLANS_MAX))).plans
    running = [plan for plan in answer if not has_ended(plan)]
    print_rows(options, running, _COLUMNS, plan_fields)
    if not running:
        note("no plan is running; `holdfast plan explain` shows what the planner would do next")


@click.option(
    "--limit", type=click.IntRange(1, 10_000), default=20, show_default=True, help="Maximum number of plans."
)
@cluster_options
def history(options: Options, limit: int) -> None:
    """Lists the plans that have ended, newest first."""
    request = pb.ListPlansRequest(ended=True, limit=PLANS_MAX)  # the running plans are listed first
    answer = call_admin(options, lambda admin: admin.list_plans(request)).plans
    print_rows(options, [plan for plan in answer if has_ended(plan)][:limit], _COLUMNS, plan_fields)


@click.argument("plan", type=ID)
@wait_option(default=False)
@cluster_options
def show(options: Options, plan: int, wait: bool) -> None:
    """Shows the shards, reason and progress of a plan (a split, merge or move)."""
    current_plan = _get(options, plan)
    if wait and not has_ended(current_plan):
        current_plan = follow_plan(options, plan)
    print_plan(options, current_plan)
    if wait:
        require_phase(current_plan, "done")


@click.argument("plan", type=ID)
@wait_option()
@dry_run_option
@cluster_options
def cancel(options: Options, plan: int, wait: bool, dry_run: bool) -> None:
    """Cancels a running plan.

    The shards stay as they were. A plan can no longer be cancelled once its source shards are sealed, that
    is, once they have stopped accepting writes for the handover.
    """
    if dry_run:
        current_plan = _get(options, plan)
        phase = word(current_plan, "phase")
        if phase not in ("unspecified", "prepare", "seal", "cancelling"):
            raise CommandError(f"plan {plan} is {phase}: it can no longer be cancelled", EXIT_REFUSED)
        print_plan(options, current_plan, dry_run=True)
        if phase == "seal":
            note("it can be cancelled, unless its shards are sealed first")
        else:
            note("it can be cancelled")
        return
    answer = call_admin(
        options, lambda admin: admin.cancel_plan(pb.CancelPlanRequest(id=plan)), writes=True,
        next_step=f"`holdfast plan show {plan}` shows its progress",
    )  # fmt: skip
    report_plan(options, answer.plan, wait=wait, wanted="cancelled")
