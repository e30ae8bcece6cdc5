"""`holdfast plan pause|resume|limits|explain`: controls automatic shard changes and repairs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click
from holdfast._shared.status.overview import word

from holdfast_cli.admin.plan_output import plan_fields
from holdfast_cli.calls import call_admin, sendable
from holdfast_cli.commands import Options, cluster_options, dry_run_option, subcommand
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.output import (
    DRY_RUN,
    Columns,
    Fields,
    json_fields,
    print_json,
    print_notes,
    print_rows,
    print_table,
    size_text,
)
from holdfast_cli.parameters import BYTES, MILLISECONDS, POLICIES

if TYPE_CHECKING:
    from holdfast.v1.placement_pb2 import Planning, Proposal, SetPlanningRequest

_PAUSE = """
# Stop automatic merges
$ holdfast plan pause merge

# Stop all automatic changes; commands such as `shard split` still work
$ holdfast plan pause --all
"""

_RESUME = """
# Resume balancing
$ holdfast plan resume balance

# Resume all policies
$ holdfast plan resume --all
"""

_LIMITS = """
# Show the limits and the paused policies
$ holdfast plan limits

# Split above 512 MiB, run at most two plans at a time, copy at most 32 MiB/s to a node
$ holdfast plan limits --split-bytes 512MiB --plans-max 2 --copy-bytes-per-s 32MiB

# Replace the replicas of a node that has been down for five minutes
$ holdfast plan limits --replace-after 5m
"""

_EXPLAIN = """
# Show what the planner would do now, and why the other policies do nothing
$ holdfast plan explain
"""

_FIELDS = (
    "paused split_bytes merge_bytes plans_max copy_bytes_per_s replace_after_ms busy_percent idle_percent"
    " skew_percent"
)
_SIZES = {"split_bytes", "merge_bytes", "copy_bytes_per_s"}


def register(group: click.Group) -> None:
    subcommand(group, "pause", _PAUSE)(pause)
    subcommand(group, "resume", _RESUME)(resume)
    subcommand(group, "limits", _LIMITS)(limits)
    subcommand(group, "explain", _EXPLAIN)(explain)


def policies_arguments(function: Any) -> Any:
    """Adds the POLICY... argument and the --all option to a command."""
    function = click.option("--all", "every", is_flag=True, help="Apply to all policies.")(function)
    return click.argument("policies", metavar="POLICY...", nargs=-1, type=click.Choice(POLICIES))(function)


def _chosen(policies: tuple[str, ...], every: bool) -> list[Planning.Policy.ValueType]:
    """Converts the selected policy names to enum values."""
    if every == bool(policies):
        raise click.UsageError(f"give one or more policies ({', '.join(POLICIES)}) or --all")
    names = ("POLICY_" + name.upper().replace("-", "_") for name in dict.fromkeys(policies or POLICIES))
    return [pb.Planning.Policy.Value(name) for name in names]


def _set(options: Options, request: SetPlanningRequest) -> None:
    """Changes the planner's settings and prints the new ones."""
    answer = call_admin(options, lambda admin: admin.set_planning(request), writes=not request.dry_run)
    _print(options, answer.planning, dry_run=request.dry_run)


def _print(options: Options, settings: Planning, *, dry_run: bool = False) -> None:
    fields = json_fields(settings, _FIELDS)
    if options.is_json:
        print_json({**fields, "dry_run": dry_run})
        return
    rows: list[tuple[str, object]] = [("paused", fields.pop("paused") or "none")]
    for name, number in fields.items():
        if name == "replace_after_ms":
            rows.append(("replace-after", f"{number / 1000:g} s"))
        else:
            rows.append((name.replace("_", "-"), size_text(number) if name in _SIZES else number))
    print_table(("LIMIT", "VALUE"), rows)
    print_notes(options, DRY_RUN * dry_run)


@policies_arguments
@dry_run_option
@cluster_options
def pause(options: Options, policies: tuple[str, ...], every: bool, dry_run: bool) -> None:
    """Pauses policies of the planner.

    POLICY is split-by-size, split-by-load, merge, balance, replace or drain. Plans that are already running
    continue, and you can still start plans yourself.
    """
    _set(options, pb.SetPlanningRequest(pause=_chosen(policies, every), dry_run=dry_run))


