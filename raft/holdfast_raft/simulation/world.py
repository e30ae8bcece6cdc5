"""Simulated time: the event queue, the start, pause and end of processes, and a node's clock and threads.

Invariants:
- Time advances only from event to event. Events run in the order of (time, order of scheduling).
- Each part has a random generator of its own, made from the seed and the part's name. So an additional draw
  in one part does not change the others. `World.rng` is for the schedule of a test.
- When a process ends, its scheduled events end with it.
"""

from __future__ import annotations

import itertools
import random
from collections import defaultdict
from collections.abc import Callable
from heapq import heappop, heappush

from holdfast_raft.platform.runner import Done, Job

Span = tuple[float, float]
"""A range of durations, as the minimum and maximum in seconds."""
QUICK: Span = (0.0001, 0.002)
FOREVER = float("inf")


class MachineGone(BaseException):
    """The process that runs this event has ended. Not an Exception, so that no error handler catches it."""


class _Event:
    """A scheduled call. `act` is None once it is cancelled."""

    __slots__ = ("act", "boot", "owner")

    def __init__(self, act: Callable[[], None], owner: int, boot: int) -> None:
        self.act: Callable[[], None] | None = act
        self.owner = owner  # the node whose loop runs it, or 0 for the world
        self.boot = boot

    def cancel(self) -> None:
        self.act = None


class _Machine:
    """The clocks of one node, which read `now * rate + shift`.

    Attributes:
        lost: The time that `monotonic` has missed during suspensions.
        stands_at: The value of `monotonic` during the current suspension.
    """

    __slots__ = ("lost", "rate", "shift", "stands_at")

    def __init__(self) -> None:
        self.rate, self.shift, self.lost = 1.0, 0.0, 0.0
        self.stands_at: float | None = None


class World:
    """A simulation's virtual clock, event queue and node processes."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.rng = random.Random(seed)
        self.now = 1000.0
        self.steps = 0
        """The number of events executed."""
        self.after: Callable[[int], None] | None = None
        """Called after every event with its owner. An exception in it ends the run."""
        self.wall_offset_ms: dict[int, int] = {}
        self.hangs_until: dict[tuple[int, str], float] = {}
        """The time before which no job ends, by node and thread."""
        self.own_monotonics = False
        """Whether each process's monotonic clock starts at another value, as on real machines."""
        self.machines: defaultdict[int, _Machine] = defaultdict(_Machine)
        self._events: list[tuple[float, int, _Event]] = []
        self._order = itertools.count()
        self._boots: defaultdict[int, int] = defaultdict(int)
        self._paused: dict[int, list[tuple[float, int, _Event]]] = {}
        self._resumed_at: defaultdict[int, float] = defaultdict(float)

    def rng_of(self, part: str) -> random.Random:
        """Returns a seeded random generator for one part of this world."""
        return random.Random(f"{self.seed}/{part}")  # a str is seeded by its SHA-512, not by hash()

    def at(self, when: float, act: Callable[[], None], owner: int = 0) -> Callable[[], None]:
        """Schedules `act` on a node's loop. Returns a function that cancels it."""
        event = _Event(act, owner, self._boots[owner])
        now = self.now
        when = when if when > now else now  # noqa: FURB136 - max() takes three times as long
        heappush(self._events, (when, next(self._order), event))
        return event.cancel

    def step(self, until: float = FOREVER) -> bool:
        """Runs the next event that is due by `until`. Returns False if there is none."""
        events, boots, paused = self._events, self._boots, self._paused
        while events and events[0][0] <= until:
            item = heappop(events)
            at, _, event = item
            act, owner = event.act, event.owner
            if act is None or event.boot != boots[owner]:
                continue
            if at > self.now:  # noqa: PLR1730 - as in `at`
                self.now = at
            if owner in paused:
                paused[owner].append(item)
                continue
            self.steps += 1
            try:  # noqa: SIM105 - a context manager for each event is slow
                act()
            except MachineGone:
                pass  # the process ended in the middle of the event: the rest never runs
            if self.after is not None:
                self.after(owner)
            return True
        return False

    def run_for(self, seconds: float) -> None:
        """Runs all events of the next `seconds`."""
        end = self.now + seconds
        step = self.step
        while step(end):
            pass
        self.now = max(self.now, end)

    def run_until(self, reached: Callable[[], bool], within: float) -> bool:
        """Runs until `reached()`. Returns False if `within` seconds pass first."""
        end = self.now + within
        while not reached():
            if not self.step(end):
                return False
        return True

    def boot(self, node: int) -> None:
        """Starts a new process on the node. Events of an earlier process never run."""
        self._boots[node] += 1
        self._paused.pop(node, None)
        self._wake_machine(node)

    def boots(self, node: int) -> int:
        """Returns the number of processes that the node has had."""
        return self._boots[node]

    def monotonic_offset(self, node: int) -> float:
        """Returns how far the clock of the node's current process is ahead of `now`."""
        return float((node * 7919 + self._boots[node] * 104729) % 10007) if self.own_monotonics else 0.0

    def pause(self, node: int) -> None:
        """Pauses the node's process, like SIGSTOP."""
        self._paused.setdefault(node, [])

    def set_rate(self, node: int, rate: float) -> None:
        """Makes all of the node's clocks advance by `rate` seconds per second from now on."""
        machine = self.machines[node]
        machine.shift += self.now * (machine.rate - rate)
        machine.rate = rate

    def suspend(self, node: int) -> None:
        """Pauses the node and stops its monotonic clock. Its other clocks continue."""
        self.pause(node)
        machine = self.machines[node]
        if machine.stands_at is None:
            machine.stands_at = self.now * machine.rate + machine.shift - machine.lost

    def _wake_machine(self, node: int) -> None:
        machine = self.machines[node]
        if machine.stands_at is not None:
            machine.lost = self.now * machine.rate + machine.shift - machine.stands_at
            machine.stands_at = None

    def resume(self, node: int) -> None:
        """Resumes the node, like SIGCONT. The events that have waited run now, in order."""
        self._wake_machine(node)
        if node in self._paused:
            self._resumed_at[node] = self.now
        for item in self._paused.pop(node, []):
            heappush(self._events, item)  # with its old time: before all later events

    def is_paused(self, node: int) -> bool:
        return node in self._paused

    def resumed_at(self, node: int) -> float:
        """Returns when the node was last resumed, or 0 if it never was."""
        return self._resumed_at[node]


