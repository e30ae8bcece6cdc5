"""`python -m holdfast_cli.tools.bench.worker`: a process of `holdfast bench`.

It reads lines from stdin: the plan, then `go`. Another line, or the end of stdin, stops the load, so that no
process outlives the bench that started it. It writes one JSON object per line: `filled`, `ready`, `second`
(counts) and `done`, or `failed` with a sentence and an exit code.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import signal
import sys
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

from holdfast import connect
from holdfast._shared.threads import in_new_thread
from holdfast.errors import HoldfastError

from holdfast_cli.commands import exit_code_of, explain
from holdfast_cli.tools.bench.counts import Counts
from holdfast_cli.tools.bench.generator import Generator
from holdfast_cli.tools.bench.plan import Plan


def send(kind: str, content: Any = None) -> None:
    """Writes a message to the parent process, as one line of JSON on stdout."""
    sys.stdout.write(json.dumps({kind: content}) + "\n")
    sys.stdout.flush()


def _send_second(counts: Counts) -> None:
    send("second", counts.wire())


def _command() -> bytes:
    """Reads the next line of stdin, unbuffered.

    A thread that is still waiting here at exit must not hold a buffer's lock.
    """
    with open(0, "rb", buffering=0, closefd=False) as stdin:
        return stdin.readline()


async def work() -> None:
    """Reads the benchmark plan from stdin, connects to the cluster and runs the load."""
    plan = Plan.from_json(_command().decode())
    try:
        async with connect(
            plan.endpoints,
            namespace=plan.namespace,
            timeout_s=plan.timeout_s,
            name="holdfast bench",
            tls=plan.tls,
            api_token=Path(plan.token_file) if plan.token_file else plan.api_token,
        ) as client:
            await _run(Generator(client, plan, _send_second), plan)
    except HoldfastError as error:
        send("failed", {"sentence": explain(error), "exit_code": exit_code_of(error)})


async def _run(generator: Generator, plan: Plan) -> None:
    started = asyncio.Event()

    async def follow_commands() -> None:
        if await in_new_thread(_command) == b"go\n":  # Windows event loops cannot wait for stdin
            started.set()
            await in_new_thread(_command)
        generator.stop()
        started.set()

    following = asyncio.ensure_future(follow_commands())
    try:
        if plan.fills:
            await generator.fill(lambda written: send("filled", written))
        send("ready")
        await started.wait()
        await generator.run()
        send("done", {"loop": type(asyncio.get_running_loop()).__module__.partition(".")[0]})
    finally:
        following.cancel()


def _loop_runner() -> Callable[[Coroutine[Any, Any, None]], None]:
    """Returns `uvloop.run` if uvloop is installed, or else `asyncio.run`.

    Using uvloop leaves more CPU time to nodes on the same machine.
    """
    try:
        import uvloop
    except ModuleNotFoundError:
        return asyncio.run
    return uvloop.run


if __name__ == "__main__":
    # The bench handles Ctrl-C and then stops its processes.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    with contextlib.suppress(BrokenPipeError):  # the bench was killed
        _loop_runner()(work())