@policies_arguments
@dry_run_option
@cluster_options
def resume(options: Options, policies: tuple[str, ...], every: bool, dry_run: bool) -> None:
    """Resumes paused policies of the planner.

    POLICY is split-by-size, split-by-load, merge, balance, replace or drain.
    """
    _set(options, pb.SetPlanningRequest(resume=_chosen(policies, every), dry_run=dry_run))


PERCENT = click.IntRange(1, 100)


@click.option("--split-bytes", type=BYTES, help="Split shards that are larger than this.")
@click.option(
    "--merge-bytes", type=BYTES, help="Merge neighbouring shards whose combined size is below this."
)
@click.option(
    "--plans-max", type=click.IntRange(min=1), help="Maximum number of plans that run at the same time."
)
@click.option("--copy-bytes-per-s", type=BYTES, help="Maximum bytes per second that are copied to one node.")
@click.option(
    "--replace-after", "replace_after_ms", type=MILLISECONDS,
    help="Replace the replicas of a node that has been down for this long.",
)  # fmt: skip
@click.option(
    "--busy-percent", type=PERCENT, help="Split by load when a node's event loop is busier than this ..."
)
@click.option("--idle-percent", type=PERCENT, help="... while another node's is less busy than this.")
@click.option(
    "--skew-percent", type=PERCENT, help="How far a node may deviate from its share of data and leaders."
)
@dry_run_option
@cluster_options
def limits(
    options: Options, split_bytes: int | None, merge_bytes: int | None, plans_max: int | None,
    copy_bytes_per_s: int | None, replace_after_ms: int | None, busy_percent: int | None,
    idle_percent: int | None, skew_percent: int | None, dry_run: bool,
) -> None:  # fmt: skip
    """Shows or sets the planner's limits.

    Without options, it shows the current limits and the paused policies.
    """
    if replace_after_ms == 0:
        raise click.UsageError(
            "--replace-after must be more than 0; `holdfast plan pause replace` turns replacing off"
        )
    with sendable():  # 0 leaves a limit unchanged
        wanted = pb.Planning(
            split_bytes=split_bytes or 0, merge_bytes=merge_bytes or 0, plans_max=plans_max or 0,
            copy_bytes_per_s=copy_bytes_per_s or 0, replace_after_ms=replace_after_ms or 0,
            busy_percent=busy_percent or 0, idle_percent=idle_percent or 0, skew_percent=skew_percent or 0,
        )  # fmt: skip
    if wanted.ListFields():
        _set(options, pb.SetPlanningRequest(limits=wanted, dry_run=dry_run))
    else:
        _print(
            options, call_admin(options, lambda admin: admin.get_planning(pb.GetPlanningRequest())).planning
        )


def proposal_fields(proposal: Proposal) -> Fields:
    """Returns the JSON fields of a proposal, which is either a plan or a leadership transfer."""
    transfer = {"shard": proposal.transfer_group, "to": proposal.transfer_to}
    return {
        "policy": word(proposal, "policy"),
        "plan": plan_fields(proposal.plan) if proposal.HasField("plan") else None,
        "transfer": transfer if proposal.transfer_group else None,
        "why": proposal.why,
    }


def _action_text(proposal: Proposal) -> str:
    if proposal.transfer_group:
        return f"transfer leadership of shard {proposal.transfer_group} to node {proposal.transfer_to}"
    if not proposal.HasField("plan"):
        return "nothing"
    plan = proposal.plan
    text = f"{word(plan, 'kind')} {', '.join(str(shard.group) for shard in plan.sources)}"
    if plan.kind != plan.KIND_MOVE or not plan.targets:
        return text
    return f"{text} to nodes {','.join(str(replica.node) for replica in plan.targets[0].replicas)}"


@cluster_options
def explain(options: Options) -> None:
    """Shows what the planner would do now, and why.

    Actions are listed in the order in which the planner would take them. For each policy that would do
    nothing, the reason is shown. The command changes nothing.
    """
    response = call_admin(options, lambda admin: admin.explain_planning(pb.ExplainPlanningRequest()))
    if options.is_json:
        print_json(
            {"proposals": [proposal_fields(p) for p in response.proposals], "idle": list(response.idle)}
        )
        return
    if response.proposals:
        columns: Columns[Proposal] = {"POLICY": "policy", "ACTION": _action_text, "REASON": "why"}
        print_rows(options, response.proposals, columns, proposal_fields)
    else:
        click.echo("nothing to do")
    for reason in response.idle:
        click.echo(f"idle: {reason}")
