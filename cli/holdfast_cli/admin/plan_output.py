"""Follows and prints plans for the commands that start, show or cancel them."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from holdfast._shared.status.overview import has_ended, progress_text, word
from holdfast.errors import HoldfastError

from holdfast_cli.admin.overview import keys_text
from holdfast_cli.admin.waiting import Step, wait_until_done
from holdfast_cli.calls import call_admin
from holdfast_cli.commands import EXIT_REFUSED, EXIT_UNKNOWN, CommandError, Options, note
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.lazy import shard_messages
from holdfast_cli.output import DRY_RUN, Fields, json_fields, print_notes, print_rows, shard_fields

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast.v1.placement_pb2 import GetPlanResponse, Plan

_PHASE_NUMBERS = {"prepare": 0, "seal": 1, "retire": 2, "done": 3, "cancelling": 2, "cancelled": 3}


def plan_fields(plan: Plan) -> Fields:
    """Returns the JSON fields of a plan. The id is None in a dry run."""
    return {
        **json_fields(plan, "id? kind phase"),
        "sources": [shard_fields(shard_messages.shard_of(shard)) for shard in plan.sources],
        "targets": [shard_fields(shard_messages.shard_of(shard)) for shard in plan.targets],
        **json_fields(plan, "reason progress created_ms? ended_ms?"),
    }


def print_plan(options: Options, plan: Plan, *, dry_run: bool = False) -> None:
    """Prints one plan: its shards to stdout, its phase and reason to stderr."""
    name = f"plan {plan.id}" if plan.id else "plan"
    print_notes(
        options,
        f"{name}: {word(plan, 'kind')}, {progress_text(plan)}",
        plan.reason and f"reason: {plan.reason}",
    )
    rows = [
        {**shard_fields(shard), "role": role, "shard": shard.group or None, "range": keys_text(shard)}
        for role, shards in (("source", plan.sources), ("target", plan.targets))
        for shard in map(shard_messages.shard_of, shards)
    ]
    columns = {
        "ROLE": "role",
        "SHARD": "shard",
        "NAMESPACE": "namespace",
        "RANGE": "range",
        "NODES": "replicas",
    }
    print_rows(options, rows, columns, document={**plan_fields(plan), "dry_run": dry_run})
    print_notes(options, DRY_RUN * dry_run)


def report_plan(options: Options, plan: Plan, *, wait: bool, wanted: str) -> None:
    """Prints a plan, first waiting for it to end if `wait` is set.

    Raises CommandError if the plan ended in a phase other than `wanted`.
    """
    if wait and not has_ended(plan):
        plan = follow_plan(options, plan.id)
    print_plan(options, plan)
    if not has_ended(plan):
        note(f"plan {plan.id} is running; follow it with: holdfast plan show {plan.id} --wait")
    require_phase(plan, wanted)


def follow_plan(options: Options, number: int) -> Plan:
    """Waits until the plan has ended. Raises CommandError when its end is not known."""
    follow = f"`holdfast plan show {number} --wait` follows it"

    def step_of(answer: GetPlanResponse) -> Step:
        plan = answer.plan
        return Step(_PHASE_NUMBERS.get(word(plan, "phase"), 0), 3, progress_text(plan), has_ended(plan))

    async def wait(admin: Connection) -> GetPlanResponse:
        read = partial(admin.get_plan, pb.GetPlanRequest(id=number))
        try:
            return await wait_until_done(read, step_of, f"plan {number}")
        except HoldfastError as error:
            text = f"{error.message}\nPlan {number} continues without this command; {follow}"
            raise CommandError(text, EXIT_UNKNOWN) from None

    cancel = f"`holdfast plan cancel {number}` cancels it"
    return call_admin(
        options, wait, continues=f"plan {number} continues in the cluster; {follow}, {cancel}"
    ).plan


def require_phase(plan: Plan, wanted: str) -> None:
    """Raises CommandError if the plan ended in a phase other than `wanted` ("done" or "cancelled")."""
    phase = word(plan, "phase")
    if not has_ended(plan) or phase == wanted:
        return
    if phase == "cancelled":
        reason = plan.progress or "no reason given"
        # A move may have prepared a merge.
        outcome = "were not merged" if plan.kind == plan.KIND_MERGE else "are unchanged"
        text = f"plan {plan.id} was cancelled: {reason}; the shards {outcome}. Fix the cause and try again"
    else:
        text = f"plan {plan.id} is {phase}: it was too late to cancel it"
    raise CommandError(text, EXIT_REFUSED)
