"""Declares `holdfast group list|show|apply|delete`, which managing.py implements."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from holdfast_cli.commands import Options, command_group, dry_run_option, in_namespace, run, subcommand
from holdfast_cli.confirmation import confirm_by_name
from holdfast_cli.groups import group_file, managing
from holdfast_cli.output import count_text
from holdfast_cli.rollouts.stages import stage_options

EXAMPLES = """
# Give a site a default, and see the group
$ holdfast rollout start oslo tz=Europe/Oslo --label site=oslo --standing -n fleet
$ holdfast group show oslo -n fleet

# Keep all groups in a file
$ holdfast group list -o json -n fleet > groups.json
$ holdfast group apply groups.json --dry-run -n fleet
"""
_APPLY_EXAMPLES = """
# What would change, and for how many devices?
$ holdfast group apply groups.json --dry-run -n fleet

# Try each change on 5 members first, and wait until all of them stand
$ holdfast group apply groups.json --canary 5 --wait -n fleet

# Make the values count at once, and delete the groups that the file lacks
$ holdfast group apply groups.toml --canary 100% --prune --confirm fleet -n fleet
"""
_LIST_EXAMPLES = "# List the groups\n$ holdfast group list -n fleet"
_SHOW_EXAMPLES = "# Show a group's values and count its members\n$ holdfast group show oslo -n fleet"
_DELETE_EXAMPLES = """
# See what the members would lose, and then delete the group
$ holdfast group delete oslo --dry-run -n fleet
$ holdfast group delete oslo --confirm oslo -n fleet
"""
NAMED_MAX = 5


def register(root: click.Group) -> None:
    text = """Gives groups of devices their default settings.

    A group selects devices by prefix and labels. They get its values wherever they have none of their own.
    To change a single default, use `rollout start --standing`.
    """
    group = command_group(root, "group", text, EXAMPLES)
    subcommand(group, "list", _LIST_EXAMPLES)(list_groups)
    subcommand(group, "show", _SHOW_EXAMPLES)(show)
    subcommand(group, "apply", _APPLY_EXAMPLES)(apply)
    subcommand(group, "delete", _DELETE_EXAMPLES)(delete)


@in_namespace
def list_groups(options: Options, namespace: str) -> None:
    """Lists the groups of a namespace. With -o json, it prints a file for `apply`."""
    run(managing.list_groups(options, namespace))


@click.argument("name")
@in_namespace
def show(options: Options, name: str, namespace: str) -> None:
    """Shows a group's values and the changes that are being tried, and counts its members."""
    run(managing.show(options, namespace, name))


@click.argument("file", type=click.Path(path_type=Path, exists=True, dir_okay=False, allow_dash=True))
@click.option("--prune", is_flag=True, help="Also delete the groups that the file lacks.")
@click.option("--confirm", metavar="NAMESPACE", help="The namespace's name, to let --prune delete groups.")
@stage_options
@click.option(
    "--wait",
    is_flag=True,
    help="Wait until the groups' rollouts end, also earlier ones. Exits with 1 if the change is aborted.",
)
@dry_run_option
@in_namespace
def apply(
    options: Options, file: Path, prune: bool, confirm: str | None, wait: bool, namespace: str,
    **settings: Any,
) -> None:  # fmt: skip
    """Creates and changes groups to match a file, all or none.

    Each group that differs gets a rollout, which tries the difference on its members in stages. With --canary
    100%, or in a group without members, the values count at once. A group loses the values that the file
    lacks.

    FILE is JSON (- for stdin), or TOML if its name ends in .toml. It has at most 16 MiB. Each group needs
    `labels`, `prefix` or `"all_devices": true`, and the higher `priority` wins a field.

    \b
    {"groups": [
      {"name": "fleet", "all_devices": true, "values": {"tz": "UTC"}},
      {"name": "oslo", "labels": {"site": "oslo"}, "priority": 10,
       "values": {"tz": "Europe/Oslo"}}
    ]}
    """  # noqa: D301
    groups = group_file.read(file)
    if prune and not settings["dry_run"]:
        prune = _may_prune(options, namespace, {each.name for each in groups}, confirm)
    follow = f"if the rollouts have started, they continue. See `holdfast rollout status -n {namespace}`"
    work = managing.apply(options, namespace, groups, settings | {"prune": prune}, waits=wait)
    run(work, continues="" if settings["dry_run"] else follow)


def _may_prune(options: Options, namespace: str, kept: set[str], confirm: str | None) -> bool:
    """Asks for a confirmation if a group would be deleted, and returns whether it was given."""
    lost = [each.name for each in run(managing.fetch_all(options, namespace)) if each.name not in kept]
    if not lost and confirm is None:
        return False
    named = ", ".join(lost[:NAMED_MAX])
    if len(lost) > NAMED_MAX:
        named += ", ..."
    confirm_by_name(namespace, confirm, f"{count_text(len(lost), 'group')} ({named})")
    return True


@click.argument("name")
@click.option("--confirm", metavar="NAME", help="The group's name, to confirm without a prompt.")
@click.option("--wait", is_flag=True, help="Wait until a worker has rewritten the documents of all members.")
@dry_run_option
@in_namespace
def delete(
    options: Options, name: str, confirm: str | None, wait: bool, dry_run: bool, namespace: str
) -> None:  # fmt: skip
    """Deletes a group at once, so that its members lose its values.

    The deletion is a rollout without stages, and `holdfast rollout undo` brings the group back.
    """
    if not dry_run:
        members = 0
        if confirm is None:
            members = run(managing.count_members(options, namespace, name))
        confirm_by_name(name, confirm, f"group {name}, and its defaults on {count_text(members, 'device')}")
    follow = f"the group may have been deleted. See `holdfast group list -n {namespace}`"
    work = managing.delete(options, namespace, name, dry_run=dry_run, waits=wait)
    run(work, continues="" if dry_run else follow)
