"""`holdfast recover`: lets a cluster serve again after a majority of replicas is lost for good."""

from __future__ import annotations

import contextlib
import time
from typing import TYPE_CHECKING

import click
from holdfast.errors import PermissionDeniedError

from holdfast_cli.calls import call_admin, sendable
from holdfast_cli.commands import Options, cluster_options, command_group, note, subcommand
from holdfast_cli.lazy import recovery, recovery_pb2, shard_messages
from holdfast_cli.output import (
    Fields,
    age_text,
    count_text,
    json_fields,
    print_json,
    print_table,
    range_text,
    shard_fields,
)
from holdfast_cli.parameters import NODE_IDS

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast.v1.recovery_pb2 import ApplyRecoveryResponse, RecoveredRange, RecoveryPlan

PLAN_S = 30.0
"""The minimum timeout for planning, during which the node waits for unresponsive peers."""
APPLY_S = 3600.0

PLAN_EXAMPLE = """
# Show what would be lost, and how each key range would be recovered
$ holdfast recover plan
"""
APPLY_EXAMPLE = """
# Apply that plan, once nodes 2 and 3 are switched off
$ holdfast recover apply 4f1c9a2e --confirm-off 2,3
"""


def register(root: click.Group) -> None:
    text = "Recovers a cluster that has permanently lost its quorum."
    group = command_group(root, "recover", text, PLAN_EXAMPLE + APPLY_EXAMPLE)
    subcommand(group, "plan", PLAN_EXAMPLE)(plan)
    subcommand(group, "apply", APPLY_EXAMPLE)(apply)


@cluster_options
def plan(options: Options) -> None:
    """Shows what a disaster recovery would do and what it would lose, without changing anything.

    The command lists the nodes that do not answer. For each key range without a quorum, it shows the
    surviving replica and the time up to which that replica has every acknowledged write.

    If one of the supposedly missing nodes answers this command directly, the command refuses, and so does
    `recover apply`.
    """
    recovery_plan = call_admin(
        options, lambda admin: recovery.checked_plan(admin, max(options.timeout_s, PLAN_S))
    )
    if options.is_json:
        print_json(_plan_fields(recovery_plan))
        return
    lost = ",".join(str(node.node) for node in recovery_plan.lost)
    if recovery_plan.lost:
        named = (f"{node.node} at {node.address or 'an unknown address'}" for node in recovery_plan.lost)
        note(f"these nodes do not answer: {', '.join(named)}")
    if not recovery_plan.id:
        note("every shard has a majority: there is nothing to recover")
        return
    _print_ranges(recovery_plan)
    empty = [each.source.namespace for each in recovery_plan.ranges if not each.source.group]
    namespaces = ", ".join(sorted(set(empty)))
    messages = (
        namespaces and f"ALL KEYS of {count_text(len(empty), 'range')} will be lost, in: {namespaces}",
        recovery_plan.shards_kept
        and f"{count_text(recovery_plan.shards_kept, 'shard')} with a majority will stay unchanged",
        recovery_plan.placement_lost and "the placement group has lost its majority",
        f"access control will be {'on' if recovery_plan.access_enabled else 'OFF'}",
        (
            f"users, roles and tokens will come from version {recovery_plan.access_version},"
            " the newest that survived"
        ),
        recovery_plan.unfinished and "a recovery has begun and must be finished",
    )
    note("\n".join(message for message in messages if message))
    if not recovery_plan.lost:
        note(f"\nAll nodes answer. To continue:\n  holdfast recover apply {recovery_plan.id}")
        return
    if recovery_plan.unfinished:
        note("\nIf missing nodes can be started and were not given up yet, start them first.")
    else:
        note("\nIf the missing nodes can be started, start them instead: then nothing is lost.")
    note(
        "Once they are switched off permanently:\n  holdfast recover apply"
        f" {recovery_plan.id} --confirm-off {lost}"
    )


