"""The interface through which a shard's writes, reads and leader tasks access the shard."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from holdfast._shared.documents.groups import Groups
from holdfast.errors import HoldfastError

from holdfast_node.cache.op import Op
from holdfast_node.cache.policy import MemoryBound
from holdfast_node.cache.results import Page
from holdfast_node.eviction.driver import Replica
from holdfast_node.monitoring.namespace_traffic import NamespaceTraffic
from holdfast_node.quotas.slices.holder import SliceHolder
from holdfast_node.raft_group import Driver
from holdfast_node.shard.hot_keys import HotKeys

Search = Callable[[Op, int, int], Page]
"""A function that serves a scan with a search.

It takes the scan, the time up to which keys are hidden as expired, and the group's time. It raises
HoldfastError if the search is invalid.
"""


class ShardContext(Replica, Protocol):
    """A shard that has been attached to its Raft group. Implemented by `shard.Shard`."""

    @property
    def cluster_level(self) -> int: ...
    @property
    def wanted_groups(self) -> Groups: ...
    @property
    def groups(self) -> Groups: ...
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
    def search(self) -> Search | None: ...
    @property
    def moved(self) -> HoldfastError | None:
        """The error with which a sealed shard refuses operations, or None if it still serves them."""
        ...

    def time_ms(self) -> int:
        """Returns the group's current time, which advances even while no entry is applied."""
        ...

    @property
    def stamp_ms(self) -> Callable[[], int]:
        """A function that returns the group's time.

        While the voters' time is unknown, it returns the wall clock if that is later.
        """
        ...

    def latest_ms(self) -> int:
        """Returns the later of the group's time and the wall clock.

        The group's time is behind after a restart without a leader.
        """
        ...
