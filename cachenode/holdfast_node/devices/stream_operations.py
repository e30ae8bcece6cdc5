"""Serves the device operations of Cache.Stream with the code of the unary methods."""

from __future__ import annotations

import logging
from functools import partial
from typing import Any

from holdfast._shared.device_names import DEVICE_BYTES_MAX
from holdfast._shared.documents import views
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.stored import StoredDocument
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb

from holdfast_node.cache.op import DeviceCall, Op
from holdfast_node.cache.results import OpResult
from holdfast_node.devices import repeats
from holdfast_node.devices.prepared_updates import FrameUpdater, NodeUpdates
from holdfast_node.devices.service import DevicesService
from holdfast_node.devices.store import LARGE_BYTES, is_from_primary
from holdfast_node.requests.batch import Batch
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.messages import invalid
from holdfast_node.rpc.cache.device_operations import KINDS, LABELS, Done, Reader
from holdfast_node.shard.origin import Origin

log = logging.getLogger(__name__)

_WAITED_MS_MAX = 2**32 - 1


class StreamOperations:
    """Runs the device operations of a stream, implementing `DeviceOperations`.

    In the metrics, an operation counts as a call of its method.
    """

    def __init__(self, context: NodeContext, service: DevicesService) -> None:
        self._context = context
        self._service = service
        self._updates = NodeUpdates()

    def start(self, operation: pb.Operation, frame: Batch, call: Call, done: Done) -> None:
        kind = operation.WhichOneof("kind") or ""
        request = getattr(operation, kind)
        if request.namespace not in ("", frame.namespace):
            message = (
                f"is {request.namespace!r:.80}, but the frame's is {frame.namespace!r:.80}: set it there"
            )
            raise invalid("namespace", message)
        request.namespace = frame.namespace
        if kind == "get_device":
            if request.token:
                raise invalid("token", "must be absent on a stream: set the token of the frame")
            request.token = frame.token if request.level == request.LEVEL_SESSION else b""
        elif frame.session and (field := repeats.lacking_field(request)):
            raise invalid(field, "is required in a session, so that a retry counts once")
        elif kind == "update_device" and request.with_documents:  # a write's result cannot wait for memory
            raise invalid("with_documents", "is not possible on a stream: call Devices.Update")
        elif kind == "update_device" and request.waited_ms:  # without a session, a call begins with its turn
            request.waited_ms = min(
                request.waited_ms + int(1000 * (call.began - frame.began)), _WAITED_MS_MAX
            )
        self._service.enter(KINDS[kind], request, call, partial(self._finish, kind, call, done))

    def reader(self, frame: Batch) -> Reader:
        return _Reader(self._context, self._service, frame)

    def updater(self, frame: Batch) -> FrameUpdater:
        return FrameUpdater(self._context, self._service, self._updates, frame)

    def _finish(self, kind: str, call: Call, done: Done, outcome: Any, origin: Origin | None) -> None:
        self._context.traffic.called(LABELS[kind], self._context.now() - call.began)
        if isinstance(outcome, HoldfastError):
            done(outcome.with_traceback(None), origin)
        elif isinstance(outcome, Exception):
            log.error("devices.failed operation=%s", kind, exc_info=outcome)
            message = f"{kind} failed inside the node; its log has the stack: please report it"
            done(error(Reason.INTERNAL, message, outcome=Outcome.UNKNOWN), None)
        else:
            getattr(result := pb.Result(), kind).CopyFrom(outcome)
            done(result, origin)


class _Reader:
    """Builds the responses to device gets from the values of their keys, implementing `Reader`.

    Refusals, and gets that must write or read another key, are left to `start`.
    """

    def __init__(self, context: NodeContext, service: DevicesService, frame: Batch) -> None:
        self._names = service.names_of(frame.namespace)
        self._home, self._mirror = service.home(frame.namespace), service.mirror_of(frame.namespace)
        self._count = partial(context.traffic.called, LABELS["get_device"], context.now() - frame.began)

    def response(self, op: Op, call: DeviceCall, result: OpResult, origin: Origin) -> bytes | None:
        value = result.value or b""
        if (
            call.namespace not in self._names
            or len(op.key) > DEVICE_BYTES_MAX
            or len(value) > LARGE_BYTES
            or not is_from_primary(origin, op.level, self._mirror)
        ):
            return None
        try:
            response = views.copied(
                StoredDocument(call.device, value, result.revision, self._home), call.view
            )
            if response is None:
                document = Document(call.device, value, result.revision, origin.stamp_ms, self._home)
                if document.has_leapt or views.needs_bridge_run(document, call.view):
                    return None
                response = views.response(document, call.view)
        except HoldfastError:
            return None
        except Exception:  # anyone who may write the key can forge a document, which must not end the stream
            log.exception("devices.failed operation=get_device")
            return None
        self._count()
        return response.SerializeToString()
