"""The connection that the commands of a shell share.

Invariant: everything that uses it runs on one event loop, which also runs while the shell waits for input.
So the connection stays alive, and completion can use it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Coroutine
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from typing import Any

from holdfast._admin.clients import client_of
from holdfast.client import Client
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.types import Level

from holdfast_cli.commands import Options


class SharedConnection:
    """Connects to the shell's cluster when the first command needs it."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self._runner = asyncio.Runner()
        self._client: Client | None = None
        self._opened = AsyncExitStack()
        self._connecting = asyncio.Lock()

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine to its end. Ctrl-C cancels it and raises KeyboardInterrupt."""
        return self._runner.run(work)

    def connect(self, endpoints: str, **settings: Any) -> AbstractAsyncContextManager[Client]:
        """Replaces `holdfast.connect` with a client on the shared connection.

        Other endpoints or credentials get a connection of their own.
        """
        own = self._options.credentials
        credentials = {name: settings.pop(name, value) for name, value in own.items()}
        if endpoints != self._options.endpoints or credentials != own:
            return self._options.connect(endpoints, **settings, **credentials)
        return self._borrow(**settings)

    @asynccontextmanager
    async def _borrow(
        self, *, namespace: str, level: Level, timeout_s: float, session: bytes | None = None, name: str = ""
    ) -> AsyncIterator[Client]:
        """Yields a client for one command. It is never closed, as that would close the connection."""
        own = await self.client(timeout_s, name)
        client = client_of(own, namespace, level=level, timeout_s=timeout_s)
        if session is not None:
            client.merge_token(session)
        yield client

    async def client(self, timeout_s: float, name: str = "holdfast shell") -> Client:
        """Returns the shared client, connecting on first use. Raises HoldfastError if that fails."""
        async with self._connecting:
            if self._client is None:
                connecting = self._options.connect(
                    self._options.endpoints,
                    namespace=DEFAULT_NAMESPACE,
                    level=Level.LINEARIZABLE,
                    timeout_s=timeout_s,
                    session=None,
                    name=name,
                    **self._options.credentials,
                )
                self._client = await self._opened.enter_async_context(connecting)
            return self._client

    async def _close(self) -> None:
        self._client = None
        await self._opened.aclose()

    def close(self) -> None:
        """Closes the connection and the event loop."""
        self._runner.run(self._close())
        self._runner.close()
