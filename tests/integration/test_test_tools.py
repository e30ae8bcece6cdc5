"""What helps with tests that hang or depend on timing: stress.py and waiting.py."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests import counted_time
from tests.integration.process_cluster import eventually
from tests.repo.sources import ROOT
from tests.stress import is_stopped, paused
from tests.waiting import waiting_until

pytestmark = pytest.mark.extended

HANGING_TEST = """
import asyncio

async def never():
    await asyncio.Event().wait()

def test_hangs():
    asyncio.run(never())
"""


@pytest.fixture
def family() -> Iterator[tuple[int, int]]:
    """A process and its child, which has a session of its own."""
    script = "setsid sleep 600 & echo $!; wait"
    with subprocess.Popen(["sh", "-c", script], stdout=subprocess.PIPE) as parent:
        child = int(parent.stdout.readline())
        try:
            yield parent.pid, child
        finally:
            os.kill(child, signal.SIGKILL)


def test_a_pause_stops_all_descendants_and_ends_even_after_an_error(family):
    parent, child = family

    with pytest.raises(KeyboardInterrupt), paused(parent):  # noqa: PT012 - the block must be interrupted
        eventually(lambda: is_stopped(parent) and is_stopped(child), "both are stopped")
        raise KeyboardInterrupt

    eventually(lambda: not is_stopped(parent) and not is_stopped(child), "both run again")


def test_a_pause_does_not_wake_a_process_that_a_test_has_stopped(family):
    parent, child = family
    os.kill(child, signal.SIGSTOP)
    eventually(lambda: is_stopped(child), "the child is stopped")

    with paused(parent):
        pass

    assert is_stopped(child)


def test_a_wait_that_does_not_end_fails_with_its_message():
    async def wait():
        async with waiting_until("the door opens"):
            await asyncio.Event().wait()

    with pytest.raises(AssertionError, match="did not happen: the door opens"):
        counted_time.run(wait())


def test_another_timeout_within_a_wait_stays_what_it_is():
    async def wait():
        async with waiting_until("the door opens"):
            await asyncio.wait_for(asyncio.Event().wait(), 1)

    with pytest.raises(TimeoutError):
        counted_time.run(wait())


def test_a_test_that_hangs_under_stress_ends_the_runs_and_shows_where_it_waits(tmp_path):
    file = tmp_path / "test_hanging.py"
    file.write_text(HANGING_TEST)
    command = [sys.executable, "-m", "tests.stress", "--runs", "2", "--pause", "0.01"]
    command += [str(file), "-p", "tests.conftest", "--timeout", "3"]

    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=200)

    assert done.returncode == pytest.ExitCode.TESTS_FAILED
    assert f"{file}:5 in never" in done.stdout
    assert done.stdout.splitlines()[-1].startswith("run 1 of 2 failed")
