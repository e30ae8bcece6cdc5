"""Counts the keys that the cluster evicts while a file is loaded, from the counters of its replicas."""

from __future__ import annotations

from contextlib import suppress

from holdfast._admin import survey
from holdfast._admin.clients import is_fake
from holdfast.client import Client
from holdfast.errors import HoldfastError

from holdfast_cli.calls import open_admin
from holdfast_cli.commands import CommandError, Options
from holdfast_cli.output import count_text

# Maps (group, node) to the number of keys evicted since the node started.
Counters = dict[tuple[int, int], int]


async def eviction_counters(options: Options, client: Client) -> Counters | None:
    """Fetches the eviction counters of the client's namespace, or None if they are unavailable."""
    if is_fake(client):
        return None  # the in-memory fake of tests evicts nothing, and has no nodes that could be asked
    with suppress(HoldfastError, CommandError):
        async with open_admin(options) as admin:
            replicas = (await survey.replicas(admin, is_prompt=True)).replicas
        return {
            (replica.group, replica.node): replica.status.evicted
            for replica in replicas
            if replica.status.shard.namespace == client.namespace
        } or None
    return None


def evicted_between(before: Counters | None, after: Counters | None) -> int | None:
    """Returns how many keys were evicted between two readings of the counters, or None if unknown.

    All replicas of a shard evict the same keys, so the greatest difference counts. A node that restarted
    counts from 0, and a shard that was split or moved has new replicas.
    """
    if before is None or after is None:
        return None
    known = {group for group, _ in before}
    most: dict[int, int] = {}
    for (group, node), count in after.items():
        if (group, node) in before or group not in known:
            most[group] = max(most.get(group, 0), count - before.get((group, node), 0))
    return sum(most.values())


def text_of(evicted: int, namespace: str) -> str:
    """Returns the warning that tells the user about evictions."""
    return (
        f"the cluster evicted {count_text(evicted, 'key')} during this command, because the namespace is"
        f" full: see holdfast namespace list, and holdfast namespace set {namespace} --max-bytes, --max-keys"
        " or --budget"
    )
