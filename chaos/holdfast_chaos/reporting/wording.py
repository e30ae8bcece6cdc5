"""Text shared by the terminal and the report: what a verdict means, and where the time went."""

from __future__ import annotations

from typing import Final

from holdfast_chaos.history.operation import notes
from holdfast_chaos.history.record import LOAD_END, Record
from holdfast_chaos.record_check import CHECKERS
from holdfast_chaos.verdict import Verdict

MEANINGS: Final = {
    Verdict.VALID: "No rule was broken, and enough happened for the run to count.",
    Verdict.INVALID: "A promise was broken; the findings show where.",
    Verdict.UNKNOWN: "A checker could not finish, so this run is not a pass.",
    Verdict.VOID: "Too little happened to prove anything, so this run is not a pass.",
    Verdict.SLOW: "Every promise was kept, but a time or a rate was missed. The machine may be slow or busy.",
}
WHY_LONGER: Final = (
    "every planned fault runs: each waits until the previous one is healed and --rest has passed,"
    " and a few seconds without faults follow the last"
)


def rule_of(checker: str) -> str:
    """Returns the rule that a checker enforces, or an empty string if there is no such checker."""
    return CHECKERS[checker].rule if checker in CHECKERS else ""


def time_spent(record: Record) -> str:
    """Describes how long the load and the final reads took, and why the load exceeded `--time`.

    Returns an empty string if the record does not mark the end of the load.
    """
    load_s = next((note.time_ns / 1e9 for note in notes(record.events) if note.f == LOAD_END), None)
    if load_s is None:
        return ""
    requested_s = record.header.settings.get("seconds", load_s)
    load = f"The load ran for {load_s:.0f} s"
    if load_s >= requested_s + 1:
        load += f", longer than --time {requested_s:g}, because {WHY_LONGER}"
    return f"{load}. Final reads and checks took {record.events[-1].time_ns / 1e9 - load_s:.0f} s."
