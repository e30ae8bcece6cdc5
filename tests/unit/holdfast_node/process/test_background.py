"""The threads of a node. tests/virtual/test_background.py has its tasks and callbacks."""

import asyncio
import contextlib
import threading

from holdfast_node.process.background import Background
from holdfast_node.process.machine import Machine


def test_the_death_of_a_thread_ends_the_node(tmp_path):
    async def scenario():
        async with asyncio.timeout(30), contextlib.AsyncExitStack() as stack:
            background = Background(stack, stopping := asyncio.Event())
            background.run(*Machine().chores(tmp_path))
            await asyncio.sleep(0)
            threading.Thread(target=lambda: 1 / 0).start()
            await stopping.wait()
        return background.failure

    hook = threading.excepthook

    assert "ZeroDivisionError" in asyncio.run(scenario())
    assert threading.excepthook is hook
