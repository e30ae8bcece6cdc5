"""The records and the model of groups that come from each other by splits, merges and moves.

The book of a target starts where the books of its sources ended: with their model at the Seal, restricted to
its key range, and with all results that clients received. The results of operations are shared within a
namespace, so an operation that executes in two groups is found.
Source: docs/internals/placement.md#splits-merges-and-moves; docs/internals/decisions.md.
"""

from __future__ import annotations

import copy
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any

from holdfast.errors import HoldfastError, Reason
from holdfast.keys import KeyRange
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.op import CACHED, COMPARE_AND_SET, INCREMENT, PUT, REMOVAL, Op
from holdfast_node.cache.policy import UNITS, Policy
from holdfast_node.cache.results import OpResult
from holdfast_node.cache.seal import Sealed, Target
from holdfast_node.cache.state import State
from holdfast_node.feature_levels import MARKS_LEVEL, REAL_TIME_LEVEL
from msgspec.structs import replace

from tests.property.cache_model import Model, Refused
from tests.sim import violation as rule
from tests.sim.book import GroupBook, Version
from tests.sim.violation import Violation

SEAL_COMMANDS = (commands.SEAL, commands.ABORT, commands.UNSEAL)
Contents = dict[bytes, Version]


def contents_of(state: State) -> Contents:
    """All keys of a state."""
    found = {}
    for item in state.scan(limit=10**6).items:
        record = state.get(item.key)
        assert record is not None, f"{item.key!r} is in a scan, but does not exist"
        found[item.key] = (record.revision, record.value, record.deadline_ms)
    return found


class LineageModel(Model):
    """The simple cache model, extended by seals and by targets that continue from them.

    It has no queues of changes. It accepts what a replica answers for them, and ledger.py checks the effects.

    Attributes:
        answers: those of the replica, for the operations of the next entry.
        writes: (key, revision, value, whether it is cached) of each write. A removal has the value None.
    """

    def __init__(self, policy: Policy) -> None:
        super().__init__(policy)
        self.sealed: Sealed | None = None
        self.max_aborted_plan = self.level = 0
        self.place = (0, 0)
        """log position of the next entry"""
        self.answers: Iterator[OpResult] = iter(())
        self._answer = OpResult()
        self.confirms: list[tuple[Any, Any, OpResult, int]] = []  # range, Confirm, answer and stamp
        self.writes: list[tuple[bytes, int, bytes | None, bool]] = []

    def apply(self, entry: bytes) -> list[list[OpResult]]:
        """A SealCommand has no results. Its effect is in the state."""
        kind = entry[0]
        if self.sealed is None:
            if kind == commands.RAISE_LEVEL:
                self.level = max(self.level, commands.decode_entry(entry).level)
            if kind not in SEAL_COMMANDS:
                return super().apply(entry)
            opened = commands.decode_entry(entry)
            self.stamp = max(self.stamp, opened.stamp_ms)
            self.sessions = {name: s for name, s in self.sessions.items() if s["until"] >= self.stamp}
        if kind in SEAL_COMMANDS:
            self._decide_seal(commands.decode_entry(entry))
        elif kind == commands.BATCH:
            assert self.sealed is not None
            refusal = OpResult(int(Reason.WRONG_SHARD if self.sealed.decides else Reason.BUSY))
            return [[refusal] * len(run.operations) for run in commands.decode_entry(entry).runs]
        return []

    def _decide_seal(self, entry: commands.Entry) -> None:
        """The first SealCommand of a plan decides; later ones have no effect."""
        if entry.kind == commands.SEAL:
            seal = entry.seal
            assert seal is not None
            if self.sealed is None and seal.plan > self.max_aborted_plan:
                self.sealed = Sealed(seal.plan, seal.decides, *self.place, *seal[2:])
            return
        mine = self.sealed is not None and self.sealed.plan == entry.plan
        if mine and (entry.kind == commands.ABORT or (self.sealed and self.sealed.decides)):
            return
        if mine:
            self.sealed = None
        self.max_aborted_plan = max(self.max_aborted_plan, entry.plan)

    # ---- consumers -----------------------------------------------------------------------------------

    def operation(self, op: Op | None, data: bytes, session: dict[str, Any] | None) -> OpResult:
        self._answer = next(self.answers)
        return super().operation(op, data, session)

    def write(self, op: Op) -> OpResult:
        answer, revision = self._answer, self.revision
        if op.consumer:
            self.confirms.append((op.range, op.feature, answer, self.stamp))
        is_of_queues = "consumer" in answer.message or "is not cached" in answer.message
        if answer.error and (op.consumer or is_of_queues):
            raise Refused(Reason(answer.error))
        if op.consumer:
            self.revision += bool(op.feature.refusals) or answer.revision > revision
            return answer
        if self.level >= MARKS_LEVEL and self.policy.consumers and not answer.error:
            op = _continued(op, answer)
        result = super().write(op)
        steps: Iterable[tuple[Op, OpResult]] = [(op, result)]
        if op.txn is not None and result.txn is not None:
            steps = zip(
                op.txn.then if result.txn.succeeded else op.txn.otherwise, result.txn.results, strict=True
            )
        for step, outcome in steps:
            if step.meaning == REMOVAL and self.policy.consumers and self.revision == revision:
                self.revision += 1  # of a key that does not exist
                result = replace(result, revision=self.revision)
            if step.meaning == REMOVAL:
                self.writes.append((step.key, self.revision, None, False))
            elif step.kind in (PUT, COMPARE_AND_SET, INCREMENT):
                value = b"%d" % outcome.number if step.kind == INCREMENT else step.value
                self.writes.append((step.key, self.revision, value, step.meaning == CACHED))
        return result

    # ---- hand-over -----------------------------------------------------------------------------------

    def cut(self, start: bytes, end: bytes) -> LineageModel:
        """The model of the target with the range [start, end)."""
        span = KeyRange(start, end)
        part = LineageModel(self.policy)
        part.revision, part.stamp, part.level = self.revision, self.stamp, self.level
        part.keys = {key: held for key, held in self.keys.items() if key in span}
        part.hand = self.hand if self.hand in span else b""
        part.sessions = copy.deepcopy(self.sessions)
        return part

    @staticmethod
    def joined(models: Sequence[LineageModel]) -> LineageModel:
        """The model of a merge's target. models: in key order."""
        whole = LineageModel(models[0].policy)
        whole.revision = max(model.revision for model in models)
        whole.level = max(model.level for model in models)
        clocks = [model.stamp for model in models]
        if min(model.level for model in models) >= REAL_TIME_LEVEL:
            clocks = [model.sealed.ahead_ms for model in models if model.sealed]
        whole.hand = models[0].hand
        for model, clock in zip(models, clocks, strict=True):
            shift = max(clocks) - clock
            whole.stamp = max(whole.stamp, model.stamp + shift)
            for key, held in model.keys.items():
                whole.keys[key] = held._replace(deadline=held.deadline and held.deadline + shift)
            for name, session in copy.deepcopy(model.sessions).items():
                whole._join(name, session, shift)
        return whole

    def _join(self, name: bytes, session: dict[str, object], shift: int) -> None:
        known = self.sessions.setdefault(name, {"mark": 0, "until": 0, "done": {}})
        known["mark"] = max(known["mark"], session["mark"])
        known["until"] = max(known["until"], session["until"] + shift)  # type: ignore[operator]
        for sequence, (data, not_after, result) in session["done"].items():  # type: ignore[attr-defined]
            held = known["done"].get(sequence)
            if held is None or not_after + shift > held[1]:
                known["done"][sequence] = (data, not_after + shift, result)


