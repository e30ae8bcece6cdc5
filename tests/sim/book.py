"""The record of one group over all its replicas and restarts, and the rules for it.

A book contains every entry that was ever in a log, and what was applied on which node. It applies the same
entries to a simple model of the cache (tests/property/cache_model.py) and compares all states and answers
with the model.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Mapping, Sequence

from holdfast_node.cache.encoding import commands
from holdfast_node.cache.op import GET, Op
from holdfast_node.cache.policy import Policy
from holdfast_node.cache.results import OpResult
from holdfast_node.cache.state import State

from tests.property.cache_model import Model, bare, decode
from tests.sim import violation as rule
from tests.sim.lifetimes import Lifetimes
from tests.sim.violation import Violation

Name = tuple[bytes, int]
"""(session, sequence) of an operation."""

Version = tuple[int, bytes | None, int]
"""(revision, value, deadline) of a key. (0, None, 0): it does not exist."""

WALL_MS = 1_790_000_000_000
"""The correct wall clock time at time 0 of the simulated world."""
DIGEST_EVERY = 16
"""Every so many entries, the digest of a replica's state is compared."""


ABSENT: Version = (0, None, 0)


class GroupBook:
    def __init__(self, group: int, wall_offsets_ms: Mapping[int, int]) -> None:
        """wall_offsets_ms: the world's."""
        self.group = group
        self.entries: dict[tuple[int, int], tuple[int, bytes]] = {}  # (index, term) -> (previous term, entry)
        self._appended_at: dict[tuple[int, int], float] = {}  # time of the first append in any log
        self.agreed: dict[
            int, tuple[int, bytes]
        ] = {}  # index -> (term, entry) as first applied by any replica
        self.leaders: dict[int, int] = {}  # term -> node
        self.applied_max = 0
        self.applied_max_term = 0
        self.model = Model(Policy())
        self.model_index = 0
        self._prints: dict[int, tuple[int, ...]] = {}
        self._results: dict[int, list[list[OpResult]]] = {}
        self._digests: dict[int, str] = {}
        self._versions: dict[bytes, tuple[list[int], list[Version]]] = {}
        self._stamps: tuple[list[int], list[int]] = ([], [])  # indexes, stamps
        self.executed: dict[Name, OpResult] = {}
        self.unary: dict[bytes, OpResult] = {}
        self.refused: set[Name] = set()
        self.lifetimes = Lifetimes(wall_offsets_ms)
        self._acked_at: list[float] = []
        self._acked_index: list[int] = []  # the highest index acknowledged until then
        self.expired = self.evicted = 0

    # ---- logs ----------------------------------------------------------------------------------------

    def appended(self, index: int, term: int, term_before: int, entry: bytes, node: int, now: float) -> None:
        """A log contains the entry at (index, term) after an entry of `term_before`. Raises Violation."""
        known = self.entries.setdefault((index, term), (term_before, entry))
        self._appended_at.setdefault((index, term), now)
        if known[0] != term_before or known[1] != entry:
            raise Violation(
                rule.LOG_MATCHING,
                f"node {node}, group {self.group}: the entry at index {index} of term {term}, or the term"
                " before it, differs from another log",
            )

    # ---- applied entries -----------------------------------------------------------------------------

    def applied(
        self, node: int, index: int, term: int, data: bytes, results: Sequence[list[OpResult]],
        state: State, now: float,
    ) -> None:  # fmt: skip
        """A replica applied an entry, with these results and this new state. Raises Violation."""
        where = f"node {node}, group {self.group}, index {index}"
        known = self.agreed.get(index)
        if known is None:
            if index <= self.model_index:
                raise Violation(
                    rule.ONE_COMMAND, f"{where}: the other replicas applied no entry at this index"
                )
            self.agreed[index] = (term, data)
            self._first(where, index, term, data, results, now)
        elif known != (term, data):
            raise Violation(
                rule.ONE_COMMAND,
                f"{where}: the entry has term {term}, the other replicas applied one of term {known[0]}",
            )
        expected = self._results[index]
        if expected != results and _bare(expected) != _bare(results):
            raise Violation(
                rule.SAME_STATE, f"{where}: the results are {results}, but the model has {expected}"
            )
        if self._prints[index] != _print(state):
            raise Violation(
                rule.SAME_STATE,
                f"{where}: (revision, stamp, keys, bytes, deadline) {_print(state)},"
                f" but the model has {self._prints[index]}",
            )
        if index % DIGEST_EVERY == 0:
            self.check_digest(where, index, state)

    def check_digest(self, where: str, index: int, state: State) -> None:
        digest = state.digest()
        if self._digests.setdefault(index, digest) != digest:
            raise Violation(rule.SAME_STATE, f"{where}: the digest differs from the other replicas")

    def check_contents(self, where: str, state: State) -> None:
        """Compares the complete state with the model. Valid only if no entry was applied since."""
        for key in sorted({*self.model.keys, *(item.key for item in state.scan(limit=10**6).items)}):
            held, expected = state.get(key), self.model.keys.get(key)
            if held == (expected and (expected.value, expected.revision, expected.deadline)):
                continue
            raise Violation(rule.SAME_STATE, f"{where}: {key!r} is {held}, but the model has {expected}")

    def _first(
        self, where: str, index: int, term: int, data: bytes, results: Sequence[list[OpResult]], now: float
    ) -> None:
        """Handles the first apply of an entry: applies it to the model, too."""
        model = self.model
        seen = len(model.events)
        opened = commands.decode_entry(data)
        # Before the model does: so an operation that executes twice is reported as such.
        for run, answers in zip(opened.runs, results, strict=False):
            self._execute(where, run, answers)
        appended_at = self._appended_at[index, term]
        if not self._is_frozen():
            self.lifetimes.stamped(where, max(model.stamp, opened.stamp_ms), appended_at)
        self._results[index] = model.apply(data)
        self.model_index = index
        self._stamps[0].append(index)
        self._stamps[1].append(model.stamp)
        self._prints[index] = self._model_print()
        held = model.keys
        for kind, key, *_ in model.events[seen:]:
            indexes, versions = self._versions.setdefault(key, ([], []))
            indexes.append(index)
            now_held = held.get(key)
            versions.append((now_held.revision, now_held.value, now_held.deadline) if now_held else ABSENT)
            self.lifetimes.changed(key, versions[-1][2], model.stamp, appended_at, now)
            if kind == "EXPIRED":
                self.expired += 1
            elif kind == "EVICTED":
                self.evicted += 1

    def _is_frozen(self) -> bool:
        """Whether entries have no effect on the keys and the time."""
        return False

    def _model_print(self) -> tuple[int, ...]:
        """The model's values for `_print`."""
        model = self.model
        deadline = min((h.deadline for h in model.keys.values() if h.deadline), default=0)
        return (model.revision, model.stamp, len(model.keys), model.bytes(), deadline)

    def _execute(self, where: str, run: commands.Run, answers: list[OpResult]) -> None:
        """Records the operations that take effect."""
        for operation, answer in zip(run.operations, answers, strict=True):
            if answer.error:
                continue
            op = decode(operation)
            assert op is not None, f"{where}: an invalid operation took effect"
            if not run.session:
                if operation in self.unary or (b"", op.sequence) in self.refused:
                    why = "executes twice, or after its client learned that it does not"
                    raise Violation(rule.EXACTLY_ONCE, f"{where}: {op} without a session {why}")
                self.unary[operation] = answer
                continue
            name = (run.session, op.sequence)
            first = self.executed.get(name)
            if first is not None and first != answer:
                raise Violation(rule.EXACTLY_ONCE, f"{where}: {op} executed twice, with {first} and {answer}")
            if name in self.refused:
                raise Violation(
                    rule.EXACTLY_ONCE, f"{where}: {op} executes after its client learned that it does not"
                )
            if first is None:
                self.executed[name] = answer

    # ---- answers to clients ----------------------------------------------------------------------------

    def acknowledged(self, index: int, now: float) -> None:
        """A client received an acknowledgement for `index`, or a read of it that all later reads must
        include.
        """
        self._acked_at.append(now)
        self._acked_index.append(max(index, self._acked_index[-1] if self._acked_index else 0))

    def acknowledged_before(self, when: float) -> int:
        """The index that a state of this age must include."""
        count = bisect_left(self._acked_at, when)
        return self._acked_index[count - 1] if count else 0

    def _version_at(self, key: bytes, index: int) -> Version:
        indexes, versions = self._versions.get(key, ([], []))
        count = bisect_right(indexes, index)
        return versions[count - 1] if count else ABSENT

    def value_at(self, key: bytes, index: int, now_ms: int) -> tuple[int, bytes | None, int]:
        """(revision, value, remaining ms) of a key after everything up to `index` is applied."""
        revision, value, deadline = self._version_at(key, index)
        if not deadline:
            return revision, value, 0
        stamp_ms = self._stamps[1][bisect_right(self._stamps[0], index) - 1]
        return ABSENT if deadline <= stamp_ms else (revision, value, max(deadline - max(stamp_ms, now_ms), 1))

    def check_read(
        self, where: str, op: Op, result: OpResult, index: int, now_ms: int, began: float | None
    ) -> None:
        """Checks a Get or a Scan of the state at `index`. Raises Violation.

        now_ms: the replica's clock. began: when a linearizable read reached its node; None: it is not one.
        """
        items = result.page.items if result.page is not None else ()
        if began is not None:
            returned = [item.key for item in items] if result.value is None else [op.key]
            self.lifetimes.returned(where, [(k, self._version_at(k, index)[2]) for k in returned], began)
        if op.kind == GET:
            got: object = (result.revision, result.value, result.ttl_ms)
            expected: object = self.value_at(op.key, index, now_ms)
        else:
            assert op.range is not None
            got = [(item.key, (item.revision, item.value, item.ttl_ms)) for item in items]
            keys = sorted(key for key in self._versions if key in op.range)
            found = [(key, self.value_at(key, index, now_ms)) for key in keys]
            expected = [(key, version) for key, version in found if version[1] is not None]
        if result.error or got != expected:
            why = f"was read at index {index} as {got} {result.message}, but the log has {expected}"
            raise Violation(rule.ANSWERS, f"{where}: {op.key!r} {why}")

    def check_result(self, where: str, name: Name, result: OpResult) -> None:
        """Checks the result that a client receives for its operation. Raises Violation."""
        if result.error:
            return
        executed = self.executed.get(name)
        if executed is None or executed != result:
            raise Violation(
                rule.ANSWERS, f"{where}: operation {name[1]} got {result}, but the log has {executed}"
            )


def _print(state: State) -> tuple[int, ...]:
    return (state.revision, state.stamp_ms, state.key_count, state.byte_count, state.next_deadline() or 0)


def _bare(results: Sequence[Sequence[OpResult]]) -> list[list[OpResult]]:
    return [[bare(result) for result in run] for run in results]
