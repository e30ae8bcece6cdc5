"""Decides when a host has finished starting, and reports that in sd_notify(3) messages.

Each node reports its stage, and `HostStart` joins the reports. systemd.py carries both.

Invariants (docs/reference/hosts.md#when-the-service-has-started):
- A host is not ready while one of its replicas lacks entries that its group's live majority has committed.
- A node that waits for other hosts or for an operator holds the start up only for a bounded time.
- Progress extends the start's time limit. Nothing else does, so a start that is stuck fails.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Collection
from typing import Final, NamedTuple

from holdfast_node.monitoring import health

STALL_S: Final = 120
"""Seconds without progress after which a start fails. The unit's TimeoutStartSec is the same."""
ATTEMPTS_MAX: Final = 3
"""The number of exits after which a process's progress no longer extends the start."""
_STATUS_CHARACTERS_MAX: Final = 900  # systemd drops a message of over 4096 bytes


class Stage(enum.Enum):
    """A node's startup stage. A host reports the earliest stage among its nodes."""

    FAILED = enum.auto()
    STARTING = enum.auto()
    SIDELINED = enum.auto()
    """The node will not serve until an operator or its cluster acts."""
    EMPTY = enum.auto()
    LIMITED = enum.auto()
    """The node serves what it can, but lacks a majority or disk space."""
    SERVING = enum.auto()


STAGE_WAIT_S: Final = {Stage.SIDELINED: 0.0, Stage.EMPTY: 5.0, Stage.LIMITED: 20.0, Stage.SERVING: 0.0}
"""How long a node in each stage delays the host's readiness. Other stages delay it until they end."""


class Report(NamedTuple):
    """A node's startup status, which it repeats at least every few seconds while it waits."""

    stage: Stage
    text: str
    has_progressed: bool = False


def judge(condition: health.NodeCondition, behind: Collection[int], *, has_progressed: bool) -> Report:
    """Derives the startup report of a node whose ports are open.

    `behind` lists the groups that have a majority, but whose local replica has not caught up with it yet.
    """
    assessment = health.assess(condition)
    problems = "; ".join(assessment.problems)
    if condition.disk_fault or any(replica.stopped for replica in condition.replicas):
        return Report(Stage.FAILED, problems)
    if behind:
        text = f"catching up: {len(behind)} of {len(condition.replicas)} replicas are behind"
        return Report(Stage.STARTING, f"{text}; {problems}" if problems else text, has_progressed)
    if leaderless := sum(not replica.has_quorum for replica in condition.replicas):
        text = (
            f"no majority for {leaderless} of {len(condition.replicas)} replicas: waiting for the other hosts"
        )
        return Report(Stage.LIMITED, text)
    if not assessment.ready:
        return Report(Stage.LIMITED, f"not serving fully: {problems}")
    return Report(Stage.SERVING, "caught up and serving")


class HostStart:
    """Tracks the startup of all nodes on a host. Processes are numbered from 1."""

    def __init__(self, processes: int, now: Callable[[], float], notify: Callable[[str], None]) -> None:
        """Marks all of the host's processes as starting. `notify` sends one message to systemd."""
        self._now = now
        self._notify = notify
        self._reports = dict.fromkeys(range(1, processes + 1), Report(Stage.STARTING, "starting"))
        self._since = dict.fromkeys(self._reports, now())
        self._ends = dict.fromkeys(self._reports, 0)
        self._status = ""
        self._is_over = False

    def serves(self, process: int) -> bool:
        """Returns whether that process's node has caught up and is serving."""
        return self._reports[process].stage is Stage.SERVING

    def record(self, process: int, report: Report) -> None:
        """Records a node's report, and tells systemd what has changed."""
        if report.stage is not self._reports[process].stage:
            # Once one node serves, there is a cluster to join, so the other nodes' waiting times restart.
            for waiting in self._since if report.stage is Stage.SERVING else (process,):
                self._since[waiting] = self._now()
        self._reports[process] = report
        lines = []
        if (status := self._describe()) != self._status:
            self._status = status
            lines.append(f"STATUS={status}")
        if not self._is_over and all(map(self._is_settled, self._reports)):
            self._is_over = True
            lines.append("READY=1")
        if not self._is_over and report.has_progressed and self._ends[process] < ATTEMPTS_MAX:
            lines.append(f"EXTEND_TIMEOUT_USEC={STALL_S * 1_000_000}")
        if lines:
            self._notify("\n".join(lines))

    def ended(self, process: int, status: int) -> None:
        """Records that a process has exited, keeping any cause of failure that it reported."""
        self._ends[process] += 1
        if self._reports[process].stage is not Stage.FAILED:
            self.record(process, Report(Stage.FAILED, f"ended with status {status}"))

    def stopping(self) -> None:
        """Tells systemd that the host is shutting down, after which it never reports ready."""
        self._is_over = True
        self._notify("STOPPING=1")

    def _is_settled(self, process: int) -> bool:
        wait_s = STAGE_WAIT_S.get(self._reports[process].stage)
        return wait_s is not None and self._now() - self._since[process] >= wait_s

    def _describe(self) -> str:
        process, report = min(self._reports.items(), key=lambda item: item[1].stage.value)
        text = " ".join(report.text.split())[:_STATUS_CHARACTERS_MAX]  # a line break would start a command
        if len(self._reports) == 1:
            return text
        if report.stage is Stage.SERVING:
            return f"all {len(self._reports)} processes: {text}"
        return f"process {process} of {len(self._reports)}: {text}"
