"""The rules for splits, merges and moves, checked while a schedule runs.

A point (group, index) is a position in the history of a key. Later groups of a key have higher ids, so the
points of a key are ordered, whichever group served it.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import TYPE_CHECKING

from holdfast.keys import KeyRange
from holdfast.shardmap import Shard as MapEntry
from holdfast_node.cache.policy import Policy
from holdfast_node.cache.state import State
from holdfast_node.placement.cluster import PLACEMENT_NAMESPACE
from holdfast_node.placement.plan import Phase, Plan

from tests.sim import violation as rule
from tests.sim.book import _print
from tests.sim.lineage import Contents, LineageBook, contents_of
from tests.sim.oracle import Oracle, _View, _Watched
from tests.sim.placement_book import PlacementLine
from tests.sim.violation import Violation

if TYPE_CHECKING:
    from holdfast_raft.node.driver import Driver

    from tests.sim.core_cluster import CoreCluster

Point = tuple[int, int]
"""A group that serves or served a key, and an index in its log."""
_Birth = tuple[str, MapEntry, Contents, tuple[int, ...], str, Policy]


class LineageOracle(Oracle):
    """Checks the rules for splits, merges and moves while a schedule runs.

    Attributes:
        shard_books: the books of shards, by group.
        retired: the groups that each node has ended.
        plans: number of ended plans, by kind and result.
    """

    def __init__(self, cluster: CoreCluster) -> None:
        super().__init__(cluster)
        self._of = cluster
        self.placement = PlacementLine(cluster, self._entered)
        self.books = dict(self.placement.books)
        self.shard_books: dict[int, LineageBook] = {}
        first: LineageBook | None = None
        for entry in cluster.beginning.metadata.map.shards:
            members = tuple(replica.node for replica in entry.replicas)
            book = LineageBook(entry.group, entry.namespace, entry.range, members, self.wall_offsets_ms)
            self._new_book(book)
            if first is not None:
                book.share(first)
            first = first or book
        self.retired: defaultdict[int, set[int]] = defaultdict(set)
        self.plans: Counter[str] = Counter()
        self._new_replicas: list[_Birth] = []
        self._old: dict[int, list[_View]] = {}

    def _new_book(self, book: LineageBook) -> LineageBook:
        self.books[book.group] = self.shard_books[book.group] = book
        return book

    # ---- replicas ------------------------------------------------------------------------------------

    def check(self, owner: int) -> None:
        """After an event, every replica that was created in it must be proven by the logs."""
        if self._new_replicas:
            self.check_new_replicas()
            if self._new_replicas and self.found is None:
                where, entry, *_ = self._new_replicas[0]
                raise Violation(
                    rule.ONE_OWNER, f"{where}: no applied Seal justifies the start of group {entry.group}"
                )
        self.placement.check_new_replicas()  # a replica may start with a sealed snapshot, without a new entry
        unproven = self.placement.unproven()
        if unproven and self.found is None:
            raise Violation(rule.ONE_PLACEMENT, f"{unproven}: no applied Seal justifies its start")
        super().check(owner)

    def changed(self, node: int) -> None:
        """The replicas of a node have changed."""
        self._watched.pop(node, None)

    def _watch(self, owner: int, driver: Driver) -> _Watched:
        before = {view.group: view for view in self._old.get(owner, ())}
        views = [before.get(g) or self._view(owner, g) for g in driver.groups.values()]
        self._old[owner] = views
        return driver, views

    # ---- births --------------------------------------------------------------------------------------

    def created(self, node: int, entry: MapEntry, state: State) -> None:
        """A replica starts with the state of other groups. It is checked when their logs are in the books."""
        where = f"node {node}, group {entry.group}, at its start"
        birth = (where, entry, contents_of(state), _print(state), state.digest(), state.policy)
        self._new_replicas.append(birth)

    def check_new_replicas(self) -> None:
        """Checks the new replicas whose sources have a Seal in the books."""
        self.placement.check_new_replicas()
        waiting, self._new_replicas = self._new_replicas, []
        for first_state in waiting:
            where, entry, contents, figures, digest, policy = first_state
            book = self.shard_books.get(entry.group) or self._begun(entry)
            if book is None:
                self._new_replicas.append(first_state)
                continue
            try:
                book.check_start(where, contents, figures, digest)
                siblings = [each for each in self.shard_books.values() if each.parents == book.parents]
                book.take_policy(where, policy, siblings)
            except Violation as error:
                self.fail(error)

    def _begun(self, entry: MapEntry) -> LineageBook | None:
        """The book of a new target. None: the logs of its sources do not justify it yet."""
        sources = [
            book
            for book in self.shard_books.values()
            if book.sealed is not None and any(t.group == entry.group for t in book.sealed.targets)
        ]
        decider = next((book.sealed for book in sources if book.sealed and book.sealed.decides), None)
        if decider is None or len(sources) != 1 + len(decider.others):
            return None
        target = next(t for t in decider.targets if t.group == entry.group)
        sources.sort(key=lambda book: book.span.start)
        span = KeyRange(target.start, target.end)
        book = LineageBook(entry.group, entry.namespace, span, target.replicas, self.wall_offsets_ms)
        book.begin(sources, target)
        self._of.happened("created", decider.plan)
        return self._new_book(book)

    def retiring(self, node: int, group: int) -> None:
        """A node ends its replica for ever. No other replica may need it any more."""
        self.retired[node].add(group)
        plan = next((p for p in self.placement.plans.values() if any(s.group == group for s in p.sources)
                     and p.phase is not Phase.CANCELLED), None)  # fmt: skip
        book = self.shard_books.get(group) or self.placement.books.get(group)
        if book is None:
            return
        if plan is None or book.sealed is None:
            self.fail(Violation(rule.SOURCES_KEPT, f"node {node} ends group {group}, which is still in use"))
        elif plan.phase is not Phase.DONE:
            why = f"node {node} ends group {group} while plan {plan.id} is in {plan.phase.name}"
            self.fail(Violation(rule.SOURCES_KEPT, why))

    def _entered(self, plan: Plan) -> None:
        if not plan.is_open and plan.namespace == PLACEMENT_NAMESPACE:
            self.plans[f"placement {plan.phase.name.lower()}"] += 1
        elif not plan.is_open:
            self.plans[f"{plan.kind.name.lower()} {plan.phase.name.lower()}"] += 1
        self._of.happened(plan.phase.name.lower(), plan.id)

    # ---- answers to clients -----------------------------------------------------------------------

    def _line(self, namespace: str, key: bytes) -> Iterable[LineageBook]:
        """The books of a key's groups, latest first."""
        for group in sorted(self.shard_books, reverse=True):
            book = self.shard_books[group]
            if book.namespace == namespace and key in book.span:
                yield book

    def latest(self, namespace: str, key: bytes) -> Point:
        """The latest point of a key that any replica has applied."""
        book = next(iter(self._line(namespace, key)))
        return book.group, book.applied_max

    def acknowledged_before(self, namespace: str, key: bytes, when: float) -> Point:
        """The point of a key that a state of this age must include."""
        for book in self._line(namespace, key):
            index = book.acknowledged_before(when)
            if index:
                return book.group, index
        return (0, 0)

    def _check_durable(self, group: int, index: int, term: int, entry: bytes) -> None:
        if any(group in ended for ended in self.retired.values()):
            return  # all its targets are ready and contain its data
        super()._check_durable(group, index, term, entry)
