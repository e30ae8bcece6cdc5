"""holdfast._shared.children: how children end. test_supervisor.py shows the pauses between restarts."""

from __future__ import annotations

import asyncio
import signal
import sys
from subprocess import PIPE

import pytest
from holdfast._shared.children import reap


@pytest.mark.parametrize(("within_s", "hurries"), [(0.01, False), (3600, True)])
def test_only_a_child_that_does_not_stop_is_killed(within_s, hurries):
    """When the time is up, or the operator hurries."""

    async def main():
        stops, stays = [
            await asyncio.create_subprocess_exec(sys.executable, "-S", "-c", "input()", stdin=PIPE)
            for _ in "ab"
        ]
        await stops.communicate(b"\n")
        hurry = asyncio.Event()
        if hurries:
            hurry.set()

        assert await reap([stops, stays], within_s, hurry) == [stays]
        assert (stops.returncode, stays.returncode) == (0, -signal.SIGKILL)

    asyncio.run(main())
