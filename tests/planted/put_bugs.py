"""Bugs in the short path by which a state applies puts. tests/property/test_short_writes.py finds each."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

_ONCE = "docs/design/state-machine.md#exactly-once"
_TIME = "docs/design/state-machine.md#time"
_DETERMINISM = "docs/design/state-machine.md#entries-and-determinism"


def _bug(name: str, what: str, rule: str, shown_by: str, before: str, after: str) -> Bug:
    return Bug(name, what, rule, shown_by, (Edit("holdfast_node.cache.runs", before, after),))


PUT_BUGS = (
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
