"""holdfast_cli.files.background: the thread that reads ends with the load."""

from __future__ import annotations

import asyncio
import os
import threading

import pytest
from holdfast_cli.files.background import batches
from holdfast_cli.files.opening import FileOptions, open_file


@pytest.mark.parametrize("rows", [1, 4000])
def test_an_abandoned_load_stops_reading(rows):
    """Waiting for input or for room. In `holdfast shell` it would take what is typed at the next prompt."""
    source, sink = os.pipe()
    with os.fdopen(source, "rb", buffering=0) as pipe, os.fdopen(sink, "wb", buffering=0) as keyboard:
        keyboard.write(b"a,1\n" * rows)
        before = set(threading.enumerate())

        async def take_one() -> set[threading.Thread]:
            found = batches(open_file(pipe, FileOptions(), lambda *_: None))
            await anext(found)
            started = set(threading.enumerate()) - before
            await found.aclose()
            return started

        (reader,) = asyncio.run(take_one())
        reader.join(10)

        assert not reader.is_alive()
