"""Checks a record: runs every checker that applies to it and returns one result per checker.

The workload decides which checkers apply (`WORKLOADS`). Every record is also checked by `availability`
(enough happened, and the cluster recovered). The header's settings enable `completion`, `calls` and `leases`.
`replicas`, `labels` and `site` run if the record has notes for them.

A checker that raises an exception yields UNKNOWN with the error: a broken checker never counts as a pass.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from holdfast_chaos.checkers import (
    append_list,
    availability,
    bank,
    calls,
    completion,
    counter,
    guarantees,
    labels,
    leases,
    replicas,
    sets,
    ttl,
    values,
    watches,
)
from holdfast_chaos.checkers.services import cache, device_writes, fleet, locks, site
from holdfast_chaos.checkers.watch_notes import changes_of, gone, stuck, watches_of
from holdfast_chaos.history.operation import FOREVER, Operation, notes, pair
from holdfast_chaos.history.record import Event, Header, Record
from holdfast_chaos.linearizability import checker
from holdfast_chaos.linearizability.search import STEPS_MAX
from holdfast_chaos.plan.schedule import WRONG_CLOCKS
from holdfast_chaos.verdict import CheckResult, Finding, conclude


class Budget(NamedTuple):
    """The limits of the linearizability search.

    `is_over` returns whether the timeout for all keys has expired, and is None if there is no timeout.
    """

    steps_per_key: int = STEPS_MAX
    is_over: Callable[[], bool] | None = None


class Case(NamedTuple):
    """The input of a checker: a parsed record and the search budget."""

    header: Header
    operations: tuple[Operation, ...]
    notes: tuple[Event, ...]
    budget: Budget

    def setting(self, name: str, default: Any) -> Any:
        """Returns a setting from the record's header, or `default` if it is missing."""
        return self.header.settings.get(name, default)


def _registers(case: Case) -> CheckResult:
    steps, is_over = case.budget
    return checker.check(case.operations, steps_per_key=steps, is_over=is_over)


def _units(case: Case) -> CheckResult:
    steps, is_over = case.budget
    of = checker.UNIT
    return checker.check(case.operations, of=of, steps_per_key=steps, is_over=is_over)


def _guarantees(case: Case) -> CheckResult:
    return guarantees.check(
        case.operations,
        case.notes,
        slack_ms=case.setting("slack_ms", 0.0),
        evicting=case.setting("evicting", False),
    )


def _bank(case: Case) -> CheckResult:
    accounts, balance = case.setting("accounts", None), case.setting("balance", None)
    if accounts is None or balance is None:
        raise ValueError("the header's settings lack `accounts` or `balance`")
    return bank.check(case.operations, accounts, balance, overdraft=case.setting("overdraft", False))


def _watch(case: Case) -> CheckResult:
    why = gone(case.notes)
    if why:
        return conclude("watch", missing=[Finding("no reference", why)])
    where = stuck(case.notes)
    if where:
        return conclude("watch", violations=[Finding("stuck", where)])
    return watches.check(watches_of(case.notes), changes_of(case.notes))


def _clocks(case: Case) -> ttl.Clocks:
    faults = availability.faults_of(case.notes, FOREVER)
    return ttl.Clocks(ttl.Span(f.begin_ns, f.healed_ns) for f in faults if f.name in WRONG_CLOCKS)


def _availability(case: Case) -> CheckResult:
    wanted = availability.Demands(**{"nemeses": case.header.nemeses, **case.setting("demands", {})})
    return availability.check(case.operations, case.notes, wanted)


class Checker(NamedTuple):
    """A check function, with the one-sentence rule that the terminal and the report show for it."""

    check: Callable[[Case], CheckResult]
    rule: str


