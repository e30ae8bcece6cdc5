"""For targets that need an event loop, or a whole node in it."""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, contextmanager
from logging.handlers import QueueHandler
from pathlib import Path
from queue import SimpleQueue
from tempfile import TemporaryDirectory
from typing import Any

import grpc
from holdfast._shared.varints import varint
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1.placement_pb2_grpc import PlacementStub

from tests.fuzz.catalog import Check
from tests.observed_node import ObservedNode, observed_node
from tests.one_node import config_of, led, one_node

ANSWER_SECONDS = 8
SOON_MS = 1_234_567_890_123
NEW_SESSION = b"a new session id"


def freshened(data: bytes) -> bytes:
    """Replaces SOON_MS and NEW_SESSION, so that a write is neither too late nor a repetition."""
    soon_ms = int(time.time() + ANSWER_SECONDS) * 1000
    return data.replace(varint(SOON_MS), varint(soon_ms)).replace(NEW_SESSION, os.urandom(16))


@contextmanager
def in_loop(setup: Callable[[Path], Any], check: Callable[[Any, bytes], Awaitable[bool]]) -> Iterator[Check]:
    """setup: an async context manager for what `check` needs. A logged error is a finding too."""
    errors: SimpleQueue[logging.LogRecord] = SimpleQueue()
    handler, stack = QueueHandler(errors), AsyncExitStack()
    handler.setLevel(logging.ERROR)

    def run(data: bytes) -> bool:
        try:
            return runner.get_loop().run_until_complete(
                asyncio.wait_for(check(subject, data), ANSWER_SECONDS)
            )
        finally:
            logged = [errors.get().getMessage() for _ in range(errors.qsize())]
            assert not logged, logged[0]

    with TemporaryDirectory() as folder, asyncio.Runner() as runner:
        subject = runner.run(stack.enter_async_context(setup(Path(folder))))
        logging.root.addHandler(handler)
        try:
            yield run
        finally:
            logging.root.removeHandler(handler)
            runner.run(stack.aclose())


def observed(folder: Path) -> AbstractAsyncContextManager[ObservedNode]:
    """A cluster of one node on the loopback interface, for raw clients."""
    return observed_node(config_of(folder))


@asynccontextmanager
async def node(folder: Path) -> AsyncIterator[grpc.aio.Channel]:
    """A cluster of one node on the loopback interface, with an ordered and a hashed namespace."""
    async with one_node(config_of(folder)) as channel:
        await led(channel)
        placement, hashed = PlacementStub(channel), {"name": "hashed", "hashed": True, "replicas": 1}
        await placement.SetPlanning(pb.SetPlanningRequest(pause=range(1, 7)))
        await placement.CreateNamespace(pb.CreateNamespaceRequest(namespace=hashed, shards=2))
        yield channel
