"""Decides the next steps of a plan, as a pure function of the plan and the latest reports.

The package docstring describes the phases. The log of the last source decides: the targets become valid only
when a Seal is applied there, and the plan can be dropped only when an Abort is applied there. A report that
shows an applied Seal or Abort is proof, whichever replica sent it. A missing report proves nothing.

Invariants:
- Every step may be retried, by this placement leader or the next one, at any time.
- Sources are sealed in the order of their ids. A move is sealed only while every new replica has a copy on
  disk that is close behind the source, by a recent report.
- The map changes only after the last source is known to have applied its Seal.
- The first source of a merge is released only when the last one is known to have applied the Abort.
- A plan is done only when every target replica has a snapshot of its own, or a later plan has ended its
  group. Until then the sources are kept.

controller.py sends the steps, and cache/state.py applies the resulting entries.
Source: docs/internals/placement.md#splits-merges-and-moves; Lamport, Malkhi & Zhou, "Reconfiguring a State
Machine" (2010).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from holdfast._shared.text import group_text, size_text

from holdfast_node.cache.seal import OtherSource, Target
from holdfast_node.placement.plan import Kind, Phase, Plan, Source

COPY_BEHIND_BYTES_MAX = 1024 * 1024
"""How far a copy may be behind when the Seal is proposed. Clients wait while the rest is copied."""
REPORT_AGE_MS_MAX = 1000
"""The age above which a report no longer shows that a copy or replica keeps up."""
MERGE_STALE_MS_MAX = 300
"""The maximum staleness of the replicas in a merge: two default heartbeat intervals each way.

With longer heartbeats, a node reports this value for a replica that keeps up.
"""


class ReportedReplica(NamedTuple):
    """A replica's status, from the latest report of its node.

    Attributes:
        leads: Whether the replica leads and has applied every entry of earlier terms.
        applied: The applied index.
        sealed: The plan whose Seal ended the replica, or 0.
        seal_index, seal_term: The log position of that Seal.
        max_aborted_plan: The highest plan id that was aborted in the replica's log.
        has_own_snapshot: Whether the replica can be opened after a restart without its sources' files.
        staleness_ms: An upper bound on the age of the applied state, or -1 if unknown.
    """

    leads: bool = False
    applied: int = 0
    sealed: int = 0
    seal_index: int = 0
    seal_term: int = 0
    max_aborted_plan: int = 0
    has_own_snapshot: bool = False
    staleness_ms: int = -1
    report_age_ms: int = 0


class ReportedCopy(NamedTuple):
    """The progress of copying a shard to a node, from that node's latest report.

    Attributes:
        durable: Whether everything received so far is on disk.
        started: False if an earlier process of the node left the copy behind, so that it must be ordered
            again.
    """

    durable: bool = False
    behind_bytes: int = 0
    report_age_ms: int = 0
    problem: str = ""
    started: bool = True


class ReportedStatus(NamedTuple):
    """The latest reports by (group, node), and the targets that a later plan has already ended."""

    replicas: Mapping[tuple[int, int], ReportedReplica] = {}
    copies: Mapping[tuple[int, int], ReportedCopy] = {}
    superseded: frozenset[int] = frozenset()


# ---- steps ---------------------------------------------------------------------------------------------


class Advance(NamedTuple):
    """A step that proposes to move the plan to `phase`. Entering RETIRE also changes the map."""

    phase: Phase


class AskSeal(NamedTuple):
    """A plan step that asks leader `node` to propose the Seal, the log entry that ends `group`."""

    node: int
    group: int
    decides: bool
    others: tuple[OtherSource, ...]


class AskAbort(NamedTuple):
    """A plan step that asks leader `node` to propose the Abort, the log entry that cancels the plan."""

    node: int
    group: int


class AskUnseal(NamedTuple):
    """A plan step that asks leader `node` to unseal the first shard of a merge that was aborted."""

    node: int
    group: int


class AskCopy(NamedTuple):
    """A plan step that asks `node` to copy the source shard and become a replica of the target shard."""

    node: int
    target: Target
    source: int
    from_nodes: tuple[int, ...]


class AskSnapshot(NamedTuple):
    """A step that asks `node` to snapshot its replica, which then no longer needs the source's files."""

    node: int
    group: int


Step = Advance | AskSeal | AskAbort | AskUnseal | AskCopy | AskSnapshot


class NextSteps(NamedTuple):
    """The steps to take now, and a text that tells the operator what the plan is waiting for."""

    steps: tuple[Step, ...]
    progress: str


