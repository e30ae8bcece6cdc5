"""Decides whether an HTTP request is served, and by what: the files of the console, or the API.

The pages of other sites must not use a node through the browser of somebody who can reach it. Browsers send
Sec-Fetch-* only to HTTPS and localhost. Elsewhere, Origin marks each request that can change something. A
read must then prove its origin by Referer, which a page can leave out but not forge. As a second defence, the
API takes no POST with a content type that a page may send without a preflight.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from holdfast._shared.http.hosts import is_allowed_host
from holdfast.errors import HoldfastError, Reason, error

from holdfast_node.access.authorizer import Authorizer
from holdfast_node.requests.caller import Caller
from holdfast_node.web import files
from holdfast_node.web.api import Api
from holdfast_node.web.exchange import OFF, Exchange, Request, Response

_FRAMES: Final = ("iframe", "frame", "fencedframe", "embed", "object")


class Site:
    """Serves the requests on the main port that are not gRPC."""

    def __init__(self, mode: str, authorizer: Authorizer, is_own: Callable[[str], bool], api: Api) -> None:
        """Creates the site.

        `mode` is the setting web.mode, and `is_own` returns whether a host name belongs to this node.
        """
        self._mode = mode
        self._authorizer = authorizer
        self._is_own = is_own
        self._api = api
        self._files = files.Files()

    @property
    def is_on(self) -> bool:
        return self._mode == "on" or (self._mode == "auto" and self._authorizer.enabled)

    def objection(self, request: Request, caller: Caller) -> Refusal | None:
        """Checks the head of a request, and returns a refusal if it must not be served."""
        if not self.is_on:  # access control was turned off while the connection was open
            return forbidden(OFF)
        if rejection := _objection(request, self._is_own):
            return rejection
        if self._mode == "auto" and not files.is_public(request):
            try:
                _check_token(caller, request.path)
            except HoldfastError as exc:
                return Refusal(401, exc.with_traceback(None))
        return None

    def streams(self, request: Request) -> tuple[bool, bool]:
        """Returns whether the request and the response are streams, judging by the request head alone.

        A request that is a stream is served immediately, and read with `Exchange.read`. Any other one is
        served when its body is complete. A response that is a stream counts against the limit on streaming
        calls.
        """
        return self._api.streams(request)

    def serve(self, exchange: Exchange) -> None:
        """Starts serving the request. An exception is a defect, which the port logs and answers with 500."""
        request = exchange.request
        if not self.is_on:  # access control was turned off while the body arrived
            exchange.refuse(*forbidden(OFF))
        elif not files.is_console(request):
            if self._mode == "auto" and exchange.gives_stream:
                self._end_with_permissions(exchange)
            self._api.serve(exchange)
        elif response := self._files.response(request):
            exchange.respond(response)
        else:
            exchange.refuse(404, error(Reason.INVALID, "no such file: the console is at /"))

    def _end_with_permissions(self, stream: Exchange) -> None:
        """Arranges for a stream to end if access control is turned off.

        Without access control, the stream could do everything, and no revocation would end it.
        """

        def review() -> None:
            if not self.is_on:
                stream.refuse(*forbidden(OFF))

        self._authorizer.listeners.add(review)
        stream.on_end(lambda: self._authorizer.listeners.discard(review))

    def refusal(self, request: Request, status: int, exc: HoldfastError) -> Response:
        """Builds the response to a request that a limit or a guard has refused."""
        return self._api.refusal(request, status, exc)


def _check_token(caller: Caller, act: str) -> None:
    """Raises UNAUTHENTICATED unless the caller has a valid API token.

    A certificate is not enough, because a browser or proxy presents it automatically, no matter who made it
    send the request. `act` names the action in the audit log.
    """
    if not caller.claim.token_id:
        message = 'send `Authorization: Bearer TOKEN`; a certificate counts only with web.mode "on"'
        raise caller.unproven(message, {"act": act})
    caller.grants(act)


class Refusal(NamedTuple):
    """An HTTP status, and the error that explains it."""

    status: int
    problem: HoldfastError


def forbidden(message: str) -> Refusal:
    """Returns a refusal with status 403."""
    return Refusal(403, error(Reason.PERMISSION_DENIED, message))


def _objection(request: Request, is_own: Callable[[str], bool]) -> Refusal | None:
    """Returns a refusal if the request names an unknown host or may come from another site's page.

    `is_own` returns whether a host name belongs to this node.
    """
    headers = request.headers
    host = headers.get("host", "").lower()
    if host and not is_allowed_host(host, is_own):  # a browser always sends one
        return forbidden(
            f"{host[:100]!r} is not a name of this node: use its address, or add it to web.hosts"
        )
    if headers.get("sec-fetch-dest") in _FRAMES:
        return forbidden("the console cannot be shown in a frame: open it in its own tab")
    if _is_from_other_site(request, host, is_own) and not _is_link_to_console(request):
        return forbidden(
            "requests from the pages of other sites are refused: serve the page and the node under one"
            " address. A proxy must pass on the header Host with its port, and its name must be in web.hosts"
        )
    if _is_from_unknown_page(request, host) and not files.is_public(request):
        return forbidden(
            "a browser may read this only from a page under the same address, because without HTTPS it does"
            " not say which site has sent it: use the console, curl or https://"
        )
    return None


def _is_from_other_site(request: Request, host: str, is_own: Callable[[str], bool]) -> bool:
    site, origin = request.headers.get("sec-fetch-site"), request.headers.get("origin")
    if origin is not None and (authority := origin.lower().partition("://")[2] or origin) != host:
        # A proxy may have changed Host. Then the browser must confirm the origin, and its name must be known.
        return site != "same-origin" or not is_allowed_host(authority, is_own)
    return site not in (None, "same-origin", "none")


def _is_from_unknown_page(request: Request, host: str) -> bool:
    """Returns whether a browser sent the request without showing which page it came from.

    PowerShell calls itself Mozilla too, but sends no Accept-Language. A page can remove neither header.
    """
    headers = request.headers
    is_browser = headers.get("user-agent", "").startswith("Mozilla/") and "accept-language" in headers
    is_marked = "origin" in headers or "sec-fetch-site" in headers
    is_own_page = headers.get("referer", "").lower().partition("://")[2].startswith(f"{host}/")
    return is_browser and not (is_marked or is_own_page)


def _is_link_to_console(request: Request) -> bool:
    is_navigation = request.method == "GET" and request.headers.get("sec-fetch-mode") == "navigate"
    return is_navigation and request.path in files.ENTRANCES
