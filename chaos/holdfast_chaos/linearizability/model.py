"""The sequential model of a register: what a key does when operations come one after the other.

A state is what is known about the key: its value, the revision of that value, a lower bound for later
revisions, and whether it can disappear by itself because it has a time to live. The server's revisions are an
additional constraint: each write of a key gets a greater revision than all before it, so the model rejects an
order in which they decrease.

A step returns every possible next state, and none if the answer is impossible. If the answer is unknown, it
returns the states in which the write took effect. The search covers the other case by leaving the operation
out.

The model accepts that a key with a time to live may be gone; `checkers/ttl.py` checks when.
Source: etcd tests/robustness/model/deterministic.go (a second, very small implementation of the server).
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from holdfast_chaos.history.operation import Operation
from holdfast_chaos.history.record import Event, Type

UNKNOWN: Final = -1
"""A revision that exists but is unknown."""

ANY_VALUE: Final = "\0any"
"""A value that exists but is unknown. No workload writes a NUL."""

ABSENT: Final = "absent"
PRESENT: Final = "present"

INT64_MIN: Final = -(2**63)
INT64_MAX: Final = 2**63 - 1


class State(NamedTuple):
    """The modelled state of a key.

    Attributes:
        value: The value, or None if the key does not exist.
        revision: The revision of the value, which may be `UNKNOWN`, or 0 if the key does not exist.
        floor: A revision that the next write must exceed.
        perishable: Whether the key may disappear without an operation.
    """

    value: str | None = None
    revision: int = 0
    floor: int = 0
    perishable: bool = False


class ModelOp(NamedTuple):
    """An operation on a key and its response, in the form that the model needs.

    Attributes:
        f: One of get, put, delete, increment, touch and "refusal". A refusal is a write whose condition did
            not hold, which reveals the key's revision as a read does.
        value: The value that a get read, the value that a put writes, or the sum after an increment.
        revision: The revision in the response, or None if it is unknown.
        expect: The condition of a write: the key's revision, `ABSENT` or `PRESENT`.
        is_known: Whether the response is known.
        ttl_ms: The time to live, or 0 for none.
        deleted: Whether a delete is known to have found the key.
        by, initial: The amount of an increment, and its starting value for an absent key.
        previous: The previous value that a put or delete returned, or `ANY_VALUE` if it was not requested or
            not returned.
    """

    f: str
    value: str | None = None
    revision: int | None = None
    expect: int | str | None = None
    is_known: bool = True
    ttl_ms: int = 0
    deleted: bool = False
    by: int = 0
    initial: int = 0
    previous: str | None = ANY_VALUE


INITIAL: Final = (State(),)
"""The only possible state of a key that was never written."""


def any_state(*, perishable: bool) -> tuple[State, ...]:
    """Returns every state that a key may be in when a check starts in the middle of a record."""
    return (State(), State(ANY_VALUE, UNKNOWN, 0, perishable))


def model_op(operation: Operation, *, is_known: bool = True) -> ModelOp | None:
    """Converts an operation for the model, or returns None if it reveals and changes nothing.

    Args:
        operation: An operation on one key.
        is_known: Whether to use the response. It is False if the response came after the window being
            checked.
    """
    reply = operation.reply if is_known else None
    if reply is None or reply.type is Type.INFO:
        return None if operation.f == "get" else _without_answer(operation)
    if reply.type is Type.FAIL:
        has_read = reply.error == "CONDITION_FAILED" and reply.revision is not None
        expect = operation.invoke.expect
        return (
            ModelOp("refusal", revision=reply.revision, expect=expect)
            if has_read and operation.is_write
            else None
        )
    if operation.f == "get":
        return ModelOp("get", reply.value if reply.revision != 0 else None, reply.revision)
    return _with_answer(operation, reply)


def _with_answer(operation: Operation, reply: Event) -> ModelOp:
    op = _without_answer(operation)._replace(revision=reply.revision)
    if reply.error is not None:  # it took effect, but its result is lost
        return op
    if operation.f == "increment":
        return op._replace(is_known=True, value=str(reply.value))
    previous = reply.value if operation.invoke.want_previous else ANY_VALUE
    return op._replace(is_known=True, previous=previous, deleted=reply.revision != 0)


def _without_answer(operation: Operation) -> ModelOp:
    invoke = operation.invoke
    if invoke.f == "increment":
        by, initial = _summand(invoke.value)
        return ModelOp("increment", by=by, initial=initial, ttl_ms=invoke.ttl_ms or 0, is_known=False)
    value = invoke.value if invoke.f == "put" else None
    return ModelOp(invoke.f, value, expect=invoke.expect, ttl_ms=invoke.ttl_ms or 0, is_known=False)


def _summand(argument: Any) -> tuple[int, int]:
    """Returns the amount of an increment and the initial value for an absent key."""
    if isinstance(argument, int):
        return argument, 0
    by, initial = argument
    return int(by), int(initial)


def order_of(op: ModelOp) -> int | None:
    """Returns a rank based on the operation's revision, or None if it may go anywhere.

    Ranks never decrease in a valid order. A write ranks before the reads of its revision.
    """
    if not op.revision or not op.is_known or op.f == "touch":
        return None
    return 2 * op.revision + (op.f in ("get", "refusal"))


def step(state: State, op: ModelOp) -> tuple[State, ...]:
    """Applies an operation to the register model, and returns every possible next state.

    The result is empty if the operation's response is impossible in `state`.
    """
    after = _STEPS[op.f](state, op)
    if not state.perishable or state.value is None:
        return after
    gone = _STEPS[op.f](State(None, 0, state.floor), op)
    return after + tuple(candidate for candidate in gone if candidate not in after)


def _holding(state: State, revision: int) -> State | None:
    """Narrows the state to one where the key exists at `revision`, or returns None if it cannot."""
    if state.value is None or revision < 1:
        return None
    if state.revision == revision:
        return state
    if state.revision == UNKNOWN and revision >= state.floor:
        return state._replace(revision=revision, floor=revision)
    return None


def meeting(state: State, expect: int | str | None) -> State | None:
    """Narrows a key's model state so that `expect` holds, or returns None if it cannot hold."""
    if expect is None:
        return state
    if expect == PRESENT:
        return state if state.value is not None else None
    if expect in (ABSENT, 0):
        return state if state.value is None else None
    assert isinstance(expect, int)
    return _holding(state, expect)


