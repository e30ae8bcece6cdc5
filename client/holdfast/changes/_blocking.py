"""`client.changes` of a blocking client: each method runs that of `ChangeQueues` on the client's loop."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from holdfast._blocking.adapters import Adapter, blocking
from holdfast._shared.protocol.argument_types import wrong_type
from holdfast.changes._client import ChangeQueues
from holdfast.changes._results import PAGE_CHANGES_MAX, ChangePage, Consumer, Refusals, Round
from holdfast.errors import ClientUnusableError

_Asked = tuple[Callable[[Any], Any], Any, "asyncio.Future[Any]"]
"""A function for the caller's thread, its argument, and the place for its result."""


class BlockingChangeQueues(Adapter[ChangeQueues]):
    """The blocking form of `ChangeQueues`, with the same methods."""

    def __init__(self, client: Adapter[Any]) -> None:
        super().__init__(client._thread, client._inner.changes, client)

    create = blocking(ChangeQueues.create)
    list = blocking(ChangeQueues.list)
    drop = blocking(ChangeQueues.drop)
    take = blocking(ChangeQueues.take)
    confirm = blocking(ChangeQueues.confirm)
    wait = blocking(ChangeQueues.wait)

    def follow(
        self,
        consumer: str | Consumer,
        handle: Callable[[ChangePage], Refusals | None],
        *,
        on_round: Callable[[Round], object] | None = None,
        once: bool = False,
        refused: bool = False,
        empty: bool = False,
        parallel: int = 8,
        limit: int = PAGE_CHANGES_MAX,
        wait_s: float = 0.5,
    ) -> int:
        """See `ChangeQueues.follow`. The functions run in the caller's thread, one call at a time."""
        asked: asyncio.Queue[_Asked | None] = asyncio.Queue()

        def relayed(function: Callable[[Any], Any]) -> Callable[[Any], Awaitable[Any]]:
            def ask(argument: Any) -> asyncio.Future[Any]:
                asked.put_nowait((function, argument, answer := asyncio.get_running_loop().create_future()))
                return answer

            return ask

        def ended(task: asyncio.Task[int]) -> None:
            asked.put_nowait(None)
            if not task.cancelled():
                task.exception()  # or asyncio would log it after `close`

        def start() -> asyncio.Task[int]:
            work = self._inner.follow(
                consumer, relayed(handle), on_round=on_round and relayed(on_round), once=once,
                refused=refused, empty=empty, parallel=parallel, limit=limit, wait_s=wait_s,
            )  # fmt: skip
            task = asyncio.create_task(work)
            task.add_done_callback(ended)
            return task

        task = self._call(start)
        try:
            while (call := self._thread.run(asked.get())) is not None:
                self._serve(*call)
            return task.result()
        finally:
            with suppress(ClientUnusableError):
                self._thread.run(_stop(task))

    def _serve(self, function: Callable[[Any], Any], argument: Any, answer: asyncio.Future[Any]) -> None:
        if answer.cancelled():
            return
        result = function(argument)
        if inspect.iscoroutine(result):  # it has done nothing, so its page must not be confirmed
            result.close()
            raise wrong_type("handle", "a plain function in a blocking client", function)
        self._call(lambda: None if answer.cancelled() else answer.set_result(result))


async def _stop(task: asyncio.Task[int]) -> None:
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
