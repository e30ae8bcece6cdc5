"""The settings of a full namespace: the acts that change them, and the rules that hold over all its shards.

Leaders run their real evictors, and the placement leader hands out real slices. The model of each shard
evicts what the entries name, so book.py already checks that replicas evict the same keys at the same index.

A schedule has at most one period of `noevict`. So a shard that stops evicting follows a known request.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from holdfast.keys import KeyRange
from holdfast_node.cache.policy import UNITS, Eviction, Policy, Size
from holdfast_node.eviction.policies import POLICIES
from holdfast_node.placement.cluster import Namespace
from holdfast_node.placement.commands import SetNamespace

from tests.sim import violation as rule
from tests.sim.core_cluster import NAMESPACE, CoreCluster
from tests.sim.faults import Fault, Heal, _nothing
from tests.sim.lineage import LineageBook
from tests.sim.violation import Violation

if TYPE_CHECKING:
    from tests.sim.plan import Act
    from tests.sim.reshape_schedule import EvictionSchedule

NAMES = ("", *POLICIES)
"""'': CLOCK."""
# The clients write 12 keys of about 110 bytes.
BUDGETS = (250, 400, 700)
LIMITS = (Size(), Size(bytes=600), Size(bytes=900), Size(keys=4), Size(keys=7), Size(700, 6))
EVICTIONS_SEEN = (
    *(f"victims of {name}" for name in POLICIES),
    "slices raised", "writes OUT_OF_SPACE", "snapshots installed", "plans: split done", "plans: merge done",
)  # fmt: skip
"""A campaign that changes settings must have counted all of these."""


def first_policy(rng: random.Random) -> Policy:
    """The settings that a namespace starts with."""
    eviction = Eviction.NOEVICT if rng.random() < 0.15 else Eviction.CLOCK
    return Policy(rng.choice(BUDGETS), eviction, limit=rng.choice((Size(), *LIMITS)))


class Rules:
    """Checks each entry of a shard against what the operator has asked for.

    Attributes:
        never_evicts: the last request for a kind of eviction was for none.
        has_kept_keys: that was so at some time.
        limit: the limits, as long as they are the first ones. A changed limit holds only after a while.
    """

    def __init__(self, cluster: CoreCluster) -> None:
        self._cluster = cluster
        self.never_evicts = self.has_kept_keys = cluster.policy.eviction is Eviction.NOEVICT
        self.limit = cluster.policy.limit
        self.counts: Counter[str] = Counter()
        self._kept: dict[int, KeyRange] = {}  # the keys of the groups that have stopped evicting
        self._checked: dict[int, tuple[int, int, Size]] = {}  # by group: events, named victims, slice

    def check(self, book: LineageBook) -> None:
        """Checks what the model of a shard has done since the last call. Raises Violation."""
        model = book.model
        events, named, granted = self._checked.get(book.group, (0, 0, model.policy.slice))
        self._checked[book.group] = len(model.events), model.named, model.policy.slice
        where = f"group {book.group}, index {book.model_index}"
        leader = self._cluster.leader(book.group) if model.named > named else None
        if leader is not None:
            self.counts[f"victims of {leader.shard(book.group).eviction_policy}"] += model.named - named
        if self.never_evicts:
            self._check_kept(where, [key for kind, key, *_ in model.events[events:] if kind == "EVICTED"])
            if model.policy.eviction is Eviction.NOEVICT:
                self._kept[book.group] = book.span
        for unit in UNITS:
            if self.limit[unit] and model.policy.slice[unit] > granted[unit]:
                self.counts["slices raised"] += 1
                self._check_sum(where, unit)

    def _check_kept(self, where: str, evicted: list[bytes]) -> None:
        for key in evicted:
            for group, span in self._kept.items():
                if key in span:
                    why = f"{where}: {key!r} is evicted, although group {group} had stopped evicting"
                    raise Violation(rule.KEYS_KEPT, why)

    def _check_sum(self, where: str, unit: int) -> None:
        books = self._cluster.lineage.shard_books.values()
        ended = {parent.group for book in books for parent in book.parents}
        slices = {book.group: book.model.policy.slice[unit] for book in books if book.group not in ended}
        if sum(slices.values()) > self.limit[unit]:
            why = f"{where}: the groups have {slices} of {self.limit[unit]} {Size._fields[unit]}"
            raise Violation(rule.SLICES, why)


def excess(space: Namespace, books: Iterable[LineageBook]) -> str:
    """How the shards of a namespace differ from its settings. Empty: they follow them."""
    limit = Size(space.limits.bytes, space.limits.keys)
    models = {book.group: book.model for book in books}
    for group, model in models.items():
        policy = model.policy
        has_budget = limit.bytes or policy.budget_bytes == space.budget_bytes
        if (policy.eviction, policy.limit) != (space.eviction, limit) or not has_budget:
            return f"group {group} has {policy}, but its namespace is {space}"
        if space.eviction.evicts and not model.fits(Size()):
            return f"group {group} holds {model.used()} under {policy}"
    for unit in UNITS:
        used = sum(model.used()[unit] for model in models.values())
        if space.eviction.evicts and 0 < limit[unit] < used:
            return f"the shards hold {used} of {limit[unit]} {Size._fields[unit]}"
    return ""


# ---- acts ----------------------------------------------------------------------------------------------


def _set(schedule: EvictionSchedule, **changes: Any) -> Heal | None:
    """Sends the request of `holdfast namespace set`."""
    node = schedule.cluster.placement_leader()
    if node is None or node.core.placement is None:
        return None
    schedule.trace(f"namespace set {changes}")
    node.core.placement.propose(SetNamespace(NAMESPACE, **changes), lambda _: None)
    return _nothing


def _evict_by(schedule: EvictionSchedule, act: Act) -> Heal | None:
    """Selects another policy. A namespace that was switched to `noevict` stays so."""
    rules = schedule.rules
    if rules.never_evicts and schedule.fired["noevict"]:
        return None
    heal = _set(schedule, eviction=Eviction.CLOCK, eviction_policy=NAMES[act.how % len(NAMES)])
    if heal is not None:
        rules.never_evicts = False
    return heal


def _noevict(schedule: EvictionSchedule, act: Act) -> Heal | None:
    """Stops eviction. The name of the policy stays, so leaders name victims until they apply the change."""
    rules = schedule.rules
    heal = None if rules.has_kept_keys else _set(schedule, eviction=Eviction.NOEVICT)
    if heal is not None:
        rules.never_evicts = rules.has_kept_keys = True
    return heal


def _budget(schedule: EvictionSchedule, act: Act) -> Heal | None:
    """Raises or lowers the budget of each shard."""
    return _set(schedule, budget_bytes=BUDGETS[act.how % len(BUDGETS)])


def _limit(schedule: EvictionSchedule, act: Act) -> Heal | None:
    """Sets, changes or removes the limits on bytes and keys."""
    heal = _set(schedule, limits=LIMITS[act.how % len(LIMITS)]._asdict())
    if heal is not None:
        schedule.rules.limit = Size()
    return heal


ACTS: dict[str, Fault] = {
    "evict-by": _evict_by,  # type: ignore[dict-item]
    "noevict": _noevict,  # type: ignore[dict-item]
    "budget": _budget,  # type: ignore[dict-item]
    "limit": _limit,  # type: ignore[dict-item]
}
