"""Plain GET, HEAD, PUT and DELETE of a key, as calls of the service Cache. Conditions follow RFC 9110, 13.1.

An ETag is the key's revision and a checksum of its value. The revision alone could confirm an outdated copy,
because a namespace that is created again counts from 1. The revision 0 means an absent key.

Invariant: the shard decides every condition of a write, by the revision, so no update is lost.
"""

from __future__ import annotations

import base64
import re
import zlib
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import parse_qsl, unquote_to_bytes

from google.protobuf.message import DecodeError, Message
from holdfast._shared.protocol.rpcs import rpc_of
from holdfast.errors import Reason, error
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types

from holdfast_node.requests.call import IDEMPOTENCY_KEY, Code, StatusError
from holdfast_node.requests.messages import invalid
from holdfast_node.requests.methods import Methods
from holdfast_node.web.bodies import Bodies
from holdfast_node.web.calls import HttpCall, detail_of, error_response, uncounted_status
from holdfast_node.web.exchange import Exchange, Request, Response
from holdfast_node.web.json_mapping import from_base64, integer

PATH: Final = re.compile(r"/v1/namespaces/([^/]+)/keys/(.*)")
_OF_READS: Final = ("level", "bound_ms")
_PARAMETERS: Final = {"GET": _OF_READS, "HEAD": _OF_READS, "PUT": ("ttl_ms",), "DELETE": ()}
_LEVELS: Final = ("linearizable", "session", "bounded", "any")
_REQUEST_ID: Final = re.compile(r"([0-9a-fA-F]{32}):([0-9]{1,19}):([0-9]{1,18})")
ANY: Final = ["*"]
_TAG: Final = re.compile(r'(?:W/)?"[^" ]*"')
_OUR_TAG: Final = re.compile(r'"([1-9][0-9]{0,18})-[0-9a-f]{8}"')
_NO_SUCH_REVISION: Final = 2**63 - 1


def etag_of(revision: int, value: bytes) -> str:
    """Returns the strong ETag of a value, including its quotes."""
    return f'"{revision}-{zlib.crc32(value):08x}"'


class Conditions:
    """The If-Match and If-None-Match conditions of one request.

    Attributes:
        wanted, unwanted: The ETags of If-Match and If-None-Match, or ANY, or None if the header is absent.
        has_etags: Whether any of the ETags could belong to this key.
        needs_one_attempt: Whether one operation can express the conditions. If not, a write retries with the
            revision that it finds.
    """

    def __init__(self, headers: Mapping[str, str]) -> None:
        self.wanted, self.unwanted = _tags(headers, "If-Match"), _tags(headers, "If-None-Match")
        # If-Match compares strongly, so a weak ETag never matches. If-None-Match compares weakly.
        self._accepted = _revisions(self.wanted or [])
        self._rejected = _revisions([tag.removeprefix("W/") for tag in self.unwanted or []])
        self.has_etags = bool(self._accepted or self._rejected)
        if self.wanted is None:
            self.needs_one_attempt = self.unwanted in (None, ANY)
        else:
            self.needs_one_attempt = len(self.wanted) <= 1 and self.unwanted is None

    def learn(self, revision: int, etag: str) -> None:
        """Records the key's current ETag, and drops other ETags with the same or a later revision.

        Those come from an earlier namespace of the same name. ETags with earlier revisions stay: they can no
        longer match, and a retried write must be the same operation.
        """
        self._accepted, self._rejected = (
            {tag: named for tag, named in tags.items() if named < revision or tag == etag}
            for tags in (self._accepted, self._rejected)
        )

    def is_wanted(self, revision: int) -> bool:
        """Returns whether If-Match holds for this revision."""
        if self.wanted == ANY:
            return revision != 0
        return self.wanted is None or revision in self._accepted.values()

    def is_unwanted(self, revision: int) -> bool:
        """Returns whether If-None-Match fails for this revision."""
        return revision != 0 if self.unwanted == ANY else revision in self._rejected.values()

    def hold(self, revision: int) -> bool:
        return self.is_wanted(revision) and not self.is_unwanted(revision)

    def first_attempt(self) -> int | None:
        """Returns the revision that a write's first attempt requires, or None for any revision.

        A write that cannot succeed is sent too, because a lack of permissions is reported before a condition.
        """
        if self.unwanted is None and self.wanted in (None, ANY):
            return None
        return next(filter(self.hold, (*self._accepted.values(), 0)), _NO_SUCH_REVISION)

    def why_not(self, revision: int) -> str:
        """Returns a message that explains why the conditions do not hold for this revision."""
        if not revision:
            return "If-Match does not hold: the key does not exist"
        if self.is_wanted(revision):
            return f"If-None-Match does not hold: the key exists, with the revision {revision}"
        if any(tag.startswith("W/") for tag in self.wanted or ()):
            return "If-Match never matches a weak ETag; a proxy that compresses has added the W/: remove it"
        return (
            f"If-Match does not hold: the key has another ETag, with the revision {revision}; read it again"
        )


