"""A stream to a node that sends whole frames, for generators that must be cheap.

It uses the SDK's encoding (`wire.py`) without its calls: no futures, no retries, no routing. The caller
manages sequences and answers. Like the SDK it moves to the direct path, unless HOLDFAST_DIRECT is false.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Any

from holdfast._connect import _may_go_direct
from holdfast._shared.link.direct_dial import DirectDialer
from holdfast._shared.network.channels import Channels
from holdfast._shared.network.direct import EOF
from holdfast._shared.protocol import wire

Take = Callable[[Any, float], None]
"""Receives an Answers message and its time of arrival (perf_counter)."""


class FrameStream:
    """A stream to one node. After `begin`, run `write` and `read` as tasks."""

    def __init__(self, address: str, on_answers: Take) -> None:
        self._address = address
        self._channel = Channels(direct=_may_go_direct(None))
        self._call: Any = self._channel.open_stream(address)
        self._frames: asyncio.Queue[bytes] = asyncio.Queue()
        self._take = on_answers

    async def begin(self, session: bytes, client: str) -> Any:
        """Opens the session; returns the Welcome message."""
        hello, dialer = wire.hello(session, client), DirectDialer(self._channel)
        await self._call.write(hello)
        welcome = wire.StreamResponse.FromString(await self._call.read()).welcome
        if target := dialer.target(self._address, hello, welcome):
            await self.close()
            self._call = await dialer.dial(target)
            if self._call is None:
                raise ConnectionError(f"no direct path to {welcome.direct_address}")
        return welcome

    @property
    def unsent_frames(self) -> int:
        """The number of frames that the connection has not accepted yet."""
        return self._frames.qsize()

    def send(self, frame: bytes) -> None:
        """Queues a frame."""
        self._frames.put_nowait(frame)

    async def write(self) -> None:
        """Sends queued frames until it is cancelled."""
        while True:
            await self._call.write(await self._frames.get())

    async def read(self) -> None:
        """Receives answers until the stream ends."""
        clock, on_answers = time.perf_counter, self._take
        while (data := await self._call.read()) is not EOF:
            now = clock()
            for answers in wire.StreamResponse.FromString(data).answers:
                on_answers(answers, now)

    async def close(self) -> None:
        self._call.cancel()
        await self._channel.close()
