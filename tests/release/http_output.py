"""Describes JSON over HTTP on a node's main port: statuses, headers and bodies of its routes."""

from __future__ import annotations

import http.client
import json
import ssl
from contextlib import closing
from typing import Final, NamedTuple

from tests.release import protocol_surface
from tests.release.steps import TIMEOUT_S, Described, shape

KEY: Final = "/v1/namespaces/default/keys/web/a%2Fb"
JSON: Final = "Content-Type: application/json"
OF_KEY: Final = '"key": {"keyText": "web/a/b"}'
# Programs read these, and all that begin with "holdfast-".
HEADERS: Final = ("etag", "allow", "retry-after", "www-authenticate", "cache-control")
NOT_SERVED: Final = (404, 501)


class Request(NamedTuple):
    """line: method and path. header: {etag}, {token} and {id} follow from the latest responses."""

    line: str
    body: str = ""
    header: str = ""
    case: str = ""


REQUESTS: Final = (
    Request(f"GET {KEY}", case="absent"),
    Request(f"PUT {KEY}", "1", "If-None-Match: *"),
    Request(f"PUT {KEY}", "1", "If-None-Match: *", "again"),
    Request(f"PUT {KEY}?ttl_ms=600000", "2"),
    Request(f"GET {KEY}"),
    Request(f"HEAD {KEY}"),
    Request(f"GET {KEY}?level=session", header="Holdfast-Session-Token: {token}"),
    Request(f"GET {KEY}?level=bounded&bound_ms=60000"),
    Request(f"GET {KEY}?level=any"),
    Request(f"GET {KEY}?level=linearizable"),
    Request(f"GET {KEY}?level=wrong"),
    Request(f"GET {KEY}", header="If-None-Match: {etag}"),
    Request(f"PUT {KEY}", "3", "If-Match: {etag}"),
    Request(f"PUT {KEY}", "3", 'If-Match: "1"'),
    Request(f"PUT {KEY}", "4", "Holdfast-Request-Id: {id}"),
    Request(f"PUT {KEY}", "4", "Holdfast-Request-Id: wrong"),
    Request(f"PUT {KEY}", "4", "Idempotency-Key: once"),
    Request(f"PUT {KEY}", "5", "Idempotency-Key: once", "another value"),
    Request(f"POST {KEY}"),
    Request(f"DELETE {KEY}", header="If-Match: *"),
    Request(f"DELETE {KEY}"),
    Request("GET /v1/namespaces/nowhere/keys/a"),
    Request("POST /holdfast.v1.Cache/Put", f'{{{OF_KEY}, "valueText": "5"}}', JSON),
    Request("POST /holdfast.v1.Cache/Get", f"{{{OF_KEY}}}", JSON),
    Request("POST /holdfast.v1.Cache/Get", f'{{{OF_KEY}, "text": true}}', JSON, "as text"),
    Request("POST /holdfast.v1.Cache/Scan", '{"prefixText": "web/", "text": true}', JSON),
    Request("POST /holdfast.v1.Cache/Get", '{"unknown": 1}', JSON, "an unknown field"),
    Request("POST /holdfast.v1.Cache/Get", "{}", "Content-Type: text/plain"),
    Request("POST /holdfast.v1.Placement/ListNodes", "", "Content-Type: application/proto"),
    Request("POST /holdfast.v1.Cache/Nothing", "{}", JSON),
    Request("GET /holdfast.v1.Cache/Get"),
    Request(
        "POST /holdfast.v1.Watch/WatchPrefix", '{"prefixText": "web/"}', "Content-Type: application/x-ndjson"
    ),
    Request("POST /holdfast.v1.Watch/WatchPrefix", "\0\0\0\0\2{}", "Content-Type: application/connect+json"),
    Request("POST /holdfast.v1.Watch/WatchPrefix", "\0\0\0\0\0", "Content-Type: application/connect+proto"),
)


def describe(address: str) -> Described:
    """Request -> status, type, headers and JSON. Each unary method -> whether it is served."""
    found: Described = {}
    seen: dict[str, str] = {}
    for request in REQUESTS:
        with closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
            name = ", ".join(filter(None, (request.line, request.header, request.case)))
            found[f"HTTP {name}"] = _answer(connection, request, seen)
    with closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
        for service, methods in protocol_surface.describe()["services"].items():
            for name in (name for name, method in methods.items() if "stream " not in str(method)):
                # A node finds the method and then refuses this body, so nothing takes effect.
                status = _answer(connection, Request(f"POST /{service}/{name}", "[]", JSON), seen)["status"]
                found[f"HTTP POST /{service}/{name}"] = {"served": status not in NOT_SERVED}
        connection.request("GET", "/openapi.json")
        paths = json.load(connection.getresponse())["paths"]
    # Generated clients name their functions after these ids.
    return found | {
        f"OpenAPI {verb} {path}": {"id": operation["operationId"]}
        for path, verbs in paths.items()
        for verb, operation in verbs.items()
        if "operationId" in operation
    }


def describe_secured(address: str, ca: str, token: str) -> Described:
    """The same key with and without a token, at a node with TLS and rights."""
    found, context = {}, ssl.create_default_context(cafile=ca)
    for case, header in (("without a token", ""), ("with a token", f"Authorization: Bearer {token}")):
        with closing(http.client.HTTPSConnection(address, timeout=TIMEOUT_S, context=context)) as connection:
            found[f"HTTP PUT {KEY}, {case}"] = _answer(connection, Request(f"PUT {KEY}", "1", header), {})
    return found


def _answer(connection: http.client.HTTPConnection, request: Request, seen: dict[str, str]) -> Described:
    """seen: the latest value of each header, which this updates."""
    request_id = f"{'ab' * 16}:1:{int(seen.get('holdfast-stamp-ms', 0)) + 60_000}"
    header = request.header.format(
        etag=seen.get("etag"), token=seen.get("holdfast-session-token"), id=request_id
    )
    connection.request(*request.line.split(), request.body, dict([header.split(": ")] if header else []))
    response = connection.getresponse()
    headers = {name.lower(): value for name, value in response.getheaders()}
    seen |= headers
    kind = headers.get("content-type", "").partition(";")[0]
    found: Described = {"status": response.status, "type": kind}
    found |= {f"header {name}": True for name in headers if name in HEADERS or name.startswith("holdfast-")}
    if kind == "application/x-ndjson":
        found["json"] = shape(json.loads(response.readline()))
    elif not kind.startswith("application/connect+"):  # a watch never ends
        body = response.read()
        if body and kind == "application/json":
            document = json.loads(body)
            document.get("header", {}).pop("ageMs", None)  # absent when it happens to be 0
            found["json"] = shape(document)
            found |= {"code": document["code"]} if "code" in document else {}
        elif kind == "application/octet-stream":
            found["body"] = body.decode()
    return found
