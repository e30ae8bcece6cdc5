"""`holdfast cluster upgrade`: shows the progress of an upgrade, and finalizes it."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click
from holdfast._shared.floor import CURE, LEVEL_MIN

from holdfast_cli.calls import call_admin
from holdfast_cli.commands import Options, cluster_options, note
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.output import Fields, count_text, json_fields, print_rows, warn

if TYPE_CHECKING:
    from holdfast.v1.placement_pb2 import Upgrade

EXAMPLES = """
# Show each node's version, and what still blocks the next feature level
$ holdfast cluster upgrade

# Finalize once all nodes run the new version and you are sure that you will not roll back
$ holdfast cluster upgrade --finalize
"""

FINALIZE_S = 15.0
_COLUMNS = {
    "NODE": "id", "ADDRESS": "address", "STATE": "state", "VERSION": "version",
    "KNOWS LEVEL": "program_level", "DATA NEEDS LEVEL": "stored_level",
}  # fmt: skip


@click.option("--finalize", is_flag=True, help="Activate the next feature level. This cannot be undone.")
@cluster_options
def cluster_upgrade(options: Options, finalize: bool) -> None:
    """Shows the progress of an upgrade, or finalizes it.

    Upgraded nodes continue to use the formats of the active feature level, so you can still roll back to the
    old version. --finalize activates the new feature level. All nodes must be up for that, and afterwards
    older versions refuse to open their data.
    """
    if finalize:
        request, timeout_s = pb.FinalizeUpgradeRequest(), max(options.timeout_s, FINALIZE_S)
        answer = call_admin(
            options, lambda admin: admin.finalize_upgrade(request, timeout_s=timeout_s), writes=True
        )
        fields = _upgrade_fields(answer.upgrade, changed=answer.changed)
    else:
        upgrade = call_admin(options, lambda admin: admin.get_upgrade(pb.GetUpgradeRequest())).upgrade
        fields = _upgrade_fields(upgrade, changed=False)
    print_rows(options, fields["nodes"], _COLUMNS, document=fields)
    if not options.is_json:
        _print_level(fields)
    if fields["active_level"] < LEVEL_MIN:
        warn(options, f"the cluster is too old for a rolling upgrade to this release: {CURE}")


def _upgrade_fields(upgrade: Upgrade, *, changed: bool) -> Fields:
    return {
        "active_level": upgrade.active_level,
        "next_level": upgrade.next_level if upgrade.next_level > upgrade.active_level else None,
        "changed": changed,
        "brings": _new_features(upgrade),
        **json_fields(upgrade, "waits_for groups_behind incarnation"),
        "nodes": [
            {
                **json_fields(node, "id address"),
                "state": "up" if node.up else "down",
                **json_fields(node, "version? program_level? stored_level?"),
            }
            for node in upgrade.nodes
        ],
    }


def _new_features(upgrade: Upgrade) -> list[str]:
    """Returns descriptions of the features that finalizing the upgrade would activate.

    The responding node cannot describe the levels of newer nodes, and this program may not know them either.
    """
    from holdfast_node.feature_levels import FEATURES, LEVEL_MAX  # keeps the server out of --help

    if upgrade.active_level < LEVEL_MIN:  # this program describes only the levels above the floor
        return list(upgrade.brings)
    levels = range(upgrade.active_level + 1, upgrade.next_level + 1)
    own = [text for level, texts in FEATURES.items() if level in levels for text in texts]
    if not levels or upgrade.next_level <= LEVEL_MAX:
        return own
    if len(upgrade.brings) > len(own):
        return list(upgrade.brings)
    return [
        *own,
        "features that this version of the command does not know: use the newest release to see them",
    ]


def _print_level(fields: Fields) -> None:
    active = f"feature level {fields['active_level']} is active"
    if fields["next_level"] is None:
        note(f"finalized: {active}" if fields["changed"] else f"{active}; there is nothing to finalize")
    else:
        note("\n  - ".join([f"{active}; level {fields['next_level']} brings:", *fields["brings"]]))
        if fields["waits_for"]:
            note("\n  - ".join(["it cannot be finalized yet:", *fields["waits_for"]]))
        else:
            note("all nodes are ready. To activate it permanently: holdfast cluster upgrade --finalize")
    if fields["groups_behind"]:
        shards = count_text(len(fields["groups_behind"]), "shard")
        note(f"the level has not reached {shards} yet; `holdfast cluster health` shows if they lack a leader")
