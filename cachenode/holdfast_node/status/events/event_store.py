"""What a node remembers across its restarts: its events, its samples, and how its earlier runs ended.

A process cannot record its own crash. The next one finds the file `running`, and takes its modification time
as the time of the crash. merging.py corrects that by what the other nodes have seen.

Times are those of the median clock of the cluster, so that one wrong clock does not disorder the events.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Final

from holdfast._redaction import redact
from holdfast._shared.text import age_text, one_line
from holdfast.v1 import cluster_pb2 as pb
from holdfast.v1.placement_pb2 import NodeRuns as NodeRuns  # noqa: PLC0414 - node_stats.py imports it here
from holdfast_raft.platform.clock import Clock
from holdfast_raft.platform.job_thread import NewThread, SystemThread

from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.shard.group_clock import median
from holdfast_node.status.events import event_list as kinds
from holdfast_node.status.events import files
from holdfast_node.status.events.event_list import Event, EventList
from holdfast_node.status.events.samples import Ring

log = logging.getLogger(__name__)

CRASHES_MANY, CRASHES_MS = 3, 3_600_000
"""How many crashes within what time raise a finding, as in the alert HoldfastNodeKeepsCrashing."""
CRASH_TIMES_MAX: Final = 1000
CORRECTION_MS_MIN: Final = 1000
_STARTING, _SERVING, _ENDED = "starting", "serving", "ended"
NOTICE, WARNING = pb.Finding.SEVERITY_NOTICE, pb.Finding.SEVERITY_WARNING


@dataclass
class EventsHeader:
    """The header of the `events` file.

    Attributes:
        phase: How far the latest run has come.
        version, level, members: The last values that the node knew. A change is recorded as an event.
        plan, plan_ms: The id and end time of the last recorded plan.
    """

    saved_ms: int = 0
    phase: str = ""
    starts: int = 0
    crashes: int = 0
    crash_times_ms: list[int] = field(default_factory=list)
    version: str = ""
    level: int | None = None
    members: list[int] | None = None
    plan: int = 0
    plan_ms: int = 0


class EventStore:
    """The node's persistent events, samples and run history. Creating it records a process start."""

    def __init__(
        self, directory: DataDirectory, clock: Clock, version: str, new_thread: NewThread = SystemThread
    ) -> None:
        self.node = directory.identity.node
        self.clock = clock
        self._began = clock.elapsed()
        self._offset_ms: float | None = None  # the median clock minus `Clock.elapsed`
        self._writer = files.Writer(
            directory.store_record, directory.set_record_time, new_thread("holdfast-events")
        )
        self._saved: object = None
        self._uncorrected: list[tuple[Event, str]] = []  # each with the field that holds a local clock time
        self.events, self.header, self.ring = EventList(), EventsHeader(), Ring()
        ran_until_ms = self._load(directory)
        for subject in list(self.events.ongoing):
            if subject[0] not in (kinds.STOPPED, kinds.CRASHED):
                self.events.end(subject, ran_until_ms, is_known=False)
        if (crashed_ms := files.running_ms(directory.path)) is not None:
            ran_until_ms = max(ran_until_ms, min(crashed_ms, self.now_ms()))
        self._record_last_end(crashed_ms is not None, ran_until_ms)
        self._downtime = self._end_downtime(self.now_ms())
        self._record_start(version, is_first=not (directory.has_replicas or self.header.starts))
        self._writer.write(files.RUNNING, b"")
        self.save()
        self.record_running()

    # ---- time ------------------------------------------------------------------------------------------

    def now_ms(self) -> int:
        """Returns the cluster's median time, or the local time until the other clocks are known."""
        if self._offset_ms is None:
            return self.clock.wall_ms()
        return max(0, round(1000 * self.clock.elapsed() + self._offset_ms))

    def set_clock(self, walls_ms: Mapping[int, float], members: int) -> None:
        """Adopts the median of the nodes' clocks, and corrects the events recorded before it was known.

        `walls_ms` comes from `Driver.wall_offsets_ms`. Two clocks are not enough in a larger cluster, because
        either may be the wrong one.
        """
        if len(walls_ms) < min(3, members):
            return
        self._offset_ms = median(list(walls_ms.values()))
        error_ms = round(self._offset_ms - walls_ms[self.node])
        for event, name in self._uncorrected if abs(error_ms) > CORRECTION_MS_MIN else ():
            setattr(event, name, max(0, getattr(event, name) + error_ms))
            self.events.changes += 1
        for event, _ in self._uncorrected:
            event.last_ms = max(event.time_ms, event.last_ms)
        self._uncorrected.clear()

    # ---- runs ------------------------------------------------------------------------------------------

    def runs(self) -> NodeRuns:
        uptime_ms = int(1000 * (self.clock.elapsed() - self._began))
        return NodeRuns(uptime_ms=uptime_ms, restarts=self.header.starts - 1, crashes=self.header.crashes)

    def recent_crashes(self) -> int:
        """Returns the number of crashes within the last `CRASHES_MS`."""
        now_ms = self.now_ms()
        return sum(abs(now_ms - ms) < CRASHES_MS for ms in self.header.crash_times_ms)

    def problems(self) -> list[str]:
        """Returns a warning if the node has crashed often lately, or else an empty list."""
        if (count := self.recent_crashes()) < CRASHES_MANY:
            return []
        return [f"node {self.node} has crashed {count} times in the last {age_text(CRASHES_MS / 1000)}"]

    def stats(self) -> dict[str, float]:
        """Returns the uptime, restart and crash metrics, by their names without "holdfast_"."""
        runs, recent = self.runs(), self.recent_crashes()
        return {"uptime_seconds": runs.uptime_ms / 1000, "restarts": runs.restarts, "recent_crashes": recent}

    async def wait_for_start(self) -> None:
        """Waits, with a timeout, until the process start is on disk so that a crash can be detected."""
        await self._writer.wait_for_writes()

    def record_running(self) -> None:
        """Records that the process is still running, which gives a lower bound for the time of a crash."""
        self._writer.date(self.now_ms())

    def serving(self) -> None:
        """Records that the node has opened its ports. The time spent loading data counts as downtime."""
        for event in self._downtime:
            event.last_ms = max(event.time_ms, self.now_ms())
        self.header.phase = _SERVING
        self.save()

    def close(self, error: BaseException | str | None) -> None:
        """Records the end of this process. The next process ends any ongoing events.

        Args:
            error: Why the process is exiting by itself, if it is.
        """
        now_ms, name = self.now_ms(), f"node {self.node}"
        if not error or isinstance(error, asyncio.CancelledError | KeyboardInterrupt):
            self._record_end(kinds.STOPPED, f"{name} was stopped", now_ms)
        else:
            what = "could not start" if self.header.phase == _STARTING else "ended by itself"
            why = one_line(redact(str(error) or type(error).__name__))  # a path may not be UTF-8
            self._record_end(kinds.CRASHED, f"{name} {what}: {why}", now_ms)
        self.header.phase = _ENDED
        self._writer.write(files.RUNNING, None)
        self.save()
        self._writer.close()

    def _record_last_end(self, has_crashed: bool, at_ms: int) -> None:
        name, phase, at_ms = f"node {self.node}", self.header.phase, at_ms or self.now_ms()
        if has_crashed:
            what = "ended before it was ready" if phase == _STARTING else "crashed or was killed"
            self._end_downtime(at_ms)  # an earlier downtime, if the last process could write nothing
            self._record_end(kinds.CRASHED, f"{name} {what}", at_ms)
        elif phase not in ("", _ENDED):
            self._record_end(
                kinds.STOPPED, f"{name} ended at or after this time, and could not record how", at_ms
            )

    def _record_end(self, kind: str, text: str, at_ms: int) -> None:
        """Records a stop or crash as a downtime event, which lasts until the node serves again."""
        severity = WARNING if kind == kinds.CRASHED else NOTICE
        self.events.begin(Event(time_ms=at_ms, kind=kind, severity=severity, text=text, node=self.node))
        if kind == kinds.CRASHED:
            self.header.crashes += 1
            recent = [ms for ms in self.header.crash_times_ms if abs(at_ms - ms) < CRASHES_MS]
            self.header.crash_times_ms = [*recent, at_ms][-CRASH_TIMES_MAX:]

    def _end_downtime(self, at_ms: int) -> list[Event]:
        ended = list(self.events.ongoing.values())
        for subject in list(self.events.ongoing):
            self.events.end(subject, at_ms)
        return ended

    def _record_start(self, version: str, *, is_first: bool) -> None:
        header, now_ms, name = self.header, self.now_ms(), f"node {self.node}"
        self._uncorrected += [(event, "last_ms") for event in self._downtime]
        text = f"{name} started" + (" for the first time" if is_first else "")
        if not (header.starts or is_first):
            text += ", and has no record of what happened before"
        new = [Event(kind=kinds.STARTED, text=text)]
        if header.version not in ("", version):
            new.append(version_event(self.node, header.version, version))
        for event in new:
            event.time_ms, event.node, event.severity = now_ms, self.node, NOTICE
            kept = self.events.add(event)
            self._uncorrected += [(kept, "last_ms"), *([(kept, "time_ms")] if kept is event else [])]
        header.starts, header.phase, header.version = header.starts + 1, _STARTING, version

    # ---- files -----------------------------------------------------------------------------------------

    def _load(self, directory: DataDirectory) -> int:
        """Loads the files, and returns when the node is last known to have run, or 0 if never."""
        stored, samples, ran_until_ms = pb.ListEventsResponse(), pb.ListSamplesResponse(), 0
        try:
            ran_until_ms = (files.read(directory.path / files.SAMPLES, samples) or {}).get("saved_ms", 0)
        except files.DamagedError as error:
            log.warning("events.samples_lost: the charts start again: %s", error)
        self.ring = Ring(samples.samples)
        try:
            head = files.read(directory.path / files.EVENTS, stored) or {}
        except files.DamagedError as error:
            head, text = (
                {},
                f"node {self.node} has lost its earlier events: their file is damaged ({error})",
            )
            log.warning("events.lost: %s", text)
            stored.events.add(
                time_ms=self.now_ms(), last_ms=self.now_ms(), kind=kinds.EVENTS_LOST, severity=WARNING,
                text=text, node=self.node, count=1,
            )  # fmt: skip
        self.events = EventList(stored.events)
        self.header = EventsHeader(**{name: head[name] for name in asdict(self.header) if name in head})
        return max(int(ran_until_ms), self.header.saved_ms)

    def save(self) -> None:
        """Queues a write of the events, if anything has changed."""
        if (self.events.changes, vars(self.header)) != self._saved:
            self.header.saved_ms = self.now_ms()
            head = asdict(self.header)
            self._saved = self.events.changes, head
            self._writer.write(
                files.EVENTS, files.packed(head, pb.ListEventsResponse(events=self.events.events))
            )

    def save_samples(self) -> None:
        self._writer.write(files.SAMPLES, files.packed({"saved_ms": self.now_ms()}, self.ring.message()))


def version_event(node: int, before: str, version: str) -> Event:
    """Builds the event for a node's change of version, without a time."""
    text = f"node {node} changed from version {before} to {version}"
    return Event(kind=kinds.UPGRADE, topic=version[:80], severity=NOTICE, text=text, node=node)
