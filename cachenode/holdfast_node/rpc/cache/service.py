"""The service holdfast.v1.Cache: a stream of operations, and a unary method for each operation.

Any node accepts any unary call. unary.py converts the request, the gateway carries it out on this node or
another one, and this module builds the response. many.py runs the items of GetMany and PutMany, and ranges.py
runs the calls that go from shard to shard.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb

from holdfast_node.cache.results import OpResult
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.requests import responses
from holdfast_node.requests.call import Call, StatusError
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.methods import Done, Handler, Method, QuickHandler, methods_of
from holdfast_node.requests.request import RequestSpec, Success
from holdfast_node.rpc import errors
from holdfast_node.rpc.cache import idempotency, many, ranges, unary
from holdfast_node.rpc.cache.device_operations import DeviceOperations
from holdfast_node.rpc.cache.history import HistoryCalls
from holdfast_node.rpc.cache.relay import Relays
from holdfast_node.rpc.cache.stream import CacheStream
from holdfast_node.rpc.text import add_text
from holdfast_node.shard.origin import Origin

# Reasons that stay true after a retry: the first attempt was refused too, or the outcome is known.
_SURE = frozenset((Reason.INVALID, Reason.SEQUENCE_REUSED, Reason.PREVIOUS_NOT_KEPT))
_WITH_TEXT = (pb.PutRequest, pb.DeleteRequest, pb.ScanRequest, pb.TxnRequest)

Result = pb.Result | OpResult
Shape = Callable[[Any], Any]
"""Builds a response, without its header."""


class CacheService:
    """The handlers of the Cache service."""

    def __init__(self, context: NodeContext, gateway: Gateway, forwarder: Forwarder) -> None:
        self._context = context
        self._gateway = gateway
        self._history = HistoryCalls(context, forwarder)
        self.history = self._history.history
        self._streams: dict[CacheStream, None] = {}
        self._announced: object = None  # what the streams were last told about
        self._many = many.Runner(context, gateway)
        self._relays = Relays(context, gateway, self._many.pacer_of)

    def methods(self) -> list[Method]:
        """Returns the gRPC methods of the Cache service."""
        quick: dict[str, QuickHandler] = {
            name: partial(self._unary, shape) for name, shape in _SHAPES.items()
        }
        quick |= {"Get": self._get, "GetMany": self._get_many, "PutMany": self._put_many}
        others: dict[str, Handler] = {"History": self.history, "GetTime": self._time, "Stream": self.stream}
        return [
            method._replace(
                takes_bytes=method.request is pb.GetRequest,
                refusal=_status_of_write if _is_write(method) else None,
            )
            for method in methods_of(pb, "Cache", others, quick)
        ]

    # ---- the stream -----------------------------------------------------------------

    def attach_devices(self, devices: DeviceOperations) -> None:
        """Sets the service that carries out the device operations of streams."""
        self._relays.devices = devices
        self._history.devices = devices

    async def stream(self, _: None, call: Call, *, is_direct: bool = False) -> None:
        """Serves a Cache.Stream call until the stream ends."""
        await self._context.formed()
        stream = CacheStream(self._context, call, self._relays, is_direct=is_direct)
        traffic = self._context.traffic
        self._streams[stream] = None
        traffic.streams += 1
        traffic.direct_streams += is_direct
        try:
            await stream.run()
        finally:
            self._streams.pop(stream, None)
            traffic.streams -= 1
            traffic.direct_streams -= is_direct

    def follow_consumers(self, stored: tuple[tuple[str, bytes], ...]) -> None:
        """Records the key prefixes that consumers store in databases, and tells streams of a change.

        Also call this when the feature level may have risen.
        """
        if (news := (stored, self._context.feature_level)) != self._announced:
            self._context.stored, self._announced = stored, news
            self.tell_stored()
            for stream in self._streams:
                stream.tell_level()

    def tell_stored(self) -> None:
        """Tells each stream's client which key prefixes consumers store in databases, if that changed."""
        for stream in self._streams:
            stream.tell_stored()

    def say_goodbye(self) -> None:
        """Asks the clients of all streams to reconnect."""
        for stream in self._streams:
            stream.say_goodbye()

    # ---- unary methods ----------------------------------------------------------------

    async def _time(self, request: pb.GetTimeRequest, call: Call) -> pb.GetTimeResponse:
        context, key = self._context, request.key
        namespace = key.namespace or DEFAULT_NAMESPACE
        entry = context.routing.map.locate(namespace, key.key or key.key_text.encode())
        if entry is None or (context.authorizer.enabled and not any(call.caller.permissions_to(namespace))):
            return pb.GetTimeResponse(stamp_ms=context.wall_ms())
        return pb.GetTimeResponse(stamp_ms=self._gateway.stamp_ms(entry.group))

    def _get(self, request: bytes, call: Call, done: Done) -> None:
        decoded, wants_text, key = unary.get_of(request)
        self._gateway.submit(decoded, call, partial(self._answer_get, key, wants_text, done), key)

    def _answer_get(self, key: bytes, wants_text: bool, done: Done, outcome: Success | HoldfastError) -> None:
        if not isinstance(outcome, Success):
            done(outcome)
            return
        response = responses.get_response(
            responses.header_field(self._context, outcome.origin), key, outcome.raw
        )
        if wants_text:
            add_text(message := pb.GetResponse.FromString(response))
            response = message.SerializeToString()
        done(response)

    def _unary(self, shape: Shape, request: Any, call: Call, done: Done) -> None:
        decoded = unary.decode_request(request)
        if call.metadata and call.idempotency_key and shape is not _scan:
            decoded = idempotency.with_idempotency_key(decoded, call)
        if call.is_repeated and not decoded.session and (refusal := unary.retry_error(decoded.operation)):
            raise refusal
        answer = partial(self._answer, shape, request, decoded, call, done)
        try:
            if shape is _scan:
                ranges.ScanWalk(self._context, self._gateway, decoded, call, answer).start()
            elif shape is _delete and request.delete.paged and not decoded.operation.key:
                self._delete_page(request, decoded, call, done)
            else:
                self._gateway.submit(decoded, call, answer)
        except HoldfastError as exc:
            answer(exc.with_traceback(None))

    def _delete_page(self, request: pb.DeleteRequest, decoded: RequestSpec, call: Call, done: Done) -> None:
        def shape(result: Result) -> pb.DeleteResponse:
            response = _delete(result)
            response.uncounted = walk.is_uncounted
            return response

        answer = partial(self._answer, shape, request, decoded, call, done)
        walk = ranges.DeleteWalk(self._context, self._gateway, decoded, call, answer)
        walk.start()

    def _answer(
        self,
        shape: Shape,
        request: Any,
        decoded: RequestSpec,
        call: Call,
        done: Done,
        outcome: Success | HoldfastError,
        earlier: Sequence[Origin] = (),
    ) -> None:
        """Builds the response or error of a unary call, and passes it to `done`.

        `earlier` holds the origins of the shards that the call has already passed.
        """
        if isinstance(outcome, HoldfastError):
            failure = unary.as_given(outcome, request)
            done(failure if shape is _scan else _status_of_write(request, call, failure))
            return
        response = shape(outcome.raw)
        if type(request) in _WITH_TEXT and request.text:
            add_text(response, keys_only=decoded.operation.scan.keys_only)
        if earlier:
            self._many.merge((*earlier, outcome.origin), response.header)
        header = b"" if earlier else responses.header_field(self._context, outcome.origin)
        done(header + response.SerializeToString())

    # ---- GetMany and PutMany ------------------------------------------------------------

    def _get_many(self, request: pb.GetManyRequest, call: Call, done: Done) -> None:
        def answer(outcomes: list[many.ItemOutcome]) -> bytes | Exception:
            if failure := _failure_of(outcomes):
                return failure
            response = self._many.fill(pb.GetManyResponse(), outcomes)
            if request.text:
                add_text(response)
            return self._counted(response.SerializeToString(), call)

        self._many.start(unary.items_of_get(request), call, answer, done)

    def _put_many(self, request: pb.PutManyRequest, call: Call, done: Done) -> None:
        def answer(outcomes: list[many.ItemOutcome]) -> bytes | Exception:
            for at, outcome in enumerate(outcomes):
                if isinstance(outcome, HoldfastError):
                    outcomes[at] = unary.as_given(unary.as_given(outcome, request.rows[at]), request)
            if failure := _failure_of(outcomes):
                return _status_of_write(request, call, failure)
            outcomes = [
                _of_all_attempts(outcome, call) if isinstance(outcome, HoldfastError) else outcome
                for outcome in outcomes
            ]
            response = self._many.fill(pb.PutManyResponse(), outcomes, request.request_id.sequence)
            return self._counted(response.SerializeToString(), call)

        items = unary.items_of_put(request)
        if call.idempotency_key:
            plain = items.request_at
            items = items._replace(request_at=lambda at: idempotency.with_idempotency_key(plain(at), call))
        elif call.is_repeated and (refusal := unary.put_many_retry_error(request)):
            raise refusal
        try:
            self._many.start(items, call, answer, done)
        except HoldfastError as exc:
            done(_status_of_write(request, call, exc))

    def _counted(self, response: bytes, call: Call) -> bytes:
        self._context.hold_response(call, len(response))
        return response


