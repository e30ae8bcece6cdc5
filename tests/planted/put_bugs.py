"""Bugs in the path of puts.

tests/property/test_released_results.py finds those of the state, and virtual/test_puts.py the others.
"""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

_ONCE = "docs/internals/state-machine.md#exactly-once"
_TIME = "docs/internals/state-machine.md#time"
_DETERMINISM = "docs/internals/state-machine.md#entries-and-determinism"


PUT_BUGS = (
    Bug(
        "put-forgets-key-early",
        "the record of a put with an idempotency key ends with its first attempt",
        _ONCE,
        "a put with an idempotency key is repeated after the deadline of its first attempt",
        (Edit("holdfast_node.cache.sessions", "keyed_until or op.not_after", "op.not_after or keyed_until"),),
    ),
    Bug(
        "put-overfills-table",
        "puts are recorded although the session table is full",
        _ONCE,
        "a burst of writes with idempotency keys",
        (
            Edit(
                "holdfast_node.cache.runs",
                "sessions.byte_count >= table_bytes_max",
                "(False and sessions.byte_count >= table_bytes_max)",
            ),
        ),
    ),
    Bug(
        "put-repeats",
        "a repeated put takes effect again",
        _ONCE,
        "a client retries a put that was applied",
        (
            Edit(
                "holdfast_node.cache.runs",
                "op.sequence in session.applied",
                "(False and op.sequence in session.applied)",
            ),
        ),
    ),
    Bug(
        "put-passes-mark",
        "a put below the mark of its session takes effect again",
        _ONCE,
        "a copy of a frame arrives after its client has had the answer",
        (
            Edit(
                "holdfast_node.cache.runs",
                "op.sequence < session.mark",
                "(False and op.sequence < session.mark)",
            ),
        ),
    ),
    Bug(
        "put-comes-late",
        "a put takes effect after its not_after",
        _ONCE,
        "a put waits for longer than its client",
        (
            Edit(
                "holdfast_node.cache.runs",
                "stamp_ms <= op.not_after <= latest_ms",
                "0 <= op.not_after <= latest_ms",
            ),
        ),
    ),
    Bug(
        "put-revives-key",
        "a put overwrites an overdue key, which then never counts as expired",
        _TIME,
        "a key is written between its deadline and its removal",
        (
            Edit(
                "holdfast_node.cache.operations",
                "space.pages.deadlines.count",
                "(False and space.pages.deadlines.count)",
            ),
        ),
    ),
    Bug(
        "put-keeps-deadline",
        "a put without a time to live leaves the key's earlier deadline in the index",
        _TIME,
        "a key with a time to live gets a value of the same size without one",
        (
            Edit(
                "holdfast_node.cache.keyspace.page",
                "if was_first_due:",
                "if was_first_due and record is None:",
            ),
        ),
    ),
    Bug(
        "put-changes-image",
        "a put replaces a page that a snapshot is reading",
        _DETERMINISM,
        "a key gets a value of the same size during a snapshot",
        (
            Edit(
                "holdfast_node.cache.keyspace.pages",
                "self._starts.copy(), self._pages.copy()",
                "self._starts.copy(), self._pages or []",
            ),
        ),
    ),
    Bug(
        "put-passes-budget",
        "a put grows a full shard without evicting, and without a refusal",
        _DETERMINISM,
        "a shard is at its budget",
        (
            Edit(
                "holdfast_node.cache.operations",
                "space.over_budget(growth, old is None)",
                "(False and space.over_budget(growth, old is None))",
            ),
        ),
    ),
)

_PATH = "docs/internals/request-path.md"

PUT_QUEUE_BUGS = (
    Bug(
        "write-passes-waiting-puts",
        "a write is proposed before the puts that wait",
        _PATH,
        "a put waits for the outstanding entry, and an increment follows it",
        (
            Edit(
                "holdfast_node.shard.writes",
                "        queue.append(write)\n        self.queue_bytes",
                "        queue.insert(0, write)\n        self.queue_bytes",
            ),
        ),
    ),
    Bug(
        "late-put-is-refused",
        "a proposed put counts as refused at its deadline",
        _ONCE,
        "the followers are silent for a while",
        (Edit("holdfast_node.shard.writes", 'known", Outcome.UNKNOWN)', 'known", Outcome.REFUSED)'),),
    ),
    Bug(
        "one-put-permits-all",
        "a frame of puts is permitted if its first key is",
        "Rights",
        "a frame has a permitted key and a forbidden one",
        (
            Edit(
                "holdfast_node.requests.executor",
                "permissions.permit_all(ops,",
                "permissions.permit_all(ops[:1],",
            ),
        ),
    ),
)