def _written(state: State, value: str | None, revision: int | None, *, perishable: bool) -> State | None:
    """Returns the state after a write, or None if the key's revision would not increase.

    `revision` is None if the revision of the write is unknown.
    """
    if revision is None:
        at = state.floor + 1
        return State(value, UNKNOWN if value is not None else 0, at, perishable)
    if revision <= state.floor:
        return None
    return State(value, revision if value is not None else 0, revision, perishable)


def _only(state: State | None) -> tuple[State, ...]:
    return () if state is None else (state,)


def _get(state: State, op: ModelOp) -> tuple[State, ...]:
    if op.value is None:
        return (state,) if state.value is None else ()
    if state.value not in (op.value, ANY_VALUE):
        return ()
    held = state if op.revision is None else _holding(state, op.revision)
    return () if held is None else (held._replace(value=op.value),)


def _put(state: State, op: ModelOp) -> tuple[State, ...]:
    if op.previous != ANY_VALUE and state.value not in (op.previous, ANY_VALUE):
        return ()
    met = meeting(state, op.expect)
    if met is None:
        return ()
    return _only(_written(met, op.value, op.revision, perishable=op.ttl_ms > 0))


def _delete(state: State, op: ModelOp) -> tuple[State, ...]:
    if op.previous != ANY_VALUE and state.value not in (op.previous, ANY_VALUE):
        return ()
    if op.is_known and not op.deleted:
        return (state,) if state.value is None else ()
    met = meeting(state, op.expect)
    if met is None or met.value is None:
        return ()
    return _only(_written(met, None, op.revision, perishable=False))


def _increment(state: State, op: ModelOp) -> tuple[State, ...]:
    value = op.value
    if state.value is None:
        value, perishable = str(op.initial + op.by), op.ttl_ms > 0
    else:
        perishable = state.perishable
        if state.value != ANY_VALUE:
            try:
                value = str(int(state.value) + op.by)
            except ValueError:
                return ()  # the server refuses it: WRONG_TYPE
        elif value is None:
            value = ANY_VALUE
    if op.is_known and op.value != value:
        return ()
    return _only(_written(state, value, op.revision, perishable=perishable))


def _touch(state: State, op: ModelOp) -> tuple[State, ...]:
    """Applies a touch, which gets its own revision but leaves the value's revision unchanged."""
    if op.is_known and op.revision == 0:
        return (state,) if state.value is None else ()
    if state.value is None:
        return ()
    if not op.is_known or op.revision is None:
        return (state._replace(perishable=state.perishable or op.ttl_ms > 0),)
    if op.revision <= state.floor:
        return ()
    # If the revision of the value is unknown, the floor is its lower bound, and must not rise.
    floor = state.floor if state.revision == UNKNOWN else op.revision
    return (state._replace(perishable=op.ttl_ms > 0, floor=floor),)


def _refusal(state: State, op: ModelOp) -> tuple[State, ...]:
    """Applies a failed condition, which shows that the key had a revision that did not meet it."""
    assert op.revision is not None
    if op.revision == 0:
        held = state if state.value is None and op.expect not in (ABSENT, 0) else None
    else:
        held = _holding(state, op.revision) if op.expect not in (PRESENT, op.revision) else None
    return _only(held)


_STEPS: Final = {
    "get": _get,
    "put": _put,
    "delete": _delete,
    "increment": _increment,
    "touch": _touch,
    "refusal": _refusal,
}
