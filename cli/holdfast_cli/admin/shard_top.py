"""`holdfast shard top`: lists the busiest or largest shards, or the hottest keys.

A shard's revision grows by one with every key that changes. Two readings of it and the time between them give
the write rate. Read rates are shown only for hot keys.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import TYPE_CHECKING

import click
from holdfast._shared.status.hot_keys import LISTED_PER_S, summed
from holdfast._shared.status.overview import Overview
from holdfast.errors import HoldfastError
from holdfast.shardmap import Shard

from holdfast_cli.admin.overview import print_unanswered, shard_row_fields
from holdfast_cli.calls import call_admin
from holdfast_cli.commands import Options, cluster_options, note
from holdfast_cli.lazy import asyncio, survey
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.output import (
    Columns,
    Fields,
    bytes_field,
    bytes_text,
    json_fields,
    print_notes,
    print_rows,
    range_text,
    size_text,
    warn,
)
from holdfast_cli.parameters import SECONDS

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast._shared.status.overview import NodeReplica
    from holdfast.v1.placement_pb2 import HotKey, Node

EXAMPLES = """
# List the ten shards with the most writes in the last second
$ holdfast shard top

# List the three largest shards
$ holdfast shard top --by bytes --limit 3

# Measure the write rate over ten seconds
$ holdfast shard top --over 10s

# List the hot keys, which are read and written most right now
$ holdfast shard top --keys
"""

ORDERS = {"writes": "writes_per_s", "bytes": "bytes", "keys": "keys"}
_COLUMNS: Columns[Shard] = {
    "SHARD": "shard", "WRITES/S": ("writes_per_s", round), "KEYS": "keys", "SIZE": ("bytes", size_text),
    "LEADER": "leader", "NAMESPACE": "namespace", "RANGE": range_text,
}  # fmt: skip
_KEY_COLUMNS: Columns[HotKey] = {
    "READS/S": lambda hot: hot.reads_per_s or None, "WRITES/S": lambda hot: hot.writes_per_s or None,
    "SHARD": "shard", "NAMESPACE": "namespace",
    "KEY": lambda hot: bytes_text(hot.key) or "(keys you may not read)",
}  # fmt: skip


def revisions(replicas: Iterable[NodeReplica]) -> dict[int, int]:
    """Returns each group's highest revision among its current replicas."""
    highest: dict[int, int] = {}
    for entry in (entry for entry in replicas if entry.is_current):
        highest[entry.group] = max(entry.status.revision, highest.get(entry.group, 0))
    return highest


async def _measure(admin: Connection, over_s: float) -> tuple[Overview, dict[int, float]]:
    """Measures write rates for `over_s` seconds.

    Returns the final overview, and the writes per second of each group that existed the whole time.
    """
    before = revisions((await survey.overview(admin)).replicas)
    began = time.monotonic()
    await asyncio.sleep(over_s)
    overview = await survey.overview(admin)
    took_s = max(time.monotonic() - began, 1e-3)
    after = revisions(overview.replicas)
    return overview, {
        group: round(max(revision - before[group], 0) / took_s, 1)
        for group, revision in after.items()
        if group in before
    }


async def _hot_keys(options: Options, admin: Connection) -> list[HotKey]:
    """Returns the hot keys with their rates summed over all nodes, busiest first."""

    async def keys_of(node: Node) -> Iterable[HotKey]:
        request, timeout_s = pb.ListHotKeysRequest(), survey.timeout_for(admin, node)
        try:
            return (await admin.at(node.address).list_hot_keys(request, timeout_s=timeout_s)).keys
        except HoldfastError:
            note(f"node {node.id} did not answer: its share is missing ({node.address} cannot be reached)")
            return ()

    nodes, warnings = await survey.nodes(admin)
    warn(options, *warnings)
    reported = await asyncio.gather(*(keys_of(node) for node in nodes if node.address))
    return summed(hot for keys in reported for hot in keys)


def _key_fields(hot: HotKey) -> Fields:
    rates = json_fields(hot, "reads_per_s writes_per_s")
    return {**rates, "shard": hot.group, "namespace": hot.namespace, **bytes_field("key", hot.key or None)}


@click.option("--keys", "of_keys", is_flag=True, help="List the keys that are hot now instead of shards.")
@click.option("-n", "--namespace", help="Only this namespace.")
@click.option(
    "--by", "order", type=click.Choice(list(ORDERS)), default="writes", show_default=True, help="Order."
)
@click.option(
    "--limit", type=click.IntRange(min=1), default=10, show_default=True, help="Maximum number of rows."
)
@click.option(
    "--over", "over_s", type=SECONDS, default=1.0, help="Measure the write rate over this time. Default: 1s."
)
@cluster_options
def top(
    options: Options, namespace: str | None, order: str, limit: int, over_s: float, of_keys: bool
) -> None:
    """Lists the busiest or largest shards.

    No write rate is shown for a shard that had no leader, or that was created during the measurement.
    """
    if of_keys:
        hot_keys = call_admin(options, lambda admin: _hot_keys(options, admin))
        keys = [each for each in hot_keys if namespace in (None, each.namespace)]
        empty_text = (
            f"no key stands out: a key is listed once it gets about {LISTED_PER_S} operations per second and"
            " 1 % of its shard's operations"
        )
        print_rows(options, keys[:limit], _KEY_COLUMNS, _key_fields, empty=empty_text)
        if len(keys) > limit:
            print_notes(options, f"{limit} of {len(keys)} keys; --limit shows more")
        return
    overview, rates = call_admin(options, lambda admin: _measure(admin, over_s))
    warn(options, *overview.warnings)

    def fields(shard: Shard) -> Fields:
        return {**shard_row_fields(overview, shard), "writes_per_s": rates.get(shard.group)}

    shards = [shard for shard in overview.shards if namespace in (None, shard.namespace)]
    shards.sort(key=lambda shard: (-(fields(shard)[ORDERS[order]] or 0), shard.group))
    print_rows(options, shards[:limit], _COLUMNS, fields)
    if len(shards) > limit:
        print_notes(options, f"{limit} of {len(shards)} shards; --limit shows more")
    print_unanswered(options, overview)
