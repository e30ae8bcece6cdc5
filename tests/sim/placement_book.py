"""The record of the placement group, which can move: one log for each of its groups, and the rules for them.

Each step of a plan must be justified by the logs of the sources and the disks of the targets' nodes. What the
leader of the placement group believes does not count.

Further rules: only the group without a Seal decides. Its successor starts with its final state. The ids of
plans and groups are never reused. The epoch never decreases.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from holdfast_node.cache.seal import Sealed
from holdfast_node.placement import commands
from holdfast_node.placement.cluster import PLACEMENT_GROUP
from holdfast_node.placement.plan import Phase, Plan
from holdfast_node.placement.state import PlacementState
from holdfast_raft.snapshots.files import FOLDER as SNAPSHOTS

from tests.sim import violation as rule
from tests.sim.book import GroupBook
from tests.sim.violation import Violation

if TYPE_CHECKING:
    from tests.sim.core_cluster import CoreCluster

_PLANS = (commands.StartPlan, commands.Advance, commands.CancelPlan)


class PlacementBook(GroupBook):
    """One of the groups that were the placement group.

    Attributes:
        sealed, floor: the last values that any replica has applied.
        goes_on: the first state of its successor. None: it is not sealed.
    """

    def __init__(self, group: int) -> None:
        super().__init__(group, {})
        self.sealed: Sealed | None = None
        self.max_aborted_plan = 0
        self.successor_state: PlacementState | None = None

    def applied_first(self, where: str, state: PlacementState) -> None:
        """A replica was the first to apply an entry, which led to `state`."""
        if self.sealed is not None and (state.sealed != self.sealed or self._next(state) != self._next()):
            raise Violation(rule.ONE_PLACEMENT, f"{where}: the group is sealed, but makes decisions")
        self.max_aborted_plan = state.max_aborted_plan
        if self.sealed is None and state.sealed is not None:
            self.sealed = state.sealed
            self.successor_state = PlacementState()
            state.cut(b"", b"", self.group).copy_into(self.successor_state)

    def _next(self, state: PlacementState | None = None) -> str:
        successor_state = self.successor_state if state is None else state.cut(b"", b"", self.group)
        assert successor_state is not None
        return successor_state.digest()


class PlacementLine:
    """Records the placement group across its moves. The listener is called once when a plan enters a phase.

    Attributes:
        books: by group, in order of their creation.
        plans: the last known state of every plan.
    """

    def __init__(self, cluster: CoreCluster, listener: Callable[[Plan], None]) -> None:
        self._cluster = cluster
        self._listener = listener
        self.books = {PLACEMENT_GROUP: PlacementBook(PLACEMENT_GROUP)}
        self.plans: dict[int, Plan] = {}
        self.epoch = 0
        self._phases: dict[int, Phase] = {}
        self._identity: dict[int, tuple[object, ...]] = {}
        self._made_by: dict[int, int] = {}  # group -> plan
        self._new_replicas: list[tuple[str, int, str]] = []

    @property
    def present(self) -> PlacementBook:
        """The current placement group."""
        return self.books[max(self.books)]

    # ---- applied -------------------------------------------------------------------------------------

    def applied(
        self, node: int, group: int, index: int, term: int, data: bytes, state: PlacementState
    ) -> None:
        """A replica or a copy of a placement group applied an entry, which led to `state`."""
        book, where = self.books[group], f"node {node}, group {group}, index {index}"
        first = index not in book.agreed
        known = book.agreed.setdefault(index, (term, data))
        if known != (term, data):
            raise Violation(
                rule.ONE_COMMAND,
                f"{where}: the entry has term {term}, the other replicas applied one of term {known[0]}",
            )
        digest = state.digest()
        if book._digests.setdefault(index, digest) != digest:
            raise Violation(rule.SAME_STATE, f"{where}: the digest differs from the other replicas")
        if not first:
            return
        was_sealed = book.sealed is not None
        book.applied_first(where, state)
        if was_sealed:
            return
        if book.sealed is not None:
            self._cluster.happened("sealed", book.sealed.plan)
        self._check_progress(where, state)
        if isinstance(commands.decode(data), _PLANS):
            self._enter_all(state)

    def _check_progress(self, where: str, state: PlacementState) -> None:
        """No id is reused and no value decreases, whichever group decides."""
        if state.epoch < self.epoch:
            raise Violation(
                rule.ONE_PLACEMENT, f"{where}: the epoch decreased from {self.epoch} to {state.epoch}"
            )
        self.epoch = state.epoch
        for plan in (*state.plans.values(), *state.ended.values()):
            targets = tuple(target.group for target in plan.targets)
            identity = plan.kind, plan.sources, targets, plan.created_ms
            if self._identity.setdefault(plan.id, identity) != identity:
                raise Violation(rule.ONE_PLACEMENT, f"{where}: the plan id {plan.id} is already used")
            for target in targets:
                if self._made_by.setdefault(target, plan.id) != plan.id:
                    raise Violation(
                        rule.ONE_PLACEMENT, f"{where}: the group id {target} is already used by another plan"
                    )

    def _enter_all(self, state: PlacementState) -> None:
        for plan in (*state.plans.values(), *state.ended.values()):
            if self._phases.get(plan.id) is not plan.phase:
                self._enter(plan, state)

    # ---- births --------------------------------------------------------------------------------------

    def created(self, node: int, group: int, digest: str) -> None:
        """A replica starts with the state of another group. It is checked when the Seal is in the books."""
        self._new_replicas.append((f"node {node}, group {group}, at its start", group, digest))

    def check_new_replicas(self) -> None:
        """Checks the new replicas whose source has a Seal in the books. Raises Violation."""
        waiting, self._new_replicas = self._new_replicas, []
        for where, group, digest in waiting:
            source = next((b for b in self.books.values() if _names(b, group)), None)
            if source is None or source.successor_state is None or source.sealed is None:
                self._new_replicas.append((where, group, digest))
                continue
            if source.successor_state.digest() != digest:
                raise Violation(
                    rule.HANDED_OVER,
                    f"{where}: its first state differs from the final state of group {source.group}",
                )
            if group not in self.books:
                self._begin(where, group, source.successor_state, source.sealed)

    def _begin(self, where: str, group: int, state: PlacementState, sealed: Sealed) -> None:
        book = self.books[group] = PlacementBook(group)
        book.applied_max, book.applied_max_term = sealed.index, sealed.term
        self._cluster.lineage.books[group] = book
        self._cluster.happened("created", sealed.plan)
        self._check_progress(where, state)
        self._enter_all(state)

    def unproven(self) -> str:
        """A replica that no Seal justifies. '': there is none."""
        return self._new_replicas[0][0] if self._new_replicas else ""

    # ---- steps of plans ------------------------------------------------------------------------------

    def _enter(self, plan: Plan, state: PlacementState) -> None:
        self._phases[plan.id] = plan.phase
        self.plans[plan.id] = plan
        problem = ""
        if plan.phase is Phase.RETIRE:
            problem = self._not_decided(plan)
        elif plan.phase is Phase.CANCELLED:
            problem = self._not_released(plan)
        elif plan.phase is Phase.DONE:
            problem = self.missing_target(plan, _superseded(plan, state))
        if problem:
            raise Violation(rule.PLACEMENT_FOLLOWS, f"{_named(plan)} enters {plan.phase.name}: {problem}")
        self._listener(plan)

    def _seal_of(self, group: int) -> tuple[Sealed | None, int]:
        """The Seal of a plan's source, and the highest aborted plan, as its log decides."""
        if group in self.books:
            return self.books[group].sealed, self.books[group].max_aborted_plan
        book = self._cluster.lineage.shard_books[group]
        return book.sealed, book.model.max_aborted_plan

    def _not_decided(self, plan: Plan) -> str:
        for source in plan.sources:
            sealed, _ = self._seal_of(source.group)
            if sealed is None or sealed.plan != plan.id:
                return f"the log of group {source.group} has {sealed}"
        return ""

    def _not_released(self, plan: Plan) -> str:
        for source in plan.sources:
            sealed, max_aborted_plan = self._seal_of(source.group)
            if max_aborted_plan < plan.id or (sealed is not None and sealed.plan == plan.id):
                return f"the log of group {source.group} has aborted plans up to {max_aborted_plan}, {sealed}"
        return ""

    def missing_target(self, plan: Plan, superseded: frozenset[int]) -> str:
        """A target replica that could not restart without the plan's sources. '': there is none."""
        for target in plan.targets:
            if target.group in superseded:
                continue
            for number in target.replicas:
                if not self._has_target_state(target.group, number):
                    return f"group {target.group} has no durable snapshot on node {number}"
        return ""

    def _has_target_state(self, group: int, number: int) -> bool:
        disk = self._cluster.nodes[number].disk
        names = disk.durable_names(f"{SNAPSHOTS}/{group}/")
        return any(name.endswith(".snap") for name in names) or group in self._cluster.lineage.retired[number]


def _superseded(plan: Plan, state: PlacementState) -> frozenset[int]:
    """Targets of an ended plan that a later, finished plan has replaced."""
    in_use = {source.group for other in state.plans.values() for source in other.sources}
    in_use.update(state.shards, (state.placement.group,))
    return frozenset(target.group for target in plan.targets if target.group not in in_use)


def _names(book: PlacementBook, group: int) -> bool:
    return book.sealed is not None and book.sealed.targets[0].group == group


def _named(plan: Plan) -> str:
    sources, targets = [s.group for s in plan.sources], [t.group for t in plan.targets]
    return f"plan {plan.id} ({plan.kind.name} of {sources} to {targets})"
