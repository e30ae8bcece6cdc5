"""The HTTP port: fixed paths for probes and metrics, with or without TLS.

It asks for no client certificate, because probes have none.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Mapping

from holdfast._shared.http.pages import Page, PageRequest, PageServer, text

from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.network.listener import Listener, bind

HEAD_BYTES_MAX = 8 * 1024
"""The maximum size of a request's headers. A larger request gets status 431."""
CONNECTIONS_MAX = 256
REQUEST_SECONDS_MAX = 10.0

_NO_TLS = b"HTTP/1.1 400 Bad Request\r\n\r\nthis port does not use TLS: use http://\n"


class HttpServer:
    """Serves the HTTP port by calling the page function registered for each request's path."""

    def __init__(self, pages: Mapping[str, Callable[[], Page]], tls: NodeCertificates | None = None) -> None:
        self._pages = dict(pages)
        self._tls = tls
        self.refusal: Callable[[str, str, str], Page | None] = lambda *_: None
        """A hook that may return a refusal in place of a page.

        It receives the path, the Authorization header and the client's address.
        """
        self._listener: Listener | None = None
        self._server = PageServer(self._page, CONNECTIONS_MAX, REQUEST_SECONDS_MAX)

    async def start(self, host: str, port: int) -> int:
        """Starts listening and returns the port. Raises PortInUseError."""
        sockets = bind(host, port, "HTTP")
        self._listener = Listener(sockets, self._serve, silent_max=CONNECTIONS_MAX)
        return int(sockets[0].getsockname()[1])

    def replace(self, pages: Mapping[str, Callable[[], Page]]) -> None:
        """Replaces the mapping from URL paths to the functions that produce their pages."""
        self._pages = dict(pages)

    def allow_names(self, is_own: Callable[[str], bool]) -> None:
        """Lets browsers use this node's names, besides its IP addresses."""
        self._server.is_own_name = is_own

    async def close(self) -> None:
        """Stops listening and closes all connections. Idempotent."""
        if self._listener is not None:
            self._listener.close()
        await self._server.close()

    def _serve(self, connection: socket.socket, is_tls: bool) -> None:
        if not is_tls:
            self._server.serve_socket(connection, None)
        elif self._tls is not None:
            self._server.serve_socket(connection, self._tls.http_context())
        else:
            with connection:
                connection.recv(HEAD_BYTES_MAX)  # unread bytes would reset the connection
                connection.send(_NO_TLS)

    def _page(self, request: PageRequest) -> Page:
        if sum(len(f"{name}: {value}\n") for name, value in request.headers.items()) > HEAD_BYTES_MAX:
            return text(431, f"a request head is at most {HEAD_BYTES_MAX} bytes")
        if not request.is_tls and self._tls is not None and not self._tls.accepts_plaintext:
            return text(400, "this port requires TLS: use https://")
        make = self._pages.get(request.path)
        if make is None:
            return text(404, "no such page. Available: " + " ".join(sorted(self._pages)))
        return self.refusal(request.path, request.headers.get("authorization", ""), request.peer) or make()
