"""Bugs in the short path of puts.

tests/property/test_short_writes.py finds those of the state, and tests/virtual/test_puts.py the others.
"""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

_ONCE = "docs/design/state-machine.md#exactly-once"
_TIME = "docs/design/state-machine.md#time"
_DETERMINISM = "docs/design/state-machine.md#entries-and-determinism"


def _bug(name: str, what: str, rule: str, shown_by: str, before: str, after: str) -> Bug:
    return Bug(name, what, rule, shown_by, (Edit("holdfast_node.cache.runs", before, after),))


def _plain(name: str, what: str, rule: str, shown_by: str, before: str, after: str) -> Bug:
    return Bug(name, what, rule, shown_by, (Edit("holdfast_node.cache.short_puts", before, after),))


PUT_BUGS = (
    _plain(
        "plain-put-repeats",
        "a repeated plain put takes effect again",
        _ONCE,
        "a client retries a put that was applied",
        "or sequence in applied or",
        "or -sequence in applied or",
    ),
    _plain(
        "plain-put-passes-mark",
        "a plain put below the mark of its session takes effect again",
        _ONCE,
        "a copy of a frame arrives after its client has had the answer",
        "if sequence < session.mark or",
        "if sequence < 0 * session.mark or",
    ),
    _plain(
        "plain-put-comes-late",
        "a plain put takes effect after its not_after",
        _ONCE,
        "a put waits for longer than its client",
        "or not stamp_ms <= not_after <= latest_ms",
        "or not 1 <= not_after <= latest_ms",
    ),
    _plain(
        "plain-put-revives-key",
        "a plain put overwrites an overdue key, which then never counts as expired",
        _TIME,
        "a key is written between its deadline and its removal",
        "if 0 < deadline_ms <= stamp_ms or",
        "if deadline_ms < -stamp_ms or",
    ),
    _plain(
        "plain-put-changes-image",
        "a plain put changes a bucket that a snapshot is reading",
        _DETERMINISM,
        "a key gets a value of the same size during a snapshot",
        "deadline_ms or bucket.shared:",
        "deadline_ms or not bucket:",
    ),
    _plain(
        "plain-put-forgets-key-early",
        "the record of a plain put with an idempotency key ends with its first attempt",
        _ONCE,
        "a put with an idempotency key is repeated after the deadline of its first attempt",
        "not_after), latest_ms, revision, None)",
        "not_after), not_after + 0, revision, None)",
    ),
    _plain(
        "plain-put-overfills-table",
        "plain puts are recorded although the session table is full",
        _ONCE,
        "a burst of writes with idempotency keys",
        "if has_room and space",
        "if (has_room or puts) and space",
    ),
    _bug(
        "put-repeats",
        "a repeated put takes effect again",
        _ONCE,
        "a client retries a put that was applied",
        "and sequence not in session.applied",
        "and -sequence not in session.applied",
    ),
    _bug(
        "put-passes-mark",
        "a put below the mark of its session takes effect again",
        _ONCE,
        "a copy of a frame arrives after its client has had the answer",
        "and sequence >= session.mark",
        "and sequence >= 0 * session.mark",
    ),
    _bug(
        "put-comes-late",
        "a put takes effect after its not_after",
        _ONCE,
        "a put waits for longer than its client",
        "and stamp_ms <= not_after <= latest_ms",
        "and 0 <= not_after <= latest_ms",
    ),
    _bug(
        "put-revives-key",
        "a put overwrites an overdue key, which then never counts as expired",
        _TIME,
        "a key is written between its deadline and its removal",
        "and not 0 < deadline_ms <= stamp_ms",
        "and not stamp_ms < 0",
    ),
    _bug(
        "put-keeps-deadline",
        "a put without a time to live leaves the key's earlier deadline in the index",
        _TIME,
        "a key with a time to live gets a value of the same size without one",
        "ttl_ms or deadline_ms or bucket.shared:",
        "ttl_ms or False or bucket.shared:",
    ),
    _bug(
        "put-changes-image",
        "a put changes a bucket that a snapshot is reading",
        _DETERMINISM,
        "a key gets a value of the same size during a snapshot",
        "deadline_ms or bucket.shared:",
        "deadline_ms or False:",
    ),
    _bug(
        "put-passes-budget",
        "a put grows a full shard without evicting, and without a refusal",
        _DETERMINISM,
        "a shard is at its budget",
        "growth <= 0 or not space.over_budget(growth, old is None)",
        "growth <= 0 or not space.over_budget(-growth)",
    ),
)

_PATH = "docs/design/puts.md"

PUT_QUEUE_BUGS = (
    Bug(
        "write-passes-waiting-puts",
        "a write on the general path is proposed before the plain puts that wait",
        _PATH,
        "a put waits for the outstanding entry, and an increment follows it",
        (Edit("holdfast_node.shard.shard", "if self.puts.waiting:", "if self.puts.waiting is None:"),),
    ),
    Bug(
        "put-passes-queued-writes",
        "a plain put takes the short path while the general queue has writes",
        _PATH,
        "an increment waits for the outstanding entry, and a put follows it",
        (Edit("holdfast_node.shard.puts", "or self._writes.queue_operations:", "or not operations:"),),
    ),
    Bug(
        "put-leaves-its-frame",
        "the plain puts at the start of a frame take the short path, although other operations follow them",
        _PATH,
        "a frame has a put and then a get of its key",
        (
            Edit(
                "holdfast_node.rpc.cache.frame_gets",
                "        if self.puts:\n",
                "        if self.puts is None:\n",
            ),
        ),
    ),
    Bug(
        "late-put-is-refused",
        "a proposed put counts as refused at its deadline",
        _ONCE,
        "the followers are silent for a while",
        (Edit("holdfast_node.shard.puts", 'known", Outcome.UNKNOWN)', 'known", Outcome.REFUSED)'),),
    ),
    Bug(
        "one-put-permits-all",
        "a frame of plain puts is permitted if one of its keys is",
        "Rights",
        "a frame has a permitted key and a forbidden one",
        (Edit("holdfast_node.requests.short_puts", "or all(row[", "or any(row["),),
    ),
)