class LineageBook(GroupBook):
    """The book of a shard that may have sources and may end.

    Attributes:
        model: as in GroupBook.
        span: its key range.
        members: its nodes.
        base: (index, term) of its start.
        parents: the books of its sources.
        created: the contents of its first state. None: it started empty.
    """

    model: LineageModel

    def __init__(
        self, group: int, namespace: str, span: KeyRange, members: tuple[int, ...],
        wall_offsets_ms: Mapping[int, int],
    ) -> None:  # fmt: skip
        super().__init__(group, wall_offsets_ms)
        self.model = LineageModel(Policy())
        self.namespace = namespace
        self.span = span
        self.members = members
        self.base = (1, 0)
        self.parents: tuple[LineageBook, ...] = ()
        self.created: Contents | None = None
        self.first_print: tuple[int, ...] = ()
        self.first_policy: Policy | None = None

    @property
    def sealed(self) -> Sealed | None:
        """The Seal that ended the shard, if any replica has applied it."""
        return self.model.sealed

    def share(self, other: LineageBook) -> None:
        """Shares the results of operations, because both shards belong to one namespace."""
        self.executed, self.unary, self.refused = other.executed, other.unary, other.refused

    def begin(self, sources: Sequence[LineageBook], target: Target) -> None:
        """Starts with the final state of the sealed sources, given in key order."""
        self.share(sources[0])
        self.parents = tuple(sources)
        seals = [source.sealed for source in sources]
        assert all(seals)
        self.base = (max(s.index for s in seals if s), max(s.term for s in seals if s))
        models = [source.model for source in sources]
        self.model = models[0].cut(target.start, target.end)
        if len(models) > 1:
            self.model = LineageModel.joined(models)
        index = self.base[0]
        self.model_index = self.applied_max = index
        self.applied_max_term = self.base[1]
        self._stamps = ([index], [self.model.stamp])
        self._prints[index] = self.first_print = self._model_print()
        self.created = {}
        for key, held in self.model.keys.items():
            version = (held.revision, held.value, held.deadline)
            self._versions[key] = ([index], [version])
            self.created[key] = version
        deadlines = {key: held.deadline for key, held in self.model.keys.items()}
        is_old = min(model.level for model in models) < REAL_TIME_LEVEL
        for source in sources:
            self.lifetimes.inherit(source.lifetimes, deadlines, may_be_prolonged=is_old)

    def check_start(self, where: str, contents: Contents, figures: tuple[int, ...], digest: str) -> None:
        """Checks the first state of a replica."""
        assert self.created is not None
        if contents != self.created or figures != self.first_print:
            wrong = sorted(
                key for key in {*contents, *self.created} if contents.get(key) != self.created.get(key)
            )
            differences = {key: (contents.get(key), self.created.get(key)) for key in wrong}
            raise Violation(
                rule.HANDED_OVER,
                f"{where}: it starts with (revision, stamp, keys, bytes, deadline) {figures}, but its sources"
                f" ended with {self.first_print}; (target, sources) differ in {differences}",
            )
        if self._digests.setdefault(self.base[0], digest) != digest:
            raise Violation(rule.HANDED_OVER, f"{where}: the first digest differs from the other replicas")

    def take_policy(self, where: str, policy: Policy, siblings: Iterable[LineageBook]) -> None:
        """Checks the policy that a replica starts with. The model continues with that of the first."""
        if self.first_policy is not None:
            return  # the digest covers it
        self.first_policy = self.model.policy = policy
        sources = [parent.model for parent in self.parents]
        before = [source.policy for source in sources]
        why = f"{where}: it starts with {policy}, but its sources ended with {before}"
        if policy.eviction not in [each.eviction for each in before]:
            raise Violation(rule.HANDED_OVER, why)
        for unit in UNITS:
            if not policy.limit[unit] or any(each.limit[unit] != policy.limit[unit] for each in before):
                continue
            given = min(sum(each.slice[unit] for each in before), policy.limit[unit])
            taken = sum(book.first_policy.slice[unit] for book in siblings if book.first_policy)
            had_room = sum(source.used()[unit] for source in sources) <= given
            if taken > given or (len(sources) > 1 and taken < given):
                raise Violation(rule.SLICES, f"{why}; the targets have {taken} of {given}")
            if had_room and self.model.used()[unit] > policy.slice[unit]:
                raise Violation(rule.SLICES, f"{why}; it has no room for its {self.model.used()}")

    def applied(  # type: ignore[override]
        self, node: int, index: int, term: int, data: bytes, results: Iterable[Sequence[object]],
        state: State, now: float,
    ) -> None:  # fmt: skip
        """As GroupBook.applied, for a shard that can be sealed."""
        bare = [[_as_result(result) for result in run] for run in results]
        if data[0] in SEAL_COMMANDS:
            bare = []
        self.model.place, self.model.answers = (index, term), chain.from_iterable(bare)
        super().applied(node, index, term, data, bare, state, now)
        if index < self.model_index:
            return
        ours, theirs = (
            (self.model.sealed, self.model.max_aborted_plan, self.model.policy),
            (state.sealed, state.max_aborted_plan, state.policy),
        )
        if ours != theirs:
            raise Violation(
                rule.SAME_STATE,
                f"node {node}, group {self.group}, index {index}: (sealed, floor, policy) {theirs},"
                f" the model has {ours}",
            )

    def _is_frozen(self) -> bool:
        return self.sealed is not None

    def _model_print(self) -> tuple[int, ...]:
        figures = super()._model_print()
        return figures if self.model.sealed is None else (*figures[:-1], 0)


def _as_result(result: object) -> OpResult:
    return OpResult(int(result.reason)) if isinstance(result, HoldfastError) else result  # type: ignore[return-value]


def _continued(op: Op, answer: OpResult) -> Op:
    """An absent counter may continue from a queue, which the model lacks. readers.py checks the numbers."""
    if op.txn is not None and answer.txn is not None:
        branch = "then" if answer.txn.succeeded else "otherwise"
        steps: Any = tuple(map(_continued, getattr(op.txn, branch), answer.txn.results, strict=False))
        return replace(op, txn=op.txn._replace(**{branch: steps}))
    return replace(op, sum=op.sum._replace(initial=answer.number - op.sum.by)) if op.sum else op
