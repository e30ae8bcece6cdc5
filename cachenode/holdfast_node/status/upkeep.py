"""Health checks for things that fill up, expire or await an operator, and have no safe automatic fix.

docs/reference/status.md has the complete list. None of these findings is critical, because the cluster
still serves.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from holdfast._shared.status.overview import Overview, enum_word
from holdfast._shared.status.problems import Problem
from holdfast._shared.text import age_text, count_text, size_text
from holdfast.v1 import placement_pb2 as pb

from holdfast_node.access.authorizer import Authorizer
from holdfast_node.access.changes import ROWS_MAX, TABLE_BYTES_MAX
from holdfast_node.access.table import REVOKED, TOKEN, AccessTable
from holdfast_node.config import NODES_MAX, SHARDS_MAX
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.limits import CONSUMERS_MAX
from holdfast_node.monitoring.expiry import WARN_S, expiry_text
from holdfast_node.placement.namespaces import NAMESPACES_MAX
from holdfast_node.placement.nodes import NODE_ID_MAX
from holdfast_node.shard.shard import Shard
from holdfast_node.status.checks import LIMIT_SHARE_MAX

ACCESS_CHECK_MS: Final = 60_000
CLOCK_AHEAD_MS_MAX: Final = 60_000
_ESSENTIAL_POLICIES: Final = frozenset(("split-by-size", "replace", "drain"))
"""The policies that raise a finding when paused. The others only optimize, and may stay paused for good."""


def table_problems(overview: Overview, namespaces: Sequence[pb.Namespace]) -> Iterator[Problem]:
    """Reports counts, such as those of nodes, namespaces and shards, that are near their fixed limits."""
    tables = (
        ("nodes", sum(not node.replaced for node in overview.nodes), NODES_MAX),
        ("node ids", max((node.id for node in overview.nodes), default=0), NODE_ID_MAX),
        ("namespaces", len(namespaces), NAMESPACES_MAX),
        ("shards", len(overview.shards), SHARDS_MAX),
    )
    for name, used, limit in tables:
        if used > LIMIT_SHARE_MAX * limit:
            yield Problem("table-full", f"the cluster uses {used} of at most {limit} {name}")
    for namespace in namespaces:
        used = len(namespace.consumers)
        if used > LIMIT_SHARE_MAX * CONSUMERS_MAX:
            text = f"namespace {namespace.name} uses {used} of at most {CONSUMERS_MAX} consumers"
            yield Problem("table-full", text, namespace=namespace.name)


def upgrade_problems(nodes: Iterable[pb.Node], active_level: int) -> Iterator[Problem]:
    """Reports an upgrade that has not reached every node, or that has not been finalized."""
    versions = sorted({node.version for node in nodes if node.version and not node.replaced})
    if len(versions) > 1:
        yield Problem("upgrade-unfinished", f"the nodes run different versions: {', '.join(versions)}")
    elif active_level < LEVEL_MAX:
        text = f"the upgrade is not finalized: feature level {active_level} is active instead of {LEVEL_MAX}"
        yield Problem("upgrade-unfinished", text)


def planner_problems(planning: pb.Planning) -> Iterator[Problem]:
    """Reports paused policies without which the cluster cannot repair itself or grow."""
    field = planning.DESCRIPTOR.fields_by_name["paused"]
    paused = _ESSENTIAL_POLICIES.intersection(enum_word(field, policy) for policy in planning.paused)
    if paused:
        yield Problem("planner-paused", f"the planner is paused for: {', '.join(sorted(paused))}")


def membership_problems(nodes: Iterable[pb.Node]) -> Iterator[Problem]:
    """Reports nodes that an operator has begun to add or to remove."""
    for node in nodes:
        name = f"node {node.id} ({node.address})"
        if node.expected:
            yield Problem("node-expected", f"{name} was added, but has not joined yet", node.id)
        elif node.draining:
            yield Problem("node-draining", f"{name} is marked for draining, and is still a member", node.id)


def shard_clock_problems(shards: Iterable[Shard]) -> list[str]:
    """Reports the shard whose time is furthest ahead, among those that this node leads."""
    led = ((shard.clock_ahead_ms(), shard.entry.group) for shard in shards if shard.is_leader)
    ahead_ms, group = max(led, default=(0, 0))
    if ahead_ms <= CLOCK_AHEAD_MS_MAX:
        return []
    return [f"the time of shard {group} is {age_text(ahead_ms / 1000)} ahead of the nodes' clocks"]


class AccessCheck:
    """Checks the access table. It keeps the result for a while, because the table can have many rows."""

    def __init__(self, authorizer: Authorizer) -> None:
        self._authorizer = authorizer
        self._checked: tuple[int, int] | None = None
        self._findings: list[Problem] = []

    def problems(self, now_ms: int) -> list[Problem]:
        table = self._authorizer.table
        state = table.version, now_ms // ACCESS_CHECK_MS
        if state != self._checked:
            self._checked = state
            self._findings = [*_fullness_problems(table, now_ms), *self._token_problems(now_ms / 1000)]
        return self._findings

    def _token_problems(self, now_s: float) -> Iterator[Problem]:
        if not self._authorizer.enabled:
            return
        for owners, expires_s in sorted(self._authorizer.token_expiries().items()):
            if expires_s - now_s < WARN_S:
                yield Problem("token-expiry", f"an API token for {owners} {expiry_text(expires_s, now_s)}")


def _fullness_problems(table: AccessTable, now_ms: int) -> Iterator[Problem]:
    """Reports an access table that is nearly full.

    Expired tokens do not count, because they are removed when their space is needed.
    """
    if not _high_usage(table):
        return
    expired = {TOKEN + token.id: b"" for token in table.each(TOKEN) if 0 < token.expires_ms <= now_ms}
    table = table.changed(expired)
    if usage := _high_usage(table):
        tokens = count_text(sum(key.startswith(TOKEN) for key in table.rows), "token")
        revocations = count_text(sum(key.startswith(REVOKED) for key in table.rows), "revocation")
        yield Problem("access-table-full", f"the access table uses {usage}, with {tokens} and {revocations}")


def _high_usage(table: AccessTable) -> str:
    """Describes the access table's usage if it is near its row or size limit, or else returns ''."""
    if len(table.rows) > LIMIT_SHARE_MAX * ROWS_MAX:
        return f"{len(table.rows)} of at most {ROWS_MAX} entries"
    size = sum(map(len, table.rows.values()))
    if size > LIMIT_SHARE_MAX * TABLE_BYTES_MAX:
        return f"{size_text(size)} of at most {size_text(TABLE_BYTES_MAX)}"
    return ""