def advance(plan: Plan, status: ReportedStatus) -> NextSteps:
    """Returns the next steps of an open plan."""
    if plan.phase is Phase.PREPARE:
        return _prepare(plan, status)
    if plan.phase is Phase.SEAL:
        return _seal(plan, status)
    if plan.phase is Phase.CANCELLING:
        return _cancel(plan, status)
    return _retire(plan, status)


# ---- phases --------------------------------------------------------------------------------------------


def _prepare(plan: Plan, status: ReportedStatus) -> NextSteps:
    if any(_is_aborted(plan, source, status) for source in plan.sources):
        return NextSteps((Advance(Phase.CANCELLING),), "a source has aborted it")
    missing = _not_ready(plan, status)
    if missing:
        return NextSteps(tuple(_copies_to_start(plan, status)), missing)
    return NextSteps((Advance(Phase.SEAL),), "ready")


def _seal(plan: Plan, status: ReportedStatus) -> NextSteps:
    if _is_aborted(plan, plan.decider, status):
        return NextSteps((Advance(Phase.CANCELLING),), "the last source has aborted it")
    others: list[OtherSource] = []
    for source in plan.sources:
        if _is_sealed(plan, source, status):
            others.append(_sealed_at(plan, source, status))
            continue
        if _is_aborted(plan, source, status):
            return NextSteps(
                (Advance(Phase.CANCELLING),), f"{group_text(source.group, plan.namespace)} has aborted it"
            )
        # When one source of a merge is sealed, its clients wait, so the other one is sealed without delay.
        missing = "" if others else _not_ready(plan, status)
        if missing:
            return NextSteps(tuple(_copies_to_start(plan, status)), missing)
        leader = _leader(source, status)
        if leader is None:
            return NextSteps((), f"{group_text(source.group, plan.namespace)} has no leader")
        decides = source is plan.decider
        return NextSteps(
            (AskSeal(leader, source.group, decides, tuple(others) if decides else ()),),
            f"waiting for {group_text(source.group, plan.namespace)} to be sealed",
        )
    return NextSteps((Advance(Phase.RETIRE),), "sealed")


def _cancel(plan: Plan, status: ReportedStatus) -> NextSteps:
    if _is_sealed(plan, plan.decider, status):
        return NextSteps(
            (Advance(Phase.RETIRE),), "it was sealed before it could be cancelled, and continues"
        )
    if not _is_aborted(plan, plan.decider, status):
        return _ask(plan, plan.decider, status, AskAbort)
    for source in plan.sources[:-1]:
        if not _is_aborted(plan, source, status):
            return _ask(plan, source, status, AskUnseal)
    return NextSteps((Advance(Phase.CANCELLED),), "cancelled")


def _ask(plan: Plan, source: Source, status: ReportedStatus, what: type[AskAbort | AskUnseal]) -> NextSteps:
    leader = _leader(source, status)
    if leader is None:
        return NextSteps((), f"{group_text(source.group, plan.namespace)} has no leader")
    return NextSteps(
        (what(leader, source.group),), f"waiting for {group_text(source.group, plan.namespace)} to cancel it"
    )


def _retire(plan: Plan, status: ReportedStatus) -> NextSteps:
    steps: dict[int, Step] = {}  # by node: one snapshot at a time, because the node also serves clients
    waiting: list[str] = []
    for target in plan.targets:
        if target.group in status.superseded:
            continue
        for node in target.replicas:
            known = status.replicas.get((target.group, node))
            if known is not None and known.has_own_snapshot:
                continue
            waiting.append(f"{group_text(target.group, plan.namespace)} on node {node}")
            if known is not None:
                steps.setdefault(node, AskSnapshot(node, target.group))
    if not waiting:
        return NextSteps((Advance(Phase.DONE),), "done")
    return NextSteps(
        (*steps.values(), *_copies_to_start(plan, status)),
        "waiting for the first snapshots of " + ", ".join(waiting),
    )


# ---- what the reports show -----------------------------------------------------------------------------


def _reports_of(source: Source, status: ReportedStatus) -> Iterator[ReportedReplica]:
    for node in source.replicas:
        known = status.replicas.get((source.group, node))
        if known is not None:
            yield known


def _is_aborted(plan: Plan, source: Source, status: ReportedStatus) -> bool:
    """Returns whether the source has applied this plan's Abort or Unseal, and so refuses its Seal."""
    return any(known.max_aborted_plan >= plan.id for known in _reports_of(source, status))


