"""Bugs in the records of idempotency keys."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

_SOURCE = "docs/internals/state-machine.md#idempotency-keys"
_OPERATIONS = "holdfast_node.cache.encoding.operations"
_SESSIONS = "holdfast_node.cache.sessions"
IDEMPOTENCY_BUGS = (
    Bug(
        "key-ends-with-attempt",
        "The record of an idempotency key ends at the not_after of its attempt, like that of a request id.",
        _SOURCE,
        "A repeat comes after the time of the attempt that took effect.",
        (Edit("holdfast_node.cache.sessions", "keyed_until or op.not_after", "op.not_after or keyed_until"),),
    ),
    Bug(
        "key-reuse-unnoticed",
        "The comparison leaves out not_after, and with it all later fields of the write.",
        _SOURCE,
        "A client uses an idempotency key for another write of the same key.",
        (
            Edit(
                _OPERATIONS,
                'data.replace(_NOT_AFTER_TAG + varint(op.not_after), b"", 1)',
                "data.partition(_NOT_AFTER_TAG + varint(op.not_after))[0]",
            ),
        ),
    ),
    Bug(
        "keys-lost-in-merge",
        "A merge keeps a user's idempotency keys only from its first source.",
        _SOURCE,
        "A write takes effect in the second source, and is repeated after the merge.",
        (
            Edit(
                _SESSIONS,
                "if held is not moved:",
                "if held is not moved and not name.startswith(IDEMPOTENT):",
            ),
        ),
    ),
)
