"""Starts the processes of a bench, controls them through stdin and reads their reports from stdout.

Each process has its own session, so that Ctrl-C in the terminal only reaches the bench. A process ends when
its stdin is closed, which also happens when the bench is killed.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from collections.abc import Callable, Sequence
from typing import Any, Final

from holdfast_cli.commands import CommandError
from holdfast_cli.tools.bench.counts import Counts
from holdfast_cli.tools.bench.plan import Plan
from holdfast_cli.tools.bench.timeline import Timeline

# A line holds the counts of one second, which have at most a few thousand buckets.
LINE_BYTES_MAX: Final = 1 << 22
END_S: Final = 5.0
COMMAND: Final = (sys.executable, "-P", "-m", "holdfast_cli.tools.bench.worker")
OWN_GROUP: Final[int] = getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0)  # Windows has no sessions


class Workers:
    """Runs one process for each plan. Call `prepare`, then `measure`, and always `close`.

    Attributes:
        loop: The name of the event loop that the processes use, which is known after `measure`.
    """

    def __init__(self, plans: Sequence[Plan]) -> None:
        self.loop = ""
        self.is_stopped = False
        self._plans = plans
        self._processes: list[asyncio.subprocess.Process] = []

    async def prepare(self, filled: Callable[[int], None]) -> None:
        """Starts the processes and waits until all keys are written, or raises CommandError.

        `filled` receives the number of keys written so far.
        """
        for plan in self._plans:
            process = await asyncio.create_subprocess_exec(
                *COMMAND, stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE,
                limit=LINE_BYTES_MAX, start_new_session=True, creationflags=OWN_GROUP,
            )  # fmt: skip
            self._processes.append(process)
            self._send(process, plan.to_json())
        if self.is_stopped:
            self.stop()
        written = [0] * len(self._processes)

        async def read(at: int) -> None:
            while (message := await self._message(at)) and "ready" not in message:
                written[at] = message["filled"]
                filled(sum(written))

        await self._read_all(read)

    async def measure(self, second: Callable[[Counts, Counts], None]) -> Timeline:
        """Runs the load in all benchmark processes, or raises CommandError.

        `second` is called with each second's counts and the sum so far.
        """
        timeline = Timeline(len(self._processes))

        def report(complete: list[Counts]) -> None:
            for counts in complete:
                second(counts, timeline.whole)

        async def read(at: int) -> None:
            while "done" not in (message := await self._message(at)):
                report(timeline.add(at, Counts.from_wire(message["second"])))
            self.loop = message["done"]["loop"]
            report(timeline.end(at))

        if not self.is_stopped:
            for process in self._processes:
                self._send(process, "go")
        await self._read_all(read)
        return timeline

    def stop(self) -> None:
        """Tells the benchmark's processes to stop early. They still report what they measured."""
        self.is_stopped = True
        for process in self._processes:
            self._send(process, "stop")

    async def close(self) -> None:
        """Waits for the processes to exit, and kills any that take too long."""
        for process in self._processes:
            assert process.stdin is not None
            process.stdin.close()
        await asyncio.gather(*map(_ended, self._processes))

    async def _read_all(self, read: Callable[[int], Any]) -> None:
        """Reads from all processes concurrently, and stops at the first failure."""
        failed: CommandError | None = None
        try:
            async with asyncio.TaskGroup() as tasks:
                for at in range(len(self._processes)):
                    tasks.create_task(read(at))
        except* CommandError as failures:
            failed = next(each for each in failures.exceptions if isinstance(each, CommandError))
        if failed is not None:
            raise failed

    async def _message(self, at: int) -> Any:
        process = self._processes[at]
        assert process.stdout is not None
        line = await process.stdout.readline()
        if not line:
            raise CommandError(f"a bench process exited with status {await process.wait()}")
        message = json.loads(line)
        if "failed" in message:
            raise CommandError(message["failed"]["sentence"], message["failed"]["exit_code"])
        return message

    def _send(self, process: asyncio.subprocess.Process, line: str) -> None:
        assert process.stdin is not None
        if not process.stdin.is_closing():
            process.stdin.write(line.encode() + b"\n")

    def __repr__(self) -> str:
        return f"<Workers, {len(self._processes)} processes>"


async def _ended(process: asyncio.subprocess.Process) -> None:
    try:
        async with asyncio.timeout(END_S):
            await process.wait()
    except TimeoutError:
        process.kill()
        await process.wait()
