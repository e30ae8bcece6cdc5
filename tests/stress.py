"""Repeats tests while it pauses their processes, as a busy CI host does: `make test-stress ARGS=TESTS`.

Load alone slows all steps down evenly. A pause lets time pass between two steps, so it finds the tests that
depend on a short timeout. Signals go only to the pytest that this starts, and to its descendants.
"""
# ruff: noqa: T201 - a script of the Makefile

from __future__ import annotations

import argparse
import os
import random
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

PAUSE_S: Final = 0.7
RUNNING_S: Final = (0.1, 1.5)
"""The least and the most time between two pauses."""
GONE: Final = (FileNotFoundError, ProcessLookupError)


def children_of(pid: int) -> list[int]:
    """The processes that any thread of a process has started."""
    children = []
    with suppress(*GONE):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(*GONE):
                children += map(int, (thread / "children").read_text().split())
    return children


def is_stopped(pid: int) -> bool:
    return "\nState:\tT" in Path(f"/proc/{pid}/status").read_text()


@contextmanager
def paused(root: int) -> Iterator[None]:
    """Stops a process and all its descendants. One that a test has stopped itself stays so afterwards."""
    stopped = []
    waiting = [root]
    try:
        while waiting:
            pid = waiting.pop()
            with suppress(*GONE):
                if not is_stopped(pid):
                    stopped.append(pid)
                    os.kill(pid, signal.SIGSTOP)
            waiting += children_of(pid)  # after the signal, so that it starts no more
        yield
    finally:
        for pid in reversed(stopped):
            with suppress(*GONE):
                os.kill(pid, signal.SIGCONT)


def ends_within(process: subprocess.Popen[bytes], seconds: float) -> bool:
    try:
        process.wait(seconds)
    except subprocess.TimeoutExpired:
        return False
    return True


def pause_until_it_ends(process: subprocess.Popen[bytes], pause_s: float) -> int:
    """Returns the number of pauses."""
    pauses = 0
    while not ends_within(process, random.uniform(*RUNNING_S)):
        with paused(process.pid):
            ends_within(process, pause_s)
        pauses += 1
    return pauses


def main() -> int:
    """Entry point. The first run that fails ends it, with the exit status of pytest."""
    parser = argparse.ArgumentParser(prog="python -m tests.stress", description=__doc__, allow_abbrev=False)
    parser.add_argument("--runs", type=int, default=10, help="how often the tests run (default: 10)")
    parser.add_argument("--pause", type=float, default=PAUSE_S, help=f"in seconds (default: {PAUSE_S})")
    options, for_pytest = parser.parse_known_args()
    if not for_pytest:
        parser.error("name the tests, as in `make test-stress ARGS=tests/unit/holdfast/test_client.py`")
    if options.runs < 1 or options.pause <= 0:
        parser.error(f"--runs and --pause must be above 0, not {options.runs} and {options.pause}")
    # Without these, a signal during a pause would leave the tests stopped forever.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)

    for run in range(1, options.runs + 1):
        with subprocess.Popen([sys.executable, "-m", "pytest", *for_pytest]) as tests:
            try:
                pauses = pause_until_it_ends(tests, options.pause)
            except KeyboardInterrupt:
                tests.send_signal(signal.SIGINT)
                tests.wait()
                return 128 + signal.SIGINT
        verdict = "failed" if tests.returncode else "passed"
        print(f"run {run} of {options.runs} {verdict}, with {pauses} pauses of {options.pause} s", flush=True)
        if tests.returncode:
            return tests.returncode
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
