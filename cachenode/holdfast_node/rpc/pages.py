"""Authorizes requests for HTTP pages. Probes are always open."""

from __future__ import annotations

from holdfast._shared.http.pages import Page, text
from holdfast.errors import HoldfastError

from holdfast_node.access.authorizer import Authorizer
from holdfast_node.requests.caller import Caller, Credentials


def refusal(authorizer: Authorizer, path: str, authorization: str, peer: str) -> Page | None:
    """Returns an error page unless the caller may read the path, which needs the monitor permission."""
    if path in ("/healthz", "/readyz"):
        return None
    if not authorizer.is_known.is_set() or authorizer.is_in_doubt():
        return text(503, "this node is waiting for the permissions from the placement group")
    caller = Caller(authorizer, Credentials(authorization or None, peer=peer), lambda _: False)
    try:
        if caller.grants(path).may_monitor:
            return None
    except HoldfastError as error:
        return text(401, str(error))
    return text(403, str(caller.denied(f"read {path}, which needs the role monitor", {"act": path})))