CHECKERS: Final[dict[str, Checker]] = {
    "linearizability": Checker(_registers, "Each key behaves as if it had a single copy."),
    "units": Checker(_units, "Transactions and scans on a group of keys are linearizable."),
    "append": Checker(
        lambda case: append_list.check(case.operations),
        "No acknowledged element of a list is lost, duplicated or reordered.",
    ),
    "set": Checker(
        lambda case: sets.check(case.operations), "Acknowledged elements stay, and no others appear."
    ),
    "counter": Checker(
        lambda case: counter.check(case.operations),
        "Each sum lies between the acknowledged and the attempted increments.",
    ),
    "bank": Checker(_bank, "Transfers are atomic and keep the total."),
    "values": Checker(
        lambda case: values.check(case.operations),
        "Every value that is read was written, and no write is applied twice.",
    ),
    "guarantees": Checker(
        _guarantees, "A session reads its own writes and never goes back; no read is staler than allowed."
    ),
    "watch": Checker(_watch, "Watches get every change once and in order."),
    "ttl": Checker(lambda case: ttl.check(case.operations, _clocks(case)), "No key expires early or late."),
    "locks": Checker(lambda case: locks.check(case.notes, _clocks(case)), "No lock has two holders at once."),
    "replicas": Checker(
        lambda case: replicas.check(case.notes), "Replicas agree on log and state, and a term has one leader."
    ),
    "availability": Checker(
        _availability, "Each fault takes effect, enough is answered, and the cluster recovers in time."
    ),
    "fleet": Checker(lambda case: fleet.check(case.notes), "Devices get exactly the changes they missed."),
    "device writes": Checker(
        lambda case: device_writes.check(case.notes),
        "A device's write counts once and returns its own version, also across deletes.",
    ),
    "site": Checker(
        lambda case: site.check(case.notes),
        "Devices run their defaults and own values, and the cluster says only true things of them.",
    ),
    "cache": Checker(lambda case: cache.check(case.notes), "No read returns a row that was invalidated."),
    "calls": Checker(lambda case: calls.check(case.operations), "No call fails or has an unknown outcome."),
    "leases": Checker(lambda case: leases.check(case.operations), "Read leases have served some reads."),
    "labels": Checker(
        lambda case: labels.check(case.notes),
        "The cluster's metadata loses no write; a node's label is the probe.",
    ),
    "completion": Checker(
        lambda case: completion.check(case.notes, has_end=case.setting("has_end", False)),
        "The run reaches its end, and the cluster is healthy again.",
    ),
}
WORKLOADS: Final[dict[str, tuple[str, ...]]] = {
    "register": ("linearizability", "values", "guarantees"),
    "append": ("append",),
    "counter": ("counter",),
    "set": ("set",),
    "bank": ("bank",),
    "session": ("linearizability", "values", "guarantees"),
    "watch": ("watch", "values", "guarantees"),
    "ttl": ("ttl", "locks", "linearizability", "values", "guarantees"),
    "txn": ("units", "values", "guarantees"),
    "fleet": ("fleet", "device writes", "linearizability", "values", "guarantees"),
    "cache": ("cache", "linearizability", "values", "guarantees"),
    "device": ("linearizability", "values", "guarantees"),
}
"""The checkers of each workload, besides those that check every record."""


def check_record(record: Record, budget: Budget | None = None) -> tuple[CheckResult, ...]:
    """Runs every checker that applies to a record.

    Raises RecordError if the events do not form operations.
    """
    noted = notes(record.events)
    case = Case(record.header, pair(record.events), noted, budget or Budget())
    names = WORKLOADS.get(record.header.workload)
    if names is None:
        question = Finding("workload", f"no checker is known for the workload {record.header.workload!r}")
        return (conclude("workload", undecided=[question]),)
    every = [*names, "availability"]
    if any(note.f == site.NOTE for note in noted):
        every.append("site")
    if case.setting("no_errors", False):
        every.append("calls")
    if case.setting("leases", False):
        every.append("leases")
    if case.setting("has_end", False):
        every.append("completion")
    if any(note.f in replicas.NOTES for note in noted):
        every.append("replicas")
    if any(note.f in labels.NOTES for note in noted):
        every.append("labels")
    return tuple(_run_checker(name, case) for name in every)


def _run_checker(name: str, case: Case) -> CheckResult:
    try:
        return CHECKERS[name].check(case)._replace(checker=name)
    except Exception as error:  # noqa: BLE001 - any failure means that the record was not checked
        question = Finding("broken checker", f"{type(error).__name__}: {error}")
        return conclude(name, undecided=[question])
