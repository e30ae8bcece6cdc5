"""Represents an HTTP request as a `Call`, and formats its errors for the Connect protocol."""

from __future__ import annotations

import asyncio
import base64
import json
import math
from typing import Any, Final

from google.protobuf.json_format import MessageToDict
from holdfast._shared import system
from holdfast._shared.text import seconds_text
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome
from holdfast.v1 import types_pb2 as types

from holdfast_node.requests.call import Call, Code, StatusError
from holdfast_node.requests.messages import error_message
from holdfast_node.requests.methods import Method, Methods
from holdfast_node.web.exchange import Exchange, Response
from holdfast_node.web.json_mapping import integer

_ERROR_KEY: Final = "holdfast-error-bin"  # the trailer of a status that has its holdfast.v1.Error
_STATUSES: Final = {
    Code.INVALID_ARGUMENT: 400,
    Code.FAILED_PRECONDITION: 400,
    Code.OUT_OF_RANGE: 400,
    Code.UNAUTHENTICATED: 401,
    Code.PERMISSION_DENIED: 403,
    Code.NOT_FOUND: 404,
    Code.ABORTED: 409,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.UNKNOWN: 500,
    Code.INTERNAL: 500,
    Code.UNIMPLEMENTED: 501,
    Code.UNAVAILABLE: 503,
    Code.DEADLINE_EXCEEDED: 504,
}


class HttpCall(Call):
    """A call that arrived over HTTP and ends with its exchange."""

    __slots__ = ("_exchange", "_outcome")

    def __init__(self, exchange: Exchange) -> None:
        """Reads the timeout and trace headers, and raises INVALID for a malformed timeout."""
        headers = exchange.request.headers
        header = headers.get("connect-timeout-ms")
        timeout_s = None if header is None else integer(header, range(1, 10**10), "Connect-Timeout-Ms") / 1000
        super().__init__(exchange.caller, exchange.began, timeout_s)
        self.traceparent = headers.get("traceparent", "")[:64].encode("latin-1")
        self.tracestate = headers.get("tracestate", "").encode("latin-1")
        self.metadata, self.paused_s = exchange.metadata, exchange.paused_s
        self._outcome: asyncio.Future[bytes | StatusError | None] = asyncio.get_running_loop().create_future()
        self._exchange = exchange
        exchange.on_end(self.end)

    @property
    def is_behind(self) -> bool:
        return self._exchange.is_behind

    def finish(self, outcome: bytes | StatusError | None) -> None:
        if not self._outcome.done():
            self._outcome.set_result(outcome)

    async def run(self, methods: Methods, method: Method, data: bytes) -> bytes:
        """Runs the method and returns its response, which is empty for a stream.

        Raises StatusError on failure.
        """
        methods.start(method, data, self)
        left_s = None
        if self.timeout_s is not None and not method.is_quick:  # a quick method keeps its deadline itself
            left_s = self.began + self.timeout_s - system.monotonic()
        try:
            async with asyncio.timeout(left_s):
                outcome = await self._outcome
        except TimeoutError:
            self.end()
            message = f"the call has reached its Connect-Timeout-Ms, {seconds_text(self.timeout_s or 0)}"
            late = error(Reason.DEADLINE, message, outcome=Outcome.UNKNOWN)
            raise uncounted_status(late, Code.DEADLINE_EXCEEDED) from None
        if isinstance(outcome, StatusError):
            raise outcome
        return outcome or b""


def uncounted_status(exc: HoldfastError, code: Code) -> StatusError:
    """Converts an error to a status like `Methods.status_of`, without counting it in the metrics."""
    return StatusError(code, str(exc), ((_ERROR_KEY, error_message(exc).SerializeToString()),))


def detail_of(status: StatusError) -> types.Error:
    """Returns the error behind a status, or an empty message if there is none."""
    data = dict(status.trailers).get(_ERROR_KEY)
    return types.Error.FromString(data if isinstance(data, bytes) else b"")


def error_json(status: StatusError) -> dict[str, Any]:
    """Converts a status to Connect's JSON error, whose `debug` field has the detail in readable form."""
    body: dict[str, Any] = {"code": status.code.name.lower(), "message": status.message}
    if (detail := detail_of(status)).reason:
        value = base64.b64encode(detail.SerializeToString()).rstrip(b"=").decode()
        body["details"] = [{"type": "holdfast.v1.Error", "value": value, "debug": MessageToDict(detail)}]
    return body


def error_response(status: StatusError, http_status: int = 0, *more: tuple[str, str]) -> Response:
    """Builds the JSON response for an error.

    `http_status` overrides the HTTP status that follows from the code, and `more` adds headers.
    """
    headers = [("content-type", "application/json"), *more]
    if (wait_ms := detail_of(status).retry_after_ms) or status.reason == Reason.BUSY:
        headers.append(("retry-after", str(max(1, math.ceil(wait_ms / 1000)))))
    if not http_status:
        is_too_large = (status.code, status.reason) == (Code.RESOURCE_EXHAUSTED, Reason.INVALID)
        http_status = 413 if is_too_large else _STATUSES[status.code]  # 429 would invite a retry
    return Response(http_status, headers, json.dumps(error_json(status)).encode() + b"\n")
