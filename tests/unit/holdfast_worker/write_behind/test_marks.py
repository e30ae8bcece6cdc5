"""When an applied mark may be forgotten."""

from __future__ import annotations

from holdfast import EventKind
from holdfast.changes import Change
from holdfast_worker.write_behind.marks import Sweep


def test_a_mark_goes_only_after_two_scans_and_a_round_between_them_have_missed_it():
    """One that any of them had stays, and so does one that was applied meanwhile."""
    sweep, applied = Sweep(), {(b"gone", 1), (b"queued", 2)}
    for tried_ms, scanned_ms in ((5, 10), (10, 20)):
        sweep.begin_scan(applied, tried_ms)
        assert sweep.end_scan(scanned_ms) == set()
    sweep.saw([Change(EventKind.PUT, b"queued", b"", 3, removed_at=2)])
    sweep.begin_scan({*applied, (b"new", 4)}, 11)
    assert sweep.end_scan(30) == {(b"gone", 1)}
