"""Reports shards led by this node whose session tables are full or throttle writes with idempotency keys."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from holdfast._shared.status.problems import group_name

from holdfast_node import limits
from holdfast_node.shard.shard import Shard


def session_table_problems(node: int, shards: Iterable[Shard]) -> dict[str, list[str]]:
    """Returns findings about session tables, by the kinds in holdfast/_shared/status/advice.py."""
    refusing_all: list[Shard] = []
    refusing_keys: list[Shard] = []
    slowing: list[Shard] = []
    for shard in shards:
        if not shard.is_leader or shard.moved is not None:
            continue
        if shard.state.sessions.is_full():
            refusing_all.append(shard)
        elif shard.state.sessions.byte_count >= limits.IDEMPOTENCY_TABLE_BYTES_MAX:
            refusing_keys.append(shard)
        elif shard.pacer.has_slowed_lately():
            slowing.append(shard)
    return {
        "session-table-full": [
            *_text(node, "has no room to remember writes, and refuses them", refusing_all),
            *_text(node, "has no room for more idempotency keys, and refuses their writes", refusing_keys),
        ],
        "idempotency-rate": _text(node, "delays or refuses writes with idempotency keys", slowing),
    }


def _text(node: int, what: str, shards: Sequence[Shard]) -> list[str]:
    more = f" and {len(shards) - 1} more" if len(shards) > 1 else ""
    return [f"node {node} {what} in {group_name(shards[0].entry)}{more}"] if shards else []
