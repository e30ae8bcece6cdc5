"""`holdfast cluster upgrade`: shows how far an upgrade is, and finalizes it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from holdfast_cli.commands import Options, cluster_options, note, verb
from holdfast_cli.output import count_text, print_json, print_table
from holdfast_cli.placement.calls import ask_placement, request
from holdfast_cli.placement.messages import json_fields

if TYPE_CHECKING:
    from holdfast.v1.placement_pb2 import Upgrade

EXAMPLES = """
# Show the version of each node, and what the next feature level waits for
$ holdfast cluster upgrade

# When all nodes run the new version and you will not go back
$ holdfast cluster upgrade --finalize
"""


def register(group: click.Group) -> None:
    """Registers the command."""
    verb(group, "upgrade", EXAMPLES)(cluster_upgrade)


@click.option("--finalize", is_flag=True, help="Activate the next feature level. This cannot be undone.")
@cluster_options
def cluster_upgrade(options: Options, finalize: bool) -> None:
    """Shows the progress of an upgrade, or finalizes it.

    Upgraded nodes keep the formats of the active feature level, so you can put the old version back.
    --finalize activates the new level. It needs all nodes, and older versions refuse their data afterwards.
    """
    if finalize:
        answer = ask_placement(options, lambda placement: placement.finalize_upgrade(), writes=True)
    else:
        answer = request(options, "GetUpgrade")
    found = _upgrade_fields(answer.upgrade, changed=finalize and answer.changed)
    if options.is_json:
        print_json(found)
        return
    print_table(
        ("NODE", "ADDRESS", "STATE", "VERSION", "KNOWS LEVEL", "DATA NEEDS LEVEL"),
        [tuple(node.values()) for node in found["nodes"]],
    )
    _note_level(found)


def _upgrade_fields(upgrade: Upgrade, *, changed: bool) -> dict[str, Any]:
    return {
        "active_level": upgrade.active_level,
        "next_level": upgrade.next_level if upgrade.next_level > upgrade.active_level else None,
        "changed": changed,
        **json_fields(upgrade, "brings waits_for groups_behind incarnation"),
        "nodes": [
            {
                **json_fields(node, "id address"),
                "state": "up" if node.up else "down",
                **json_fields(node, "version? program_level? stored_level?"),
            }
            for node in upgrade.nodes
        ],
    }


def _note_level(found: dict[str, Any]) -> None:
    active = f"feature level {found['active_level']} is active"
    if found["next_level"] is None:
        note(f"finalized: {active}" if found["changed"] else f"{active}; there is nothing to finalize")
    else:
        note("\n  - ".join([f"{active}; level {found['next_level']} brings:", *found["brings"]]))
        if found["waits_for"]:
            note("\n  - ".join(["it cannot be finalized yet:", *found["waits_for"]]))
        else:
            note("all nodes are ready. To activate it for good: holdfast cluster upgrade --finalize")
    if found["groups_behind"]:
        shards = count_text(len(found["groups_behind"]), "shard")
        note(f"the level has not reached {shards} yet; `holdfast cluster health` shows if they lack a leader")
