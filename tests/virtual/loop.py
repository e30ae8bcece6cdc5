"""The event loop and the threads of one process in virtual time.

All processes share one thread and one queue of events, the simulator's `World`. Each pass of a process's loop
is an event, so the world can pause or end one process while the others go on.

Time passes only between events. A pass and a thread's job each take a time that the seed decides.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
import math
import socket
from collections import deque
from functools import partial
from ssl import SSLError

from holdfast_raft.simulation.world import SimClock

PASS_S = (0.00001, 0.0001)
UNWINDING_PASSES_MAX = 100_000


class VirtualLoop(asyncio.BaseEventLoop):
    """The loop of the process `party`: a node's number, or 0 for the test and its clients.

    Attributes:
        tasks: those that have not ended, in the order of their creation.
        job_seconds: the shortest and the longest job of a thread. A test may change it at any time.
    """

    _is_in_pass = False

    def __init__(self, world, party: int) -> None:
        super().__init__()
        self.world = world
        self.party = party
        self.wall_ms = SimClock(world, party).wall_ms
        self.rng = world.rng_of(f"loop {party}.{world.boots(party)}")
        self.tasks: dict[asyncio.Task, None] = {}
        self.job_seconds = world.job_seconds
        self._network = world.network
        self._runnable: deque[asyncio.Handle] = deque()
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []
        self._order = itertools.count()
        self._next_pass_at = math.inf  # by the world's clock
        self._cancel_next_pass = None
        self._ahead_s = world.monotonic_offset(party)  # of its clock from the world's
        self.set_task_factory(_new_task)

    # ---- callbacks and timers ----

    def time(self) -> float:
        return self.world.now + self._ahead_s

    def skip(self, seconds: float) -> None:
        """Sets its monotonic clock forward. The timers that this makes due run in the next pass."""
        self._ahead_s += seconds
        self.call_soon(lambda: None)

    def call_soon(self, callback, *args, context=None):
        handle = asyncio.Handle(callback, args, self, context)
        self._runnable.append(handle)
        if not self._is_in_pass and len(self._runnable) == 1:
            self._plan_pass()
        return handle

    call_soon_threadsafe = call_soon

    def call_at(self, when, callback, *args, context=None):
        timer = asyncio.TimerHandle(when, callback, args, self, context)
        heapq.heappush(self._timers, (when, next(self._order), timer))
        if not self._is_in_pass:
            self._plan_pass()
        return timer

    def _plan_pass(self) -> None:
        wait_s = self._seconds_until_due()
        if self.world.now + wait_s + PASS_S[1] >= self._next_pass_at or self.is_closed():
            return
        if self._cancel_next_pass is not None:
            self._cancel_next_pass()
        self._next_pass_at = self.world.now + wait_s + self.rng.uniform(*PASS_S)
        self._cancel_next_pass = self.world.at(self._next_pass_at, self._planned_pass, self.party)

    def _seconds_until_due(self) -> float:
        if self._runnable:
            return 0.0
        timers = self._timers
        while timers and timers[0][2].cancelled():
            heapq.heappop(timers)
        return max(0.0, timers[0][0] - self.time()) if timers else math.inf

    def _planned_pass(self) -> None:
        self._next_pass_at = math.inf
        self._cancel_next_pass = None
        self._pass()
        self._plan_pass()

    def _pass(self) -> None:
        """Runs what is due now. What that schedules waits for the next pass."""
        now = self.time()
        due = []
        while self._timers and self._timers[0][0] <= now:
            due.append(heapq.heappop(self._timers)[2])
        # After a pause, uvloop runs the timers before it reads the sockets, and asyncio's own loop after.
        handles = [*due, *self._runnable] if due and self.rng.random() < 0.5 else [*self._runnable, *due]
        self._runnable.clear()
        asyncio._set_running_loop(self)
        self._is_in_pass = True
        try:
            for handle in handles:
                if not handle.cancelled():
                    handle._run()
        finally:
            self._is_in_pass = False
            asyncio._set_running_loop(None)

    def is_running(self) -> bool:
        return self._is_in_pass

    def unwind(self) -> None:
        """Cancels all tasks, runs them to their end while the world stands still, and closes the loop.

        A killed process runs no more code, but its tasks hold real resources, such as the lock of its data
        directory. The caller cuts it off from its sockets and disk first, so that nobody can notice this.
        """
        caller = asyncio._get_running_loop()
        if calling_task := caller and asyncio.current_task(caller):
            asyncio._leave_task(caller, calling_task)  # Python allows one running task for each thread
        self.set_exception_handler(lambda *_: None)
        for task in list(self.tasks):
            task.cancel()
        for _ in range(UNWINDING_PASSES_MAX):
            if not (self.tasks or self._runnable):
                break
            wait_s = self._seconds_until_due()
            if wait_s == math.inf:  # they wait for a thread or a socket
                wait_s = 0.0
                for task in list(self.tasks):
                    task.cancel()
            self._ahead_s += wait_s + PASS_S[0]
            self._pass()
        else:
            raise AssertionError(
                f"these do not end when their process does: {[*self.tasks, *self._runnable]}"
            )
        if self._cancel_next_pass is not None:
            self._cancel_next_pass()
        self._timers.clear()
        asyncio._set_running_loop(caller)
        if calling_task:
            asyncio._enter_task(caller, calling_task)
        self.close()

    # ---- threads ----

    def run_in_executor(self, executor, function, *args):
        done = self.create_future()

        def run():
            if not done.cancelled():
                try:
                    done.set_result(function(*args))
                except Exception as error:  # noqa: BLE001 - the caller receives it
                    done.set_exception(error)

        self.call_later(self.rng.uniform(*self.job_seconds), run)
        return done

    # ---- sockets: see network.py ----

    async def getaddrinfo(self, host, port, **options):
        """Knows only IP addresses."""
        return socket.getaddrinfo(host, port, **options | {"flags": socket.AI_NUMERICHOST})

    async def create_connection(self, protocol_factory, host, port, *, ssl=None, server_hostname=None):
        connected = await self._network.connect(self, (host, port))
        if ssl is not None:  # the SDK also tries TLS to find out why a connection has failed
            connected.close()
            raise SSLError("no virtual port speaks TLS")
        return await self.connect_accepted_socket(protocol_factory, connected)

    async def connect_accepted_socket(self, protocol_factory, sock, *, ssl=None):
        assert ssl is None, "virtual connections have no TLS: use real processes"
        protocol = protocol_factory()
        transport = sock.attach(protocol)
        try:
            await asyncio.sleep(0)  # `connection_made` is called in the next pass
        except asyncio.CancelledError:
            transport.close()
            raise
        return transport, protocol

    async def create_server(self, protocol_factory, host, port):
        listening = self._network.listen((host, port))
        listening.set_reader(lambda: listening.accept()[0].attach(protocol_factory()))
        return listening

    def add_reader(self, descriptor, callback, *args) -> None:
        descriptor.socket.set_reader(partial(callback, *args))

    def remove_reader(self, descriptor) -> None:
        descriptor.socket.set_reader(None)


class VirtualThread:
    """A `JobThread` of the running process. Each job runs inline, at the end of the time that it takes."""

    def __init__(self, name: str) -> None:
        self._loop = asyncio.get_running_loop()
        self._jobs: deque = deque()
        self._free_at = 0.0

    def submit(self, job) -> None:
        loop = self._loop
        self._jobs.append(job)
        self._free_at = max(self._free_at, loop.time()) + loop.rng.uniform(*loop.job_seconds)
        loop.call_at(self._free_at, self._run_next)

    def _run_next(self) -> None:
        if self._jobs:
            self._jobs.popleft()()

    def close(self, timeout_s: float | None) -> bool:
        while self._jobs:
            self._run_next()
        return True


class _Task(asyncio.Task):
    """A task whose hash is not its address, so that a set of tasks has the same order in every run."""

    def __init__(self, coroutine, *, loop: VirtualLoop, **options) -> None:
        self._number = next(loop._order)
        super().__init__(coroutine, loop=loop, **options)

    def __hash__(self) -> int:
        return self._number


def _new_task(loop: VirtualLoop, coroutine, **options) -> asyncio.Task:
    task = _Task(coroutine, loop=loop, **options)
    loop.tasks[task] = None
    task.add_done_callback(loop.tasks.pop)
    return task