def _tags(headers: Mapping[str, str], name: str) -> list[str] | None:
    if (header := headers.get(name.lower())) is None:
        return None
    if header == "*":
        return ANY
    tags = _TAG.findall(header)
    if not tags or _TAG.sub("", header).strip(", \t"):  # an empty one is probably an unset shell variable
        raise invalid(name, f"must be * or a list of ETags, each with its double quotes, is {header!r:.100}")
    return tags


def _revisions(tags: list[str]) -> dict[str, int]:
    by_tag = {tag: int(ours[1]) for tag in tags if (ours := _OUR_TAG.fullmatch(tag))}
    return {tag: revision for tag, revision in by_tag.items() if revision < _NO_SUCH_REVISION}


async def serve(methods: Methods, exchange: Exchange, path: re.Match[str]) -> Response:
    """Serves a request for one key, or raises HoldfastError or StatusError."""
    request = exchange.request
    if request.method not in _PARAMETERS:
        allowed = ", ".join(_PARAMETERS)
        refusal = invalid("", f"a key takes {allowed}, not {request.method:.20}")
        return error_response(methods.status_of(refusal), 405, ("allow", allowed))
    if re.search("%(?![0-9a-fA-F]{2})", request.path):
        raise invalid("key", "has a % without two hexadecimal digits: write it as %25")
    namespace, name = (unquote_to_bytes(part.encode("latin-1")) for part in path.groups())
    if not name:
        raise invalid("key", "is missing after /keys/; to list keys, call /holdfast.v1.Cache/Scan")
    key = _Key(methods, exchange, pb.Key(namespace=namespace.decode(errors="replace"), key=name))
    return await (key.read() if request.method in ("GET", "HEAD") else key.write())


