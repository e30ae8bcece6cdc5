"""What an operation read and wrote, key by key, for checkers that look at single values.

Transactions and scans are split into their keys here (`unit_model.py` describes their form), so a value read
in a transaction counts like any other value read.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from holdfast_chaos.history.operation import Operation
from holdfast_chaos.history.record import Type


class KeyRead(NamedTuple):
    """A key as an answer showed it. value: None: it did not exist; revision: None: not reported."""

    key: str
    value: Any
    revision: int | None


class KeyWrite(NamedTuple):
    """A change of a key. value: None unless it is a put; revision: None: unknown; 0: it changed nothing."""

    key: str
    value: Any
    revision: int | None
    removes: bool = False


def reads_of(operation: Operation) -> tuple[KeyRead, ...]:
    """The keys that the answer shows."""
    reply = operation.reply
    if reply is None or reply.type is not Type.OK or reply.error is not None:
        return ()
    key = operation.key or ""
    if operation.f == "get":
        return (KeyRead(key, reply.value if reply.revision != 0 else None, reply.revision),)
    if operation.f in ("put", "delete") and operation.invoke.want_previous:
        return (KeyRead(key, reply.value, None),)
    if operation.f == "scan":
        return tuple(KeyRead(name, value, revision) for name, value, revision in reply.value)
    if operation.f == "txn":
        return _reads_of_txn(operation)
    return ()


def _reads_of_txn(operation: Operation) -> tuple[KeyRead, ...]:
    own: set[str] = set()
    found: list[KeyRead] = []
    for (f, key, *_), (revision, value) in zip(_taken(operation), operation.result["results"], strict=True):
        if f == "get" and key not in own:
            found.append(KeyRead(key, value if revision else None, revision))
        elif f != "get":
            own.add(key)
    return tuple(found)


def _taken(operation: Operation) -> Sequence[Any]:
    """The steps of the branch that ran."""
    branch = "then" if operation.result["succeeded"] else "otherwise"
    steps: Sequence[Any] = operation.argument.get(branch, ())
    return steps


def writes_of(operation: Operation) -> tuple[KeyWrite, ...]:
    """The changes that it made, or may have made; none if it was refused."""
    if operation.outcome is Type.FAIL or not operation.is_write:
        return ()
    key, revision = operation.key or "", operation.revision
    if operation.f == "put":
        return (KeyWrite(key, operation.argument, revision),)
    if operation.f == "txn":
        return _writes_of_txn(operation)
    return (KeyWrite(key, None, revision, removes=operation.f == "delete" and revision != 0),)


def _writes_of_txn(operation: Operation) -> tuple[KeyWrite, ...]:
    argument = operation.argument
    if operation.is_ok and operation.result is not None:
        results = [revision for revision, _ in operation.result["results"]]
        steps = list(zip(_taken(operation), results, strict=True))
    else:
        steps = [(step, None) for step in (*argument.get("then", ()), *argument.get("otherwise", ()))]
    return tuple(
        KeyWrite(key, given[0] if f == "put" else None, revision, removes=f == "delete" and revision != 0)
        for (f, key, *given), revision in steps
        if f != "get"
    )


def puts_of(operation: Operation) -> tuple[tuple[str, Any], ...]:
    """Every (key, value) that it tried to write, with any outcome."""
    if operation.f == "put":
        return ((operation.key or "", operation.argument),)
    if operation.f == "txn":
        argument = operation.argument
        steps = (*argument.get("then", ()), *argument.get("otherwise", ()))
        return tuple((step[1], step[2]) for step in steps if step[0] == "put")
    return ()
