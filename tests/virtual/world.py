"""Runs a coroutine in a virtual world, where a seed decides every delay and every random choice.

    def test_something():
        async def scenario(world): ...
        virtual.run(scenario, seed=1)

The coroutine and its clients are one process, which no fault hits. Nodes are further ones (cluster.py). While
a world runs, it owns `holdfast._shared.system` and the module `random`, and the garbage collector is off.

A run fails if a callback or a task of any process fails unobserved, if an exception is logged, if the
coroutine leaves a task behind, or if it has not ended after LIMIT_S.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import io
import logging
import random
import sys
import tempfile
import traceback
from collections.abc import Callable, Coroutine, Iterator
from operator import methodcaller
from pathlib import Path
from typing import Any
from unittest.mock import patch

from holdfast._shared import system
from holdfast_raft.platform import operating_system
from holdfast_raft.simulation.world import QUICK, World

from tests.virtual.loop import VirtualLoop
from tests.virtual.network import Network

LIMIT_S = 300.0
AFTERMATH_S = 0.1
"""Tasks that were cancelled, and connections that were closed, have this long to end."""
LOG_LINES_SHOWN = 60
POLL_S = 0.01
_FOLDERS = "/dev/shm" if Path("/dev/shm").is_dir() else None  # syncs of small files cost no real time there


class VirtualWorld(World):
    """The simulator's world, with a network and an event loop for each process.

    Attributes:
        folder: for real files. It is removed after the run.
        job_seconds: the shortest and the longest job of a thread, in the processes that start from now on.
        log: the lines that all processes have logged.
        problems: what fails the run.
        digest: of the time and the process of all events so far. Equal runs have equal digests.
    """

    def __init__(self, seed: int, folder: Path, echo: Callable[[str], None] | None) -> None:
        super().__init__(seed)
        self.own_monotonics = True
        self.folder = folder
        self.job_seconds = QUICK
        self.network = Network(self)
        self.log: list[str] = []
        self.problems: list[str] = []
        self.digest = 0
        self.after = self._add_to_digest
        self._began = self.now
        self._echo = echo
        self._loops: list[VirtualLoop] = []
        self._ending: VirtualLoop | None = None
        self.own_loop = self.start_process(0)

    def _add_to_digest(self, party: int) -> None:
        self.digest = hash((self.digest, party, self.now))  # that of numbers is the same in every process

    def start_process(self, party: int) -> VirtualLoop:
        self.boot(party)
        loop = VirtualLoop(self, party)
        loop.set_exception_handler(self._failed_unobserved)
        self._loops.append(loop)
        return loop

    def end_process(self, loop: VirtualLoop, *, silently: bool = False) -> None:
        """Ends a process at once. silently: its connections vanish, as after a loss of power."""
        self.network.close_all(loop, silently=silently)
        self._loops.remove(loop)
        self._ending = loop
        try:
            loop.unwind()
        finally:
            self._ending = None
        self.boot(loop.party)

    def skip(self, seconds: int) -> None:
        """Sets the wall clocks of all machines and the monotonic clocks of all processes forward.

        No event happens in that time, and it does not count towards LIMIT_S.
        """
        for machine in self.machines.values():
            machine.shift += seconds
        for loop in self._loops:
            loop.skip(seconds)

    def running_loop(self) -> VirtualLoop:
        return asyncio._get_running_loop() or self.own_loop

    def close_generator(self, generator) -> None:
        """Finalizes an asynchronous generator that the running process has dropped."""
        if not (loop := self.running_loop()).is_closed():
            loop.create_task(generator.aclose())

    def say(self, text: str) -> None:
        """Adds a line to the log."""
        party = self.running_loop().party
        self.log.append(f"{self.now - self._began:9.4f} {f'node {party}' if party else 'test':6} {text}")
        if self._echo is not None:
            self._echo(self.log[-1])

    def _failed_unobserved(self, loop: VirtualLoop, context: dict[str, Any]) -> None:
        trace = traceback.format_exception(context["exception"]) if "exception" in context else []
        self.problems.append(f"in process {loop.party}: {context['message']}\n{''.join(trace)}")

    def take_record(self, record: logging.LogRecord) -> None:
        if self._ending is None:
            text = logging.Formatter("%(levelname)s %(message)s").format(record)
            self.say(text)
            if record.exc_info:
                self.problems.append(text)

    def run[T](self, main: Coroutine[Any, Any, T]) -> T:
        task = self.own_loop.create_task(main)
        try:
            has_ended = self.run_until(lambda: task.done() or bool(self.problems), LIMIT_S)
            assert not self.problems, self.problems[0]
            assert has_ended, f"the test has not ended after {LIMIT_S:g} s. It waits in:\n{_stack_of(task)}"
            result = task.result()
            self.run_for(AFTERMATH_S)
            leaked = [_stack_of(each) for each in self.own_loop.tasks]
            assert not leaked, "the test has left tasks behind:\n" + "\n".join(leaked)
            gc.collect(0)  # a task reports an exception that nobody has retrieved when it is freed
            assert not self.problems, self.problems[0]
        finally:
            for loop in self._loops[::-1]:
                self.end_process(loop)
            self.network.close()
        return result


def run[T](
    scenario: Callable[[VirtualWorld], Coroutine[Any, Any, T]],
    seed: int = 1,
    echo: Callable[[str], None] | None = None,
) -> T:
    """Runs the scenario in a new world. An exception gets a note with the seed and the end of the log.

    echo: receives each line of the log at once.
    """
    with tempfile.TemporaryDirectory(prefix="holdfast-virtual-", dir=_FOLDERS) as folder:
        world = VirtualWorld(seed, Path(folder), echo)
        try:
            with _in_place_of_the_system(world):
                return world.run(scenario(world))
        except Exception as error:
            error.add_note("\n".join([f"The log of seed {seed} ends:", *world.log[-LOG_LINES_SHOWN:]]))
            raise


async def until(holds: Callable[[], Any], what: str, within_s: float = 60.0) -> Any:
    """Waits until a condition, which may be a coroutine function, is true. Returns its value."""
    end = asyncio.get_running_loop().time() + within_s
    pause_s = POLL_S
    while True:
        found = holds()
        if asyncio.iscoroutine(found):
            found = await found
        if found:
            return found
        assert asyncio.get_running_loop().time() < end, f"within {within_s:g} s did not happen: {what}"
        await asyncio.sleep(pause_s)
        pause_s = min(1.5 * pause_s, 0.25)


@contextlib.contextmanager
def _in_place_of_the_system(world: VirtualWorld) -> Iterator[None]:
    def monotonic() -> float:
        return (asyncio._get_running_loop() or world.own_loop).time()

    seams = {
        "monotonic": monotonic,
        "elapsed": monotonic,  # no machine is suspended
        "wall": lambda: world.running_loop().wall_ms() / 1000,
        "process_cpu": lambda: 0.0,
        "thread_cpu": lambda: 0.0,
        "random_bytes": world.rng_of("entropy").randbytes,
        "process_id": lambda: 1000 + world.running_loop().party,
        "create_server": world.network.listen,
    }
    handler = logging.Handler()
    handler.emit = world.take_record
    root = logging.getLogger()
    with contextlib.ExitStack() as stack:
        stack.enter_context(patch.multiple(system, **seams))
        stack.enter_context(patch.object(operating_system, "unread_bytes", methodcaller("waiting_bytes")))
        stack.callback(random.setstate, random.getstate())
        random.seed(world.seed)
        stack.callback(root.setLevel, root.level)
        root.setLevel(logging.INFO)
        stack.enter_context(patch.object(root, "handlers", [handler]))
        stack.callback(sys.set_asyncgen_hooks, *sys.get_asyncgen_hooks())
        sys.set_asyncgen_hooks(firstiter=None, finalizer=world.close_generator)
        if gc.isenabled():
            stack.callback(gc.enable)
        gc.disable()
        yield


def _stack_of(task: asyncio.Task) -> str:
    """Where a task waits, down to the innermost coroutine."""
    text, awaited = io.StringIO(), task.get_coro()
    while frame := getattr(awaited, "cr_frame", None):
        traceback.print_stack(frame, limit=1, file=text)
        awaited = awaited.cr_await
    return text.getvalue()