def _failure_of(outcomes: list[many.ItemOutcome]) -> HoldfastError | None:
    """Returns an error for the whole call if every item has failed, or else None.

    A failed condition counts as a result, not as a failure. The item with the least certain outcome provides
    the error.
    """
    failures = [
        item
        for item in outcomes
        if isinstance(item, HoldfastError) and item.reason != Reason.CONDITION_FAILED
    ]
    if len(failures) < len(outcomes):
        return None
    worst = max(failures, key=lambda item: (item.outcome is Outcome.UNKNOWN, item.reason not in _SURE))
    is_same_for_all = all(item.message == worst.message for item in failures)
    which = "" if is_same_for_all else f"no row has succeeded; row {failures.index(worst)}: "
    return error(
        worst.reason,
        which + worst.message,
        outcome=worst.outcome,
        field=worst.field,
        retry_after_ms=worst.retry_after_ms,
    )


def _of_all_attempts(exc: HoldfastError, call: Call) -> HoldfastError:
    """Returns a write's error with an outcome that covers the gRPC client's earlier attempts."""
    return exc.under(Outcome.UNKNOWN) if call.is_repeated and exc.reason not in _SURE else exc


def _is_write(method: Method) -> bool:
    return method.is_quick and "request_id" in method.request.DESCRIPTOR.fields_by_name