class _Key:
    """Serves a plain HTTP request for one key. The calls it makes share the request's deadline."""

    def __init__(self, methods: Methods, exchange: Exchange, key: pb.Key) -> None:
        self._methods = methods
        self._exchange = exchange
        self._request = exchange.request
        self._key = key
        self._query = _query(exchange.request)
        self._conditions = Conditions(exchange.request.headers)
        self._is_admitted = False

    async def _call(self, kind: type[Message], **fields: Any) -> Any:
        method = self._methods.find(rpc_of(kind).path.encode())
        request = method.request(key=self._key, **fields).SerializeToString()
        call = HttpCall(self._exchange)
        call.is_admitted = self._is_admitted
        self._is_admitted = True  # if this call is refused, no other follows
        response = await call.run(self._methods, method, request)
        return rpc_of(kind).response.FromString(response)

    def _failed(self, revision: int, outcome: Outcome = Outcome.REFUSED) -> Response:
        failure = error(Reason.CONDITION_FAILED, self._conditions.why_not(revision), revision=revision)
        return error_response(uncounted_status(failure.under(outcome), Code.FAILED_PRECONDITION), 412)

    async def read(self) -> Response:
        if (level := self._query.get("level", "linearizable")) not in _LEVELS:
            raise invalid("level", f"must be one of {', '.join(_LEVELS)}, is {level!r:.40}")
        bound_ms = integer(self._query.get("bound_ms", "0"), range(2**32), "bound_ms")
        get = pb.Get(level=types.Level.Value(f"LEVEL_{level.upper()}"), bound_ms=bound_ms)
        response = await self._call(pb.GetRequest, get=get, token=_token(self._request))
        item, head = response.item, _head(response.header)
        if not response.found:
            message = f"the key {self._key.key.decode(errors='replace')[:200]!r} does not exist"
            return error_response(StatusError(Code.NOT_FOUND, message), 404, *head)
        etag = etag_of(item.revision, item.value)
        self._conditions.learn(item.revision, etag)
        if not self._conditions.is_wanted(item.revision):
            return self._failed(item.revision)
        head += [("etag", etag), ("holdfast-ttl-ms", str(item.ttl_ms))]
        if self._conditions.is_unwanted(item.revision):
            return Response(304, head)
        # Whatever the key and the value are, a browser saves a file that it will not open as a page.
        name = re.sub(rb"[^A-Za-z0-9_-]", b"_", self._key.key)[-100:].decode()
        head.append(("content-disposition", f'attachment; filename="{name}.bin"'))
        return Response(200, [*head, ("content-type", "application/octet-stream")], item.value)

    async def write(self) -> Response:
        conditions, request_id = self._conditions, _request_id(self._request)
        has_key = IDEMPOTENCY_KEY in self._request.headers
        if (request_id or has_key) and not conditions.needs_one_attempt:  # a retry must be the same write
            header = "Idempotency-Key" if has_key else "Holdfast-Request-Id"
            raise invalid(header, "allows only If-Match with * or one ETag, or If-None-Match: *")
        put = await self._put() if self._request.method == "PUT" else None
        if conditions.has_etags and self._may_read():
            item = (await self._call(pb.GetRequest)).item
            if item.revision:
                conditions.learn(item.revision, etag_of(item.revision, item.value))
        revision = conditions.first_attempt()
        while True:
            try:
                return await self._write_if(revision, put, request_id)
            except StatusError as status:
                if status.reason != Reason.CONDITION_FAILED:
                    raise
                revision = (detail := detail_of(status)).revision
            if detail.outcome == types.OUTCOME_UNKNOWN:  # an earlier attempt of this node may still apply
                return self._failed(revision, Outcome.UNKNOWN)
            if conditions.needs_one_attempt or not conditions.hold(revision):
                return self._failed(revision)

    def _may_read(self) -> bool:
        """Returns whether the caller may read the key. If not, only the revision in an ETag is compared."""
        return self._key.key.startswith(self._exchange.caller.permissions_to(self._key.namespace).read)

    async def _put(self) -> pb.Put:
        headers = self._request.headers
        if "content-range" in headers:
            raise invalid("Content-Range", "is not possible: send the whole value")
        if "holdfast-ttl-ms" in headers:  # ignoring it would store a key that never expires
            raise invalid("Holdfast-Ttl-Ms", "is only in responses: add ?ttl_ms= to the path")
        ttl_ms = integer(self._query.get("ttl_ms", "0"), range(2**64), "ttl_ms")
        bodies = Bodies(self._methods, self._exchange, HttpCall(self._exchange).deadline)
        value = await bodies.decompressed(self._exchange.body, headers.get("content-encoding", ""))
        return pb.Put(value=value, ttl_ms=ttl_ms)

    async def _write_if(
        self, revision: int | None, put: pb.Put | None, request_id: pb.RequestId | None
    ) -> Response:
        """Writes the key if it has `revision`, or at any revision if that is None.

        The key is deleted if `put` is None.
        """
        must_exist = revision is None and self._conditions.wanted == ANY
        if put is None:
            response = await self._call(
                pb.DeleteRequest, delete=pb.Delete(if_revision=revision), request_id=request_id
            )
            if must_exist and not response.deleted:
                return self._failed(0)
            return Response(204, _head(response.header))
        put = pb.Put(value=put.value, ttl_ms=put.ttl_ms, if_revision=revision, if_present=must_exist)
        response = await self._call(pb.PutRequest, put=put, request_id=request_id)
        head = [*_head(response.header), ("etag", etag_of(response.revision, put.value))]
        return Response(201 if revision == 0 else 204, head)  # only a condition shows that the key is new


def _query(request: Request) -> dict[str, str]:
    known, parameters = _PARAMETERS[request.method], {}
    for name, value in parse_qsl(request.query, keep_blank_values=True):
        if name not in known or name in parameters:
            advice = f"{request.method} takes: {', '.join(known) or 'none'}. In a key, write ? as %3F"
            raise invalid("query", f"has the unknown or repeated {name!r:.100}; {advice}")
        parameters[name] = value
    return parameters


def _head(header: pb.Header) -> list[tuple[str, str]]:
    token = base64.b64encode(header.token.SerializeToString()).decode()
    return [("holdfast-session-token", token), ("holdfast-stamp-ms", str(header.stamp_ms))]


def _token(request: Request) -> types.Token:
    """Merges the tokens of the Holdfast-Session-Token header into one."""
    message = "must be that header of earlier responses of one cluster, with commas between them"
    merged = types.Token()
    for text in request.headers.get("holdfast-session-token", "").replace(",", " ").split():
        try:
            token = types.Token.FromString(from_base64(text) or b"")
        except DecodeError:
            raise invalid("Holdfast-Session-Token", message) from None
        if not token.cluster_id or merged.incarnation not in (0, token.incarnation):
            raise invalid("Holdfast-Session-Token", message)
        merged.MergeFrom(token)
    return merged


def _request_id(request: Request) -> pb.RequestId | None:
    if (header := request.headers.get("holdfast-request-id")) is None:
        return None
    if not (parts := _REQUEST_ID.fullmatch(header)):
        form = "SESSION:SEQUENCE:NOT_AFTER_MS, the first as 32 hex digits"
        raise invalid("Holdfast-Request-Id", f"must be {form}, is {header!r:.100}")
    return pb.RequestId(session=bytes.fromhex(parts[1]), sequence=int(parts[2]), not_after_ms=int(parts[3]))
