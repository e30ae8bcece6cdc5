"""The signals that stop a worker."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

# `asyncio.timeout` cancels its task, as the timer of each poll for jobs does. Here that moment lasts.
PROGRAM = """
import asyncio, signal, sys
from holdfast_worker.main import run_until_signal

class Worker:
    holders = {}

    async def run(self):
        async with asyncio.timeout(0):
            for _ in range(int(sys.argv[1])):
                try:
                    await asyncio.Future()
                except asyncio.CancelledError:
                    signal.raise_signal(signal.SIGTERM)
            try:
                await asyncio.Future()
            finally:
                print("released", flush=True)

asyncio.run(run_until_signal(Worker(), ("127.0.0.1", 0)))
"""


@pytest.mark.parametrize(("signals", "status", "printed"), [(1, 0, "released\n"), (2, 1, "")])
def test_only_a_second_signal_abandons_the_jobs_even_while_a_timeout_expires(signals, status, printed):
    command = [sys.executable, "-c", PROGRAM, str(signals)]

    ended = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)

    assert (ended.returncode, ended.stdout) == (status, printed), ended.stderr
    assert ("worker.abandons" in ended.stderr) == bool(status)