def _may_repeat(request: Any) -> bool:
    """Returns whether the node would accept the write if the gRPC client retried it automatically."""
    if isinstance(request, pb.PutManyRequest):
        return not unary.put_many_retry_error(request)
    return request.HasField("request_id") or not unary.retry_error(unary.decode_request(request).operation)


def _status_of_write(request: Any, call: Call, exc: HoldfastError) -> StatusError:
    """Converts a write's error to a status, allowing for a gRPC client's automatic retries."""
    # If the retry were refused, the caller would see that refusal instead of this error.
    may_repeat = bool(call.idempotency_key) or _may_repeat(request)
    return errors.status_of(_of_all_attempts(exc, call), errors.code_of(exc), may_repeat=may_repeat)


# ---- answers --------------------------------------------------------------------------


def _value(result: Result) -> bytes | None:
    return result.value if isinstance(result, OpResult) or result.HasField("value") else None


def _put(result: Result) -> pb.PutResponse:
    return pb.PutResponse(revision=result.revision, previous=_value(result))


def _delete(result: Result) -> pb.DeleteResponse:
    return pb.DeleteResponse(
        revision=result.revision,
        deleted=result.deleted,
        more=result.more,
        previous=_value(result),
        next=result.next,
    )


def _compare_and_set(result: Result) -> pb.CompareAndSetResponse:
    return pb.CompareAndSetResponse(revision=result.revision)


def _increment(result: Result) -> pb.IncrementResponse:
    return pb.IncrementResponse(revision=result.revision, number=result.number)


def _touch(result: Result) -> pb.TouchResponse:
    return pb.TouchResponse(revision=result.revision)


def _scan(result: pb.Result) -> pb.ScanResponse:
    return pb.ScanResponse(page=result.page)


def _txn(result: pb.Result) -> pb.TxnResponse:
    return pb.TxnResponse(result=result.txn)


_SHAPES: dict[str, Shape] = {
    "Put": _put,
    "Delete": _delete,
    "CompareAndSet": _compare_and_set,
    "Increment": _increment,
    "Touch": _touch,
    "Scan": _scan,
    "Txn": _txn,
}
