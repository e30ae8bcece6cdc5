"""Extracts the keys that an operation read and wrote, for checkers of single values.

Transactions and scans are split into their keys here (`unit_model.py` describes their form), so a value read
in a transaction counts like any other value read.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from holdfast_chaos.history.operation import Operation
from holdfast_chaos.history.record import Type


class KeyRead(NamedTuple):
    """The state of a key as shown by a response.

    `value` is None if the key did not exist, and `revision` is None if the response did not include it.
    """

    key: str
    value: Any
    revision: int | None


class KeyWrite(NamedTuple):
    """A write to one key.

    `value` is None unless the write is a put. `revision` is None if it is unknown, or 0 if the write changed
    nothing.
    """

    key: str
    value: Any
    revision: int | None
    removes: bool = False


def reads_of(operation: Operation) -> tuple[KeyRead, ...]:
    """Returns the keys, values and revisions that an operation's response shows."""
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
    reads: list[KeyRead] = []
    for (f, key, *_), (revision, value) in zip(
        _executed_steps(operation), operation.result["results"], strict=True
    ):
        if f == "get" and key not in own:
            reads.append(KeyRead(key, value if revision else None, revision))
        elif f != "get":
            own.add(key)
    return tuple(reads)


def _executed_steps(operation: Operation) -> Sequence[Any]:
    """Returns the steps of the transaction branch that ran."""
    branch = "then" if operation.result["succeeded"] else "otherwise"
    steps: Sequence[Any] = operation.argument.get(branch, ())
    return steps


def writes_of(operation: Operation) -> tuple[KeyWrite, ...]:
    """Returns the writes that an operation made or may have made. A refused one has none."""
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
        steps = list(zip(_executed_steps(operation), results, strict=True))
    else:
        steps = [(step, None) for step in (*argument.get("then", ()), *argument.get("otherwise", ()))]
    return tuple(
        KeyWrite(key, given[0] if f == "put" else None, revision, removes=f == "delete" and revision != 0)
        for (f, key, *given), revision in steps
        if f != "get"
    )


def puts_of(operation: Operation) -> tuple[tuple[str, Any], ...]:
    """Returns every (key, value) pair that an operation tried to put, whatever the outcome."""
    if operation.f == "put":
        return ((operation.key or "", operation.argument),)
    if operation.f == "txn":
        argument = operation.argument
        steps = (*argument.get("then", ()), *argument.get("otherwise", ()))
        return tuple((step[1], step[2]) for step in steps if step[0] == "put")
    return ()
