"""The HTTP port, served by Tornado: GET and HEAD for fixed paths, with or without TLS.

It runs on the node's own event loop, so a blocked loop fails its probes. It asks for no client certificate,
because probes have none. Above CONNECTIONS_MAX the oldest connection is closed, so idle clients cannot keep a
probe out.
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Callable, Mapping
from typing import Any

from tornado import httpserver, httputil, iostream, web

from holdfast_node.monitoring.pages import Page, text
from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.network.listener import Listener, bind

log = logging.getLogger(__name__)

HEAD_BYTES_MAX = 8 * 1024
"""A larger head is answered 431; above INPUT_BYTES_MAX the connection is closed."""
INPUT_BYTES_MAX = 64 * 1024
CONNECTIONS_MAX = 256
REQUEST_SECONDS_MAX = 10.0
"""For the TLS handshake and the head of a request, and again for its body."""

_NO_TLS = b"HTTP/1.1 400 Bad Request\r\n\r\nthis port does not use TLS: use http://\n"


class HttpServer:
    """Serves pages. Each request calls the function of its path."""

    def __init__(self, pages: Mapping[str, Callable[[], Page]], tls: NodeCertificates | None = None) -> None:
        self._pages = dict(pages)
        self._tls = tls
        self.refusal: Callable[[str, str, str], Page | None] = lambda *_: None
        """Asked first, with the path, the header Authorization and the client's address."""
        self._listener: Listener | None = None
        self._streams: list[iostream.IOStream] = []
        logging.getLogger("tornado.general").setLevel(logging.ERROR)  # a line for each bad request otherwise
        self._server = httpserver.HTTPServer(
            _Application([(r".*", _PageHandler, {"find": self._page})], log_function=lambda _: None),
            max_header_size=INPUT_BYTES_MAX,
            max_body_size=INPUT_BYTES_MAX,
            idle_connection_timeout=REQUEST_SECONDS_MAX,
            body_timeout=REQUEST_SECONDS_MAX,
        )

    async def start(self, host: str, port: int) -> int:
        """Starts listening and returns the port. Raises PortInUseError."""
        sockets = bind(host, port, "HTTP")
        self._listener = Listener(sockets, self._serve, silent_max=CONNECTIONS_MAX)
        return int(sockets[0].getsockname()[1])

    def replace(self, pages: Mapping[str, Callable[[], Page]]) -> None:
        """Replaces all pages."""
        self._pages = dict(pages)

    async def close(self) -> None:
        """Stops listening and closes all connections. Idempotent."""
        if self._listener is not None:
            self._listener.close()
        await self._server.close_all_connections()

    def _serve(self, connection: socket.socket, is_tls: bool) -> None:
        peer, kind = connection.getpeername(), iostream.IOStream
        if is_tls:
            if self._tls is None:
                with connection:
                    connection.recv(HEAD_BYTES_MAX)  # unread bytes would reset the connection
                    connection.send(_NO_TLS)
                return
            context, kind = self._tls.http_context(), iostream.SSLIOStream
            connection = context.wrap_socket(connection, server_side=True, do_handshake_on_connect=False)
        self._streams = [stream for stream in self._streams if not stream.closed()]
        if len(self._streams) >= CONNECTIONS_MAX:
            self._streams.pop(0).close()
        self._streams.append(kind(connection, max_buffer_size=4 * INPUT_BYTES_MAX))
        self._server.handle_stream(self._streams[-1], peer)

    def _page(self, request: httputil.HTTPServerRequest) -> Page:
        path = request.path
        if request.protocol == "http" and self._tls is not None and not self._tls.accepts_plaintext:
            return text(400, "this port requires TLS: use https://")
        make = self._pages.get(path)
        if make is None:
            return text(404, "no such page. Available: " + " ".join(sorted(self._pages)))
        try:
            return (
                self.refusal(path, request.headers.get("Authorization", ""), str(request.remote_ip)) or make()
            )
        except Exception:
            log.exception("http.page_failed path=%s", path)
            return text(500, "this page failed; see the log of the node")


class _Application(web.Application):
    """Also answers HTTP/1.1 without a Host header, as probes written with `nc` send it."""

    def start_request(self, server_conn: object, request_conn: httputil.HTTPConnection) -> Any:
        delegate: Any = super().start_request(server_conn, request_conn)
        receive = delegate.headers_received

        def with_host(start_line: Any, headers: httputil.HTTPHeaders) -> Any:
            del delegate.headers_received  # leaves no reference cycle
            headers.setdefault("Host", "localhost")
            return receive(start_line, headers)

        delegate.headers_received = with_host
        return delegate


class _PageHandler(web.RequestHandler):
    def initialize(self, find: Callable[[httputil.HTTPServerRequest], Page]) -> None:
        self._find = find

    def set_default_headers(self) -> None:
        self.clear_header("Server")

    def compute_etag(self) -> None:
        """Pages are never answered with "not modified"."""

    def get(self) -> None:
        if len(str(self.request.headers)) > HEAD_BYTES_MAX:
            self._send(text(431, f"a request head is at most {HEAD_BYTES_MAX} bytes"))
            return
        self._send(self._find(self.request))

    head = get

    def write_error(self, status_code: int, **_: Any) -> None:
        self._send(text(status_code, "only GET and HEAD" if status_code == 405 else "not a valid request"))

    def _send(self, page: Page) -> None:
        self.set_status(page.status)
        self.set_header("Content-Type", page.content_type)
        if page.status == 401:
            self.set_header("WWW-Authenticate", "Bearer")
        self.write(page.body)
