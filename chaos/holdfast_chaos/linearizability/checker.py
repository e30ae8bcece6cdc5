"""Linearizability: one order of the operations explains every answer.

Promise: each operation takes effect at one moment between its invoke and its reply. Each key is checked
separately, which is sufficient because linearizability is a local property. The check covers all writes, and
the reads served LINEARIZABLE. A refusal that names the condition that did not hold has read the key, and
counts as a read.

How it decides: it searches for an order of the operations that a sequential model accepts (`search.py`,
`model.py`). A write of unknown outcome may take effect at any time after its invoke, or never. If a read
shows its value at a revision, it did take effect and its place is known. Every other one can double the work
of the search, so generators limit them per key (`plan/key_rotation.py`).

What it cannot see: weaker reads (`values.py` and `guarantees.py` check them), and keys whose search exceeds
its budget. These are UNKNOWN.

A violation is reported by a small part of the record that shows it: the checker takes the shortest prefix
that is not linearizable, then its shortest suffix that fails from any initial state, and then drops the reads
that do not matter. Each step only weakens the constraints, so what remains is a violation by itself.

Source: Herlihy & Wing 1990 (locality); docs/internals/chaos.md#what-is-judged.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple

from holdfast_chaos.history.operation import FOREVER, Operation, text_of
from holdfast_chaos.history.record import Type
from holdfast_chaos.linearizability import model, unit_model
from holdfast_chaos.linearizability.search import STEPS_MAX, Budget, Call, SearchResult, search
from holdfast_chaos.verdict import CheckResult, Finding, conclude

STORY_LINES_MAX: Final = 40
SHRINK_STEPS_MAX: Final = 1_000_000
"""The step budget for shrinking a violation. If it runs out, a longer example is reported."""


UNSEEN: Final = "\0unseen"
"""The placeholder value for a write whose outcome is unknown and which no read shows."""


class Model(NamedTuple):
    """The sequential model of one kind of object, such as the register in `model.py`.

    If `any_state` is None, checks must start at the beginning of the history.
    """

    functions: frozenset[str]
    model_op: Callable[..., Any]
    order_of: Callable[[Any], int | None]
    step: Callable[[Any, Any], tuple[Any, ...]]
    initial: tuple[Any, ...]
    any_state: Callable[..., tuple[Any, ...]] | None


REGISTER: Final = Model(
    frozenset({"get", "put", "delete", "increment", "touch"}),
    model.model_op,
    model.order_of,
    model.step,
    model.INITIAL,
    model.any_state,
)
UNIT: Final = Model(
    frozenset({"txn", "scan"}),
    unit_model.model_op,
    unit_model.order_of,
    unit_model.step,
    unit_model.INITIAL,
    None,
)


class Part(NamedTuple):
    """A time window of the operations on one object.

    It covers the operations that ended at `since` or later, with the outcomes known by `until`. If `since` is
    None, the window starts at the beginning, in the initial state. Otherwise the object may start in any
    state.
    """

    operations: Sequence[Operation]
    since: int | None = None
    until: int = FOREVER

    def begins_in(self, operation: Operation) -> bool:
        """Returns whether an operation began at or after the start of the window."""
        return self.since is None or operation.start_ns >= self.since

    def shows(self, operation: Operation) -> bool:
        """Returns whether an operation overlaps the time window of this part of the history."""
        return operation.start_ns <= self.until and (self.since is None or operation.end_ns >= self.since)


def calls_of(part: Part, of: Model) -> list[Call]:
    """Converts the operations of a window to calls for the search, sorted by start time."""
    calls: list[Call] = []
    for operation in part.operations:
        start, end = operation.start_ns, operation.end_ns
        is_known = end <= part.until
        if not part.shows(operation):
            continue
        op = of.model_op(operation, is_known=is_known)
        if op is None:
            continue
        required = is_known and end != FOREVER and part.begins_in(operation)
        if not required and not operation.is_write:
            continue
        if not required and operation.outcome is Type.FAIL and is_known:
            continue  # a refusal changes nothing, like a read
        order = of.order_of(op) if is_known else None
        calls.append(Call(start, end if required else FOREVER, required, order, op))
    return _with_seen_writes(calls, part) if of is REGISTER else calls


def _with_seen_writes(calls: list[Call], part: Part) -> list[Call]:
    """Uses the values that were read to resolve writes whose outcome is unknown.

    If a read shows the value of such a write, the write took effect at that revision, before the read ended.
    """
    seen: dict[str, list[Call]] = {}
    written: dict[str, int] = {}
    replaced = {call.op.previous for call in calls}
    for call in calls:
        if call.op.f == "get" and call.op.value is not None:
            seen.setdefault(call.op.value, []).append(call)
        elif call.op.f == "put":
            written[call.op.value] = written.get(call.op.value, 0) + 1
        elif call.op.f == "increment":
            return calls  # the value may come from an increment
    updated_calls = list(calls)
    for at, call in enumerate(calls):
        is_open = call.op.f == "put" and not call.required and call.order is None
        if is_open and call.op.value not in seen and call.op.value not in replaced:
            # No read shows it, so all such writes are equivalent.
            updated_calls[at] = call._replace(op=call.op._replace(value=UNSEEN))
        readers = seen.get(call.op.value, ()) if call.op.f == "put" and not call.required else ()
        revisions = {reader.op.revision for reader in readers}
        if (
            (part.since is not None and call.start < part.since)
            or len(revisions) != 1
            or written[call.op.value] != 1
        ):
            continue
        (revision,) = revisions
        op = call.op._replace(revision=revision, is_known=True)
        end = min(reader.end for reader in readers)
        updated_calls[at] = Call(call.start, end, True, model.order_of(op), op)
    return updated_calls


def check_part(part: Part, of: Model, budget: Budget) -> SearchResult:
    """Searches for a linearization of the operations in one window."""
    if part.since is not None:
        assert of.any_state is not None
        perishable = any(operation.invoke.ttl_ms for operation in part.operations)
        initial = of.any_state(perishable=perishable)
    else:
        initial = of.initial
    return search(calls_of(part, of), of.step, initial, budget)


def check(
    operations: Iterable[Operation],
    *,
    of: Model = REGISTER,
    steps_per_key: int = STEPS_MAX,
    is_over: Callable[[], bool] | None = None,
) -> CheckResult:
    """Checks that the history of every key is linearizable.

    Args:
        operations: The operations of a record.
        of: The sequential model of a key.
        steps_per_key: The search budget. A key that needs more steps is UNKNOWN.
        is_over: A function that returns whether the timeout for all keys has expired.
    """
    keys: dict[str, list[Operation]] = {}
    strange: set[str] = set()
    for operation in operations:
        if operation.f not in of.functions:
            if operation.is_write:
                strange.add(operation.f)
        elif operation.is_write or operation.level == "LINEARIZABLE":
            keys.setdefault(operation.key or "", []).append(operation)
    violations: list[Finding] = []
    unsure = [Finding("not modelled", f"the model does not know the operation {f}") for f in sorted(strange)]
    for key, own in keys.items():
        answer = check_part(Part(own), of, Budget(steps_per_key, is_over))
        if answer is SearchResult.VIOLATION:
            violations.append(explain(key, own, of))
        elif answer is SearchResult.OUT_OF_BUDGET:
            message = f"the search of {len(own)} operations did not finish within its budget"
            unsure.append(Finding("budget", message, key))
    most = max((len(own) for own in keys.values()), default=0)
    judged_count = sum(len(own) for own in keys.values())
    stats = {"keys": len(keys), "operations": judged_count, "operations_on_one_key": most}
    return conclude("linearizability", violations=violations, undecided=unsure, stats=stats)


def explain(key: str, operations: Sequence[Operation], of: Model = REGISTER) -> Finding:
    """Builds a finding from a small part of the record that demonstrates the violation."""
    part = shrink(Part(operations), of)
    shown = [o for o in part.operations if part.shows(o)]
    last = max((o for o in shown if o.end_ns <= part.until), key=lambda o: o.end_ns)
    open_unseen = [o for o in shown if _is_open_and_unseen(o, part, shown)]
    story = [_as_known(operation, part.until) for operation in shown if operation not in open_unseen]
    if len(story) > STORY_LINES_MAX:
        cut = len(story) - STORY_LINES_MAX
        story = [f"... {cut} operations that begin before these", *story[cut:]]
    if open_unseen:
        story.append(
            f"and {len(open_unseen)} earlier writes of unknown outcome, whose values no read here shows"
        )
    gone = [] if part.since is None else [o for o in operations if o.end_ns < part.since]
    before = [f"before: {text_of(o)}" for o in gone if _wrote_what_is_read(o, shown)]
    message = (
        f"no order of these {len(shown)} operations explains their answers; the last one: {text_of(last)}"
    )
    return Finding("linearizable", message, key, (*before[-5:], *story))


def _as_known(operation: Operation, until: int) -> str:
    if operation.end_ns <= until:
        return text_of(operation)
    return text_of(Operation(operation.invoke))


def _is_open_and_unseen(operation: Operation, part: Part, shown: Iterable[Operation]) -> bool:
    if part.begins_in(operation) or operation.end_ns <= part.until:
        return False
    return not _wrote_what_is_read(operation, shown)


def _wrote_what_is_read(write: Operation, shown: Iterable[Operation]) -> bool:
    if write.f != "put" or write.outcome is Type.FAIL:
        return False
    return any(o.f == "get" and o.is_ok and o.result == write.argument for o in shown)


def shrink(part: Part, of: Model = REGISTER) -> Part:
    """Reduces a non-linearizable history to a smaller part that still fails the check.

    It uses at most `SHRINK_STEPS_MAX` search steps.
    """
    budget = Budget(SHRINK_STEPS_MAX)

    def fails(tried: Part) -> bool:
        return budget.steps > 0 and check_part(tried, of, budget) is SearchResult.VIOLATION

    ends = sorted({o.end_ns for o in part.operations if o.end_ns != FOREVER})
    at = _first(len(ends), lambda i: fails(part._replace(until=ends[i])))
    if at is None:
        return part
    part = part._replace(until=ends[at])
    part = part._replace(operations=[o for o in part.operations if o.start_ns <= part.until])
    if of.any_state is not None:
        starts = sorted({o.start_ns for o in part.operations}, reverse=True)
        at = _first(len(starts), lambda i: fails(part._replace(since=starts[i])))
        if at is not None:
            part = part._replace(since=starts[at])
            part = part._replace(operations=[o for o in part.operations if part.shows(o)])
    return _without_needless(part, fails)


def _first(count: int, holds: Callable[[int], bool]) -> int | None:
    """Returns the first index for which `holds` is true, or None if there is none.

    `holds` must also be true for all later indexes. The search is exponential and then binary, so it tries
    low indexes first, where a check is cheap.
    """
    low, high = 0, 0
    while high < count and not holds(high):
        low, high = high + 1, 2 * high + 1
    if high >= count:
        high = count - 1
        if low > high or not holds(high):
            return None
    while low < high:
        middle = (low + high) // 2
        if holds(middle):
            high = middle
        else:
            low = middle + 1
    return low


def _without_needless(part: Part, fails: Callable[[Part], bool]) -> Part:
    """Removes the reads and refusals that the violation does not need, in groups, then one by one."""
    size = max(1, len(part.operations) // 2)
    while True:
        at = 0
        while at < len(part.operations):
            chunk = part.operations[at : at + size]
            kept = [o for o in chunk if o.is_write and o.outcome is not Type.FAIL]
            tried = part._replace(operations=[*part.operations[:at], *kept, *part.operations[at + size :]])
            if len(kept) < len(chunk) and fails(tried):
                part = tried
                at += len(kept)
            else:
                at += size
        if size == 1 or not fails(part):
            return part
        size //= 2
