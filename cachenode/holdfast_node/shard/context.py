"""What the parts of a shard (writes, reads, leader tasks) see of it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from holdfast.errors import HoldfastError

from holdfast_node.cache.op import Op
from holdfast_node.cache.policy import MemoryBound
from holdfast_node.cache.results import Page
from holdfast_node.eviction.driver import Replica
from holdfast_node.monitoring.namespace_traffic import NamespaceTraffic
from holdfast_node.quotas.slices.holder import SliceHolder
from holdfast_node.raft_group import Driver
from holdfast_node.shard.hot_keys import HotKeys

FilterPage = Callable[[bytes, Page, int, int], Page]
"""Filters a scan's page: (its search, the page, the group's time, where a key starts in a place).

It raises HoldfastError if the search is invalid.
"""


class ShardContext(Replica, Protocol):
    """The shard, once it has its group: shard.Shard."""

    @property
    def cluster_level(self) -> int: ...
    @property
    def memory_bound(self) -> MemoryBound: ...
    @property
    def hot_reads(self) -> HotKeys: ...
    def count_load(self, ops: list[Op], hot_keys: HotKeys, now: float) -> None: ...
    def expect_readers(self) -> None: ...
    def refusal_of_growth(self) -> HoldfastError | None: ...
    @property
    def slices(self) -> SliceHolder: ...
    @property
    def driver(self) -> Driver: ...
    @property
    def traffic(self) -> NamespaceTraffic: ...
    @property
    def filter_page(self) -> FilterPage: ...
    @property
    def moved(self) -> HoldfastError | None:
        """Why a sealed shard refuses operations; None: it serves them."""
        ...

    def time_ms(self) -> int:
        """The group's clock now. It also runs while no entry is applied."""
        ...

    @property
    def stamp_ms(self) -> Callable[[], int]:
        """As `time_ms`, but at least the wall clock while the voters' time is not known."""
        ...

    def latest_ms(self) -> int:
        """As `time_ms`, but never behind the wall clock, as that is after a restart without a leader."""
        ...
