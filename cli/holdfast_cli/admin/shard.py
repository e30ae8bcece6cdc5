"""`holdfast shard list|show|locate`: inspects shards.

The subcommands that change shards are in shard_reshape.py.
"""

from __future__ import annotations

from functools import partial

import click
from holdfast.shardmap import Shard, ShardMap

from holdfast_cli.admin import shard_reshape, shard_top
from holdfast_cli.admin.overview import (
    find_group,
    placement_text,
    print_unanswered,
    read_overview,
    replica_fields,
    shard_row_fields,
)
from holdfast_cli.commands import (
    CommandError,
    Options,
    cluster_options,
    command_group,
    namespace_option,
    subcommand,
)
from holdfast_cli.output import (
    Columns,
    Fields,
    bytes_text,
    parse_bytes,
    print_notes,
    print_rows,
    range_text,
    size_text,
)

EXAMPLES = """
# List all shards and their leaders
$ holdfast shard list

# Find the shard of a key
$ holdfast shard locate device/17/brightness

# List the busiest shards
$ holdfast shard top

# Split a shard into two halves
$ holdfast shard split 2 --middle
"""

_LIST = """
# List all shards
$ holdfast shard list

# List the shards of one namespace as JSON
$ holdfast shard list -n default -o json
"""

_SHOW = """
# Show the replicas of shard 2 and their log positions
$ holdfast shard show 2

# Show the placement group; `holdfast cluster status` prints its id
$ holdfast shard show 1
"""

_LOCATE = """
# Find the shard of a key, and the address of its leader
$ holdfast shard locate device/17/brightness

# Find the shard of a key in a hashed namespace
$ holdfast shard locate -n fleet SN-00042/brightness
"""

_COLUMNS: Columns[Shard] = {
    "SHARD": "shard", "NAMESPACE": "namespace", "RANGE": range_text, "LEADER": "leader",
    "REPLICAS": "replicas", "KEYS": "keys", "SIZE": ("bytes", size_text),
}  # fmt: skip
_REPLICA_COLUMNS = {
    "NODE": "node", "ROLE": "role", "TERM": "term", "APPLIED": "applied_index", "COMMIT": "commit_index",
    "DURABLE": "durable_index", "LAST": "last_index", "SNAPSHOT": "snapshot_index", "QUORUM": "has_quorum",
    "KEYS": "keys",
}  # fmt: skip


def register(root: click.Group) -> None:
    group = command_group(root, "shard", "Lists, splits, merges and moves shards.", EXAMPLES)
    subcommand(group, "list", _LIST)(list_shards)
    subcommand(group, "show", _SHOW)(show)
    subcommand(group, "locate", _LOCATE)(locate)
    subcommand(group, "top", shard_top.EXAMPLES)(shard_top.top)
    shard_reshape.register(group)


@click.option("-n", "--namespace", help="Only this namespace.")
@cluster_options
def list_shards(options: Options, namespace: str | None) -> None:
    """Lists all shards with their key ranges, leaders and sizes.

    In a hashed namespace RANGE is a range of hashes, in hex.
    """
    overview = read_overview(options)
    shards = [shard for shard in overview.shards if namespace in (None, shard.namespace)]
    print_rows(options, shards, _COLUMNS, partial(shard_row_fields, overview))
    print_unanswered(options, overview)


@click.argument("shard", type=int)
@cluster_options
def show(options: Options, shard: int) -> None:
    """Shows a shard and its replicas.

    SHARD may also be the id of the placement group, or an earlier id. A shard that was moved is shown under
    its new id. For one that was split or merged, the command fails and names the successors.
    """
    overview = read_overview(options)
    group = find_group(options, overview, shard)
    own = overview.replicas_of(group)
    rows = list(map(replica_fields, own))
    if group.namespace:
        print_notes(options, f"shard {group.group}, namespace {group.namespace}, {range_text(group)}")
    else:
        print_notes(options, placement_text(group, own))
    print_rows(
        options,
        rows,
        _REPLICA_COLUMNS,
        document={**shard_row_fields(overview, group), "replica_status": rows},
    )
    for row in rows:
        if row["stopped_because"]:
            print_notes(options, f"the replica on node {row['node']} has stopped: {row['stopped_because']}")
    known = {node.id for node in overview.nodes}
    for missing in sorted({r.node for r in group.replicas} - {entry.node for entry in own}):
        why = "has no replica of it yet" if missing in known else "does not answer"
        print_notes(options, f"node {missing} {overview.unanswered.get(missing, why)}")


@click.argument("key")
@namespace_option
@cluster_options
def locate(options: Options, key: str, namespace: str) -> None:
    """Finds the shard that holds a key."""
    raw = parse_bytes(key)
    overview = read_overview(options)
    shard = ShardMap(overview.epoch, overview.shards).locate(namespace, raw)
    if shard is None:
        names = ", ".join(sorted({entry.namespace for entry in overview.shards}))
        raise CommandError(f"no namespace {namespace!r}; the namespaces are {names}")
    row = shard_row_fields(overview, shard)
    columns: Columns[Fields] = {
        "KEY": lambda _: bytes_text(raw), "SHARD": "shard", "RANGE": lambda _: range_text(shard),
        "LEADER": "leader", "ADDRESS": ("leader", shard.address_of), "REPLICAS": "replicas",
    }  # fmt: skip
    print_rows(options, [row], columns, document=row)
