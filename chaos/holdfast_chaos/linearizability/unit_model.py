"""The sequential model of a unit: a few keys that transactions change together.

A unit is checked as one object, because a transaction is one operation on several keys. Each key is a
register of `model.py`. In addition, compares decide which branch runs, all steps of it take effect or none,
and they share one revision, greater than that of every earlier transaction on the unit: all keys of a unit
are in one shard, and a shard has one counter for revisions.

In the record: a `txn` has the unit as its key, and as its value
`{"compares": [[key, "exists" | "absent" | revision]], "then": [step], "otherwise": [step]}`. A step is
`["get", key]`, `["put", key, value]`, `["delete", key]` or `["increment", key, by]`. The result is
`{"succeeded": bool, "results": [[revision, value]]}`. A `scan` of a unit has the result `[[key, value,
revision]]`. Keys of this workload do not expire.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from holdfast_chaos.history.operation import Operation
from holdfast_chaos.history.record import Type
from holdfast_chaos.linearizability import model
from holdfast_chaos.linearizability.model import ABSENT, PRESENT, ModelOp, State


class UnitState(NamedTuple):
    """The modelled state of a unit.

    `keys` holds the sorted keys used so far, and `floor` is a revision that the next transaction must exceed.
    """

    keys: tuple[tuple[str, State], ...] = ()
    floor: int = 0

    def of(self, key: str) -> State:
        """Returns the register state of a key."""
        return next((state for name, state in self.keys if name == key), State())

    def with_key(self, key: str, state: State) -> UnitState:
        """Returns a copy of the state in which one key's register is replaced."""
        others = [(name, known) for name, known in self.keys if name != key]
        return self._replace(keys=tuple(sorted([*others, (key, state)])))


class UnitOp(NamedTuple):
    """A transaction or a scan, in the form that the model needs.

    Attributes:
        compares: The (key, condition) pairs that choose the branch.
        then, otherwise: The (key, operation) pairs of each branch.
        succeeded: Whether all compares held, or None if that is unknown.
        revision: The transaction's revision, None if it is unknown, or 0 if nothing changed.
        is_scan: Whether this is a scan, in which case `then` holds what was read and no other key exists.
    """

    compares: tuple[tuple[str, int | str], ...]
    then: tuple[tuple[str, ModelOp], ...]
    otherwise: tuple[tuple[str, ModelOp], ...]
    succeeded: bool | None
    revision: int | None
    is_scan: bool = False


INITIAL: Final = (UnitState(),)


def model_op(operation: Operation, *, is_known: bool = True) -> UnitOp | None:
    """Converts an operation for the model, or returns None if it reveals and changes nothing."""
    reply = operation.reply if is_known else None
    known = reply is not None and reply.type is Type.OK and reply.error is None
    if operation.f == "scan":
        if not known:
            return None
        items = tuple((key, ModelOp("get", value, revision)) for key, value, revision in operation.result)
        return UnitOp((), items, (), True, 0, is_scan=True)
    if reply is not None and reply.type is Type.FAIL:
        return None  # refused as a whole, without any effect
    argument = operation.argument
    compares = tuple((key, _condition(wanted)) for key, wanted in argument.get("compares", ()))
    branches = {}
    for branch, holds in (("then", True), ("otherwise", False)):
        taken = known and operation.result["succeeded"] is holds
        results = operation.result["results"] if taken else None
        branches[branch] = tuple(_steps(argument.get(branch, ()), results, operation.revision))
    succeeded = operation.result["succeeded"] if known else None
    revision = None if reply is None or reply.type is Type.INFO else reply.revision
    return UnitOp(compares, branches["then"], branches["otherwise"], succeeded, revision)


def _condition(wanted: Any) -> int | str:
    if wanted == "exists":
        return PRESENT
    return ABSENT if wanted in ("absent", 0) else int(wanted)


def _steps(
    steps: Sequence[Sequence[Any]], results: Sequence[Sequence[Any]] | None, revision: int | None
) -> Iterable[tuple[str, ModelOp]]:
    for at, (f, key, *given) in enumerate(steps):
        result = None if results is None else results[at]
        if f == "get" and result is None:
            continue  # its result is unknown, and it changes nothing
        yield key, _step(f, given[0] if given else None, result, revision)


def _step(f: str, given: Any, result: Sequence[Any] | None, revision: int | None) -> ModelOp:
    if f == "increment":
        op = ModelOp(f, by=int(given), is_known=False)
    else:
        op = ModelOp(f, given if f == "put" else None, is_known=False)
    if result is None:
        return op
    at, value = result
    if f == "get":
        return ModelOp(f, value if at else None, at)
    if f == "delete":
        return op._replace(is_known=True, deleted=at != 0, revision=revision if at else 0)
    new_value = str(value) if f == "increment" else op.value
    return op._replace(is_known=True, value=new_value, revision=revision)


def order_of(op: UnitOp) -> int | None:
    """Returns a transaction's revision as its rank, or None if it made no known change."""
    return op.revision or None


def step(state: UnitState, op: UnitOp) -> tuple[UnitState, ...]:
    """Applies a transaction or scan to a unit's model, and returns every possible next state.

    The result is empty if the operation's response is impossible in `state`.
    """
    if op.is_scan:
        named = {key for key, _ in op.then}
        others = ((key, ModelOp("get", None)) for key, _ in state.keys if key not in named)
        return _done((state,), (*op.then, *others), None)
    if op.revision and op.revision <= state.floor:
        return ()
    next_states: tuple[UnitState, ...] = ()
    if op.succeeded is not False:
        next_states += _done(_holding((state,), op.compares), op.then, op.revision)
    if op.succeeded is not True:
        failing = (after for key, wanted in op.compares for after in _failing(state, key, wanted))
        next_states += _done(failing, op.otherwise, op.revision)
    return tuple(dict.fromkeys(next_states))


def _holding(states: Iterable[UnitState], compares: Iterable[tuple[str, int | str]]) -> tuple[UnitState, ...]:
    """Returns the states in which every compare holds."""
    candidates = tuple(states)
    for key, wanted in compares:
        met = ((state, model.meeting(state.of(key), wanted)) for state in candidates)
        candidates = tuple(state.with_key(key, register) for state, register in met if register is not None)
    return candidates


def _failing(state: UnitState, key: str, wanted: int | str) -> tuple[UnitState, ...]:
    """Returns a tuple with the state if the compare can fail in it, or else an empty tuple."""
    register = state.of(key)
    if isinstance(wanted, int):
        fails = register.value is None or register.revision != wanted
    else:
        fails = (register.value is None) is (wanted == PRESENT)
    return (state,) if fails else ()


def _done(
    states: Iterable[UnitState], steps: Iterable[tuple[str, ModelOp]], revision: int | None
) -> tuple[UnitState, ...]:
    """Returns the possible states after applying steps that all share one revision."""
    candidates = tuple(states)
    changed: set[str] = set()
    for key, op in steps:
        after: list[UnitState] = []
        for state in candidates:
            register = state.of(key)
            if key in changed and revision:
                register = register._replace(floor=min(register.floor, revision - 1))
            if op.f == "delete" and not op.is_known and register.value is None:
                after.append(state)  # deleting an absent key is allowed in a transaction
                continue
            after += [state.with_key(key, new) for new in model.step(register, op)]
        candidates = tuple(dict.fromkeys(after))
        if op.f != "get":
            changed.add(key)
    if revision:
        candidates = tuple(state._replace(floor=max(state.floor, revision)) for state in candidates)
    return candidates
