"""Serves probes and metrics over GET and HEAD, directly on the owner's event loop.

A blocked loop therefore fails its probes. At the connection limit the oldest connection is closed, so idle
clients cannot keep a probe out.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, NamedTuple

from holdfast._shared.http.headers import with_defaults
from holdfast._shared.http.hosts import is_allowed_host
from holdfast._shared.http.http1 import BadRequestError, Head, Http1

log = logging.getLogger(__name__)

INPUT_BYTES_MAX: Final = 64 * 1024
"""The size limit for a request's head, and separately for its body."""
METRICS_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
"""The content type of /metrics.

The default of prometheus_client names version 1.0.0, which older scrapers do not know.
"""


class PageRequest(NamedTuple):
    """A request for a page.

    Attributes:
        path: The path without the query string.
        headers: The headers, by lower-case name.
        peer: The client's IP address.
    """

    path: str
    headers: dict[str, str]
    peer: str
    is_tls: bool


class Page(NamedTuple):
    """An HTTP response.

    A body that is slow to build is an awaitable, so that the event loop keeps running.
    """

    status: int
    content_type: str
    body: bytes | Awaitable[bytes]


def text(status: int, body: str) -> Page:
    """Returns a plain text page."""
    return Page(status, "text/plain; charset=utf-8", body.encode() + b"\n")


class PageServer:
    """A small HTTP server for probes and metrics, which serves connections that its owner has accepted."""

    def __init__(
        self, page_of: Callable[[PageRequest], Page], connections_max: int, request_s: float
    ) -> None:
        """Creates a server that allows `request_s` each for the TLS handshake, the head and the body."""
        self._page_of = page_of
        self._connections_max = connections_max
        self._request_s = request_s
        self.is_own_name: Callable[[str], bool] = lambda _: False
        """A hook that returns whether a browser may use this name. It may always use an IP address."""
        self._tasks: dict[asyncio.Task[None], None] = {}  # one for each connection, oldest first

    def serve_streams(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Starts serving HTTP on a new connection. Use it as the callback of `asyncio.start_server`."""
        self._start(self._serve(reader, writer), writer.close)

    def serve_socket(self, accepted: socket.socket, tls: ssl.SSLContext | None) -> None:
        """Starts serving HTTP on an accepted socket from which nothing has been read."""
        self._start(self._open(accepted, tls), accepted.close)

    async def close(self) -> None:
        """Closes all connections."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _start(self, serving: Coroutine[Any, Any, None], close: Callable[[], None]) -> None:
        def end(task: asyncio.Task[None]) -> None:
            self._tasks.pop(task, None)
            close()  # even if the task was cancelled before its first step

        if len(self._tasks) >= self._connections_max:
            oldest = next(iter(self._tasks))
            del self._tasks[oldest]
            oldest.cancel()
        task = asyncio.create_task(serving)
        task.add_done_callback(end)
        self._tasks[task] = None

    async def _open(self, accepted: socket.socket, tls: ssl.SSLContext | None) -> None:
        loop, reader = asyncio.get_running_loop(), asyncio.StreamReader()
        protocol = asyncio.StreamReaderProtocol(reader)  # with TLS, uvloop would return another one
        with contextlib.suppress(OSError):  # the handshake has failed, or has taken too long
            async with asyncio.timeout(self._request_s):
                transport, _ = await loop.connect_accepted_socket(lambda: protocol, accepted, ssl=tls)
            await self._serve(reader, asyncio.StreamWriter(transport, protocol, reader, loop))

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        def write(data: bytes) -> None:
            if not writer.is_closing():
                writer.write(data)

        http1 = Http1(write, INPUT_BYTES_MAX)
        try:
            with contextlib.suppress(OSError, EOFError):  # the client has gone, or is too slow
                while not http1.is_last:
                    try:
                        page = await self._answer(await self._read_request(http1, reader), writer)
                    except BadRequestError as error:
                        page, http1.is_last = text(error.status, str(error)), True
                    _send(http1, page)
                    await writer.drain()
                    http1.start_next()
            writer.close()
            with contextlib.suppress(OSError):
                await writer.wait_closed()  # for the last response to leave
        finally:
            writer.transport.abort()

    async def _read_request(self, http1: Http1, reader: asyncio.StreamReader) -> Head:
        """Reads a request, discards its body, and returns its head.

        Raises BadRequestError, OSError or EOFError.
        """

        async def wait_for[T](read: Callable[[], T | None]) -> T:
            await asyncio.sleep(0)  # many requests or chunks in one packet must not hold up the loop
            while (parsed := read()) is None:
                if not (data := await reader.read(INPUT_BYTES_MAX)):
                    raise EOFError
                http1.unread += data
            return parsed

        async with asyncio.timeout(self._request_s):
            head = await wait_for(http1.read_head)
        async with asyncio.timeout(self._request_s):
            size = 0
            while not (part := await wait_for(http1.read_body)).is_last:
                size += len(part.data)
                if size > INPUT_BYTES_MAX:
                    raise BadRequestError(400, f"the body of a request may have {INPUT_BYTES_MAX} bytes")
        return head

    async def _answer(self, head: Head, writer: asyncio.StreamWriter) -> Page:
        if head.method not in (b"GET", b"HEAD"):
            return text(405, "only GET and HEAD")
        path = head.target.decode("latin-1").partition("?")[0]
        headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in head.fields}
        peer, *_ = writer.get_extra_info("peername") or ("",)
        is_tls = writer.get_extra_info("ssl_object") is not None
        if not is_tls and self._may_be_from_other_site(headers):  # with TLS, the certificate would not fit
            return text(403, "a browser must use an IP address, localhost, or a name in a node's web.hosts")
        try:
            return await _completed(self._page_of(PageRequest(path, headers, peer, is_tls)))
        except Exception:
            log.exception("http.page_failed")
            return text(500, "this page failed; see the log")

    def _may_be_from_other_site(self, headers: dict[str, str]) -> bool:
        """Returns whether a web page may have made its own name resolve to this server.

        Scrapers and probes may use any name: they send no Accept-Language, which a page cannot remove.
        """
        if "accept-language" not in headers:
            return False
        return not is_allowed_host(headers.get("host", "").lower(), self.is_own_name)


async def _completed(page: Page) -> Page:
    if isinstance(page.body, bytes):
        return page
    return page._replace(body=await page.body)


def _send(http1: Http1, page: Page) -> None:
    assert isinstance(page.body, bytes), "it was completed"
    headers = [("content-type", page.content_type), ("content-length", str(len(page.body)))]
    http1.send_head(page.status, with_defaults(page.status, headers))
    http1.send_body(page.body, is_last=True)