def _is_sealed(plan: Plan, source: Source, status: ReportedStatus) -> bool:
    """Returns whether the source has applied this plan's Seal, and no Unseal."""
    sealed = any(known.sealed == plan.id for known in _reports_of(source, status))
    # A replica that lags may still report a Seal that an Unseal has lifted.
    return sealed and not _is_aborted(plan, source, status)


def _sealed_at(plan: Plan, source: Source, status: ReportedStatus) -> OtherSource:
    known = next(known for known in _reports_of(source, status) if known.sealed == plan.id)
    return OtherSource(source.group, known.seal_index, known.seal_term)


def _leader(source: Source, status: ReportedStatus) -> int | None:
    """Returns the source's leader according to the most recent report, or None."""
    leading = [
        (known.report_age_ms, node)
        for node in source.replicas
        if (known := status.replicas.get((source.group, node))) is not None and known.leads
    ]
    return min(leading)[1] if leading else None


def _not_ready(plan: Plan, status: ReportedStatus) -> str:
    """Returns why the plan's source shards cannot be sealed yet, or '' if they can."""
    for source in plan.sources:
        if _leader(source, status) is None:
            return f"{group_text(source.group, plan.namespace)} has no leader"
    for node, target in plan.newcomers():
        missing = _copy_missing(node, target, status)
        if missing:
            return missing
    for target in plan.targets:
        missing = _missing_majority(plan, target, status)
        if missing:
            return missing
    if plan.kind is Kind.MERGE:
        return _merge_not_ready(plan, status)
    return ""


def _missing_majority(plan: Plan, target: Target, status: ReportedStatus) -> str:
    """Returns why a Seal would leave the target without a majority, or '' if it would not.

    A source that is new itself may still lack replicas. A node without one that does not copy either cannot
    start its replica of the target.
    """
    source = plan.sources[0]
    copying = {node for node, newcomers in plan.newcomers() if newcomers == target}
    without = [
        node
        for node in target.replicas
        if node not in copying and (source.group, node) not in status.replicas
    ]
    if 2 * (len(target.replicas) - len(without)) > len(target.replicas):
        return ""
    name = group_text(source.group, plan.namespace)
    return f"{name} has no replica on node {', '.join(map(str, without))} yet"


def _copy_missing(node: int, target: Target, status: ReportedStatus) -> str:
    """Returns why the copy for a new replica is not ready, or '' if it is."""
    copy = status.copies.get((target.group, node))
    missing = ""
    if (target.group, node) in status.replicas:
        pass
    elif copy is None or not copy.started:
        missing = f"node {node} has not started its copy"
    elif copy.problem:
        missing = f"the copy on node {node} makes no progress: {copy.problem}"
    elif copy.behind_bytes > COPY_BEHIND_BYTES_MAX:
        missing = f"the copy on node {node} is {size_text(copy.behind_bytes)} behind"
    elif not copy.durable:
        missing = f"the copy on node {node} is not on its disk yet"
    elif copy.report_age_ms > REPORT_AGE_MS_MAX:
        missing = f"node {node} sent its last report {copy.report_age_ms} ms ago"
    return missing


def _merge_not_ready(plan: Plan, status: ReportedStatus) -> str:
    """Describes a lagging replica of the merge's sources, or returns '' if there is none.

    A lagging replica would delay the clients of both shards.
    """
    for source in plan.sources:
        for node in source.replicas:
            known = status.replicas.get((source.group, node))
            if known is None or known.report_age_ms > REPORT_AGE_MS_MAX:
                return f"node {node} sends no reports"
            if not 0 <= known.staleness_ms <= MERGE_STALE_MS_MAX:
                return f"the replica of {group_text(source.group, plan.namespace)} on node {node} lags"
    return ""


def _copies_to_start(plan: Plan, status: ReportedStatus) -> Iterator[AskCopy]:
    source = plan.sources[0]
    for node, target in plan.newcomers():
        copy = status.copies.get((target.group, node))
        if (target.group, node) in status.replicas or (copy is not None and copy.started):
            continue
        reported = {n: status.replicas.get((source.group, n)) for n in source.replicas}
        # Followers first: they are less busy than the leader. Nodes without a report come last. They are
        # listed because the copy uses only these nodes, and the others may fail before it ends.
        holders = sorted(
            source.replicas, key=lambda n: ((r := reported[n]) is None, r is not None and r.leads)
        )
        if any(reported.values()):
            yield AskCopy(node, target, source.group, tuple(holders))