class SimClock:
    """The simulated `Clock` of one node."""

    def __init__(self, world: World, node: int) -> None:
        self._world = world
        self._node = node
        self._offset = world.monotonic_offset(node)
        self._machine = world.machines[node]

    def monotonic(self) -> float:
        machine = self._machine
        if machine.stands_at is not None:
            return machine.stands_at + self._offset
        return self._world.now * machine.rate + machine.shift - machine.lost + self._offset

    def elapsed(self) -> float:
        return self._world.now * self._machine.rate + self._machine.shift + self._offset

    def wall_ms(self) -> int:
        counted = self._world.now * self._machine.rate + self._machine.shift
        return 1_790_000_000_000 + int(counted * 1000) + self._world.wall_offset_ms.get(self._node, 0)


def usual_seconds() -> dict[str, Span]:
    """Returns how long a job of each thread takes on a healthy disk."""
    return {"wal": QUICK, "files": QUICK}


class SimRunner:
    """The simulated `Runner` of one node: its loop, and threads whose jobs take a random time.

    `seconds` holds the shortest and longest job of the threads "wal" and "files". It may be changed at any
    time.
    """

    def __init__(self, world: World, node: int, seconds: dict[str, Span] | None = None) -> None:
        self._world = world
        self._node = node
        self._rng = world.rng_of(f"runner {node}.{world.boots(node)}")
        self._seconds = seconds if seconds is not None else usual_seconds()
        self._free_at = {"wal": 0.0, "files": 0.0}
        self._overdue = 0  # timers in a row that were due at once

    def soon(self, act: Callable[[], None]) -> None:
        self._world.at(self._world.now + 0.00001, act, self._node)

    def later(self, delay: float, act: Callable[[], None]) -> Callable[[], None]:
        self._overdue = 0 if delay > 0 else self._overdue + 1
        if self._overdue > 100:  # a loop that spins on its timer must not stop the clock
            delay = 0.00001
        if (rate := self._world.machines[self._node].rate) != 1:
            delay = delay / rate + 1e-9  # not early by rounding
        return self._world.at(self._world.now + delay, act, self._node)

    def on_wal_thread(self, job: Job, done: Done) -> None:
        self._run("wal", job, done)

    def on_file_thread(self, job: Job, done: Done) -> None:
        self._run("files", job, done)

    def _run(self, thread: str, job: Job, done: Done) -> None:
        """Schedules a job to run when its simulated duration has passed, followed by `done` on the loop.

        After MachineGone there is no loop for `done`. An AssertionError ends the run: it shows a defect, not
        a fault of the disk that the code should handle.
        """
        start = max(self._world.now, self._free_at[thread])
        end = start + self._rng.uniform(*self._seconds[thread])
        self._free_at[thread] = end

        def run() -> None:
            until = self._world.hangs_until.get((self._node, thread), 0.0)
            if self._world.now < until:
                self._free_at[thread] = max(self._free_at[thread], until)
                self._world.at(until, run, self._node)
                return
            error: BaseException | None = None
            try:
                job()
            except (OSError, ValueError) as raised:
                error = raised
            self.soon(lambda: done(error))

        self._world.at(end, run, self._node)