@click.argument("plan_id", metavar="PLAN")
@click.option(
    "--confirm-off",
    "off",
    type=NODE_IDS,
    help="The nodes that the plan gives up. By listing them you confirm that they are switched off, not just"
    " unreachable.",
)
@cluster_options
def apply(options: Options, plan_id: str, off: tuple[int, ...] | None) -> None:
    """Applies a plan from `holdfast recover plan`. This cannot be undone.

    The missing nodes can never rejoin with their data, and any writes that only they had are lost. If the
    command is interrupted, run it again.
    """
    with sendable():
        request = recovery_pb2.ApplyRecoveryRequest(id=plan_id.encode(errors="replace").decode(), off=off)

    async def work(admin: Connection) -> ApplyRecoveryResponse:
        await _check_lost_nodes(admin, max(options.timeout_s, PLAN_S))
        # The endpoints may differ in their incarnation after an interrupted recovery. The plan's id already
        # ties the request to one cluster.
        admin.pin.endpoints_agree = True
        return await admin.apply_recovery(request, timeout_s=max(options.timeout_s, APPLY_S))

    answer = call_admin(
        options, work,
        writes=True, continues="the recovery continues. Run this command again to wait for it to finish",
        if_unknown="run this command again once the node is back, or `holdfast recover plan` on another one",
    )  # fmt: skip
    done = answer.plan if answer.HasField("plan") else None  # None if the plan was already applied
    if options.is_json:
        print_json({"changed": done is not None, **(_plan_fields(done) if done else {"plan": plan_id})})
    elif done is None:
        note(f"plan {plan_id} has been applied already")
    else:
        _print_ranges(done)
        note(
            "recovered: every range serves again. The new shards have one replica each, until the planner has"
            " nodes for more.\nNext: `holdfast backup create`, then start empty nodes, which join."
            " The remaining steps are in docs/operations/backup.md"
        )


async def _check_lost_nodes(admin: Connection, timeout_s: float) -> None:
    """Checks that none of the supposedly lost nodes responds.

    A permission error is ignored, because a user who may not see a plan may not apply one either, and that
    refusal names the right role.
    """
    with contextlib.suppress(PermissionDeniedError):
        await recovery.checked_plan(admin, timeout_s)


def _plan_fields(recovery_plan: RecoveryPlan) -> Fields:
    names = (
        "lost survivors shards_kept placement_lost access_enabled access_version finalizes_upgrade unfinished"
    )
    return {
        "plan": recovery_plan.id or None,
        **json_fields(recovery_plan, names),
        "ranges": list(map(_range_fields, recovery_plan.ranges)),
    }


def _range_fields(recovered: RecoveredRange) -> Fields:
    source = shard_messages.shard_of(recovered.source)
    others = ("shard", "epoch", "group", "leader", "replicas")
    return {
        **{name: value for name, value in shard_fields(source).items() if name not in others},
        "from_group": source.group or None,
        "on_node": source.replicas[0].node if source.replicas else None,
        **json_fields(recovered, "complete_until_ms? has_majority"),
    }


def _print_ranges(recovery_plan: RecoveryPlan) -> None:
    rows = []
    for recovered in recovery_plan.ranges:
        source = shard_messages.shard_of(recovered.source)
        survivor = f"shard {source.group} on node {source.replicas[0].node}" if source.group else "none"
        rows.append((source.namespace, range_text(source), survivor, _loss_text(recovered)))
    if rows:
        print_table(("NAMESPACE", "RANGE", "SURVIVOR", "LOST AT MOST"), rows)


def _loss_text(recovered: RecoveredRange) -> str:
    if not recovered.source.group:
        return "ALL KEYS: the range starts empty"
    if recovered.has_majority:
        return "nothing"
    if not recovered.complete_until_ms:
        return "any write: the age of the replica is not known"
    seconds = recovered.complete_until_ms // 1000
    when = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(seconds))
    return f"writes since {when} ({age_text(time.time() - seconds)} ago)"
