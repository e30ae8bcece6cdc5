"""Serves the searches of one replica, with its index if it has one."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from google.protobuf.message import DecodeError
from holdfast._shared.device_rules import DeviceRules
from holdfast._shared.documents.groups import Groups
from holdfast._shared.documents.search import KEY_WORK, Examiner, Search
from holdfast._shared.documents.selection import WITH_DELETED_ROWS
from holdfast._shared.protocol.argument_types import invalid
from holdfast.units import HASH_BYTES
from holdfast.v1.device_record_pb2 import DeviceSearch
from holdfast.v1.devices_pb2 import DeviceScan

from holdfast_node.cache.op import Op
from holdfast_node.cache.results import Page
from holdfast_node.devices.index import planning
from holdfast_node.devices.index.shard_index import ShardIndex
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL
from holdfast_node.shard.shard import Shard

QUERY_BYTES_MAX: Final = 512 << 10
_NOT_PERMITTED: Final = "the index serves only callers who may read the whole namespace"

RolloutExaminer = Callable[[DeviceSearch, Groups, DeviceRules], Examiner]
"""Makes the examiner for a search with `rollout`. Raises INVALID if that is malformed."""


class Searcher:
    """The searches and the index of one replica. keeper.py builds and drops the index.

    Attributes:
        has_devices: Whether a search or a sample has found a document here.
        lacks_memory: Whether the index is missing for that reason.
        exceeds_quota: Whether the memory that it lacks is that of its namespace's quota.
    """

    has_devices = lacks_memory = exceeds_quota = False
    _index: ShardIndex | None = None

    def __init__(self, shard: Shard, rollout_examiner: RolloutExaminer) -> None:
        self.shard = shard
        self._rollout_examiner = rollout_examiner

    @property
    def index(self) -> ShardIndex | None:
        index = self._index
        if index is not None and not (index.is_open and index.state is self.shard.state):
            self._index = None  # it has failed, or a snapshot has replaced the state
        return self._index

    def replace_index(self, make: Callable[[], ShardIndex] | None) -> None:
        if self._index is not None:
            self._index.close()
        self._index = make() if make else None

    def search(self, op: Op, hide_at: int, now_ms: int) -> Page:
        """Returns a scan's page with only the devices for the caller, and a tally. This is `Shard.search`."""
        assert isinstance(op.feature, bytes), "it has a search"
        assert op.range is not None, "it is a scan"
        query = self._query_of(op.feature)
        search = Search(query)
        units = self.shard.entry.units
        index = self.index if query.may_use_index else None
        is_count = not (query.limit or query.rollout)
        if index and is_count:
            counted = self._counted(index, op, search, hide_at)
            if counted:
                return counted
        candidates = None
        if index:
            terms = planning.terms_for(index, query, search.selection)
            if terms is not None:
                candidates = index.candidates(terms, op.range)
        page = self.shard.state.read(op, hide_at, now_ms, candidates).page
        assert page is not None, "a scan has one"
        examiner: Examiner = search
        if query.rollout:
            examiner = self._rollout_examiner(query, self.shard.groups, self.shard.state.policy.device_rules)
        items = page.items
        key_offset = HASH_BYTES if units and units.hashed else 0
        result = examiner.run(items, now_ms, query.limit, key_offset)
        lists_all = search.selection.is_open and search.selection.takes_live and query.limit
        if not query.rollout and not lists_all:
            is_narrowed = index is not None and index.unbuilt is None and candidates is not None
            if result.examined and not is_narrowed:
                reason = self._why_scan(search) if query.may_use_index else _NOT_PERMITTED
                result.tally.scan.CopyFrom(DeviceScan(devices=result.examined, reason=reason))
        self.has_devices |= bool(result.work)
        following = page.next
        if result.examined < len(items):
            following = items[result.examined].key
        return Page(
            tuple([items[at] for at in result.matches]),
            following,
            result.tally.SerializeToString(),
            len(op.feature) + result.work,
            is_count=not query.limit,
        )

    def _query_of(self, encoded: bytes) -> DeviceSearch:
        """Decodes a scan's search, and adapts it to this shard. Raises INVALID."""
        if len(encoded) > QUERY_BYTES_MAX:
            raise invalid("scan.device_search", f"has more than {QUERY_BYTES_MAX} bytes")
        try:
            query = DeviceSearch.FromString(encoded)
        except DecodeError:
            raise invalid("scan.device_search", "is for nodes: call Devices.Find or Count") from None
        if self.shard.state.level < SAFE_DEFAULTS_LEVEL and not query.selection.deleted_rows:
            # The shards of 0.7.0 include them, and its nodes rely on that for an export.
            query.selection.deleted_rows = WITH_DELETED_ROWS
        if self.shard.state.policy.mirror.is_copy:  # its reports are as recent as the rest of its data
            query.ClearField("home")
        return query

    def _counted(self, index: ShardIndex, op: Op, search: Search, hide_at: int) -> Page | None:
        """Answers a count of the whole shard from the counters, if they can tell."""
        shard = self.shard
        is_whole = op.among is None and op.range is not None and op.range.covers(shard.entry.range)
        if not is_whole or shard.state.pages.deadlines.has_due(hide_at):
            return None
        counts = planning.counts_for(index, search)
        if counts is None:
            return None
        tally = search.tally_of(counts)
        if tally is None:
            return None
        return Page((), b"", tally.SerializeToString(), KEY_WORK * len(counts), is_count=True)

    def _why_scan(self, search: Search) -> str:
        if self.lacks_memory:
            return f"node {self.shard.node} has no memory for the index. See `holdfast cluster health`"
        if self.index is None or self.index.unbuilt is not None:
            return "the index is still being built"
        return planning.advice_for(self.index, search, self.shard.entry.namespace)
