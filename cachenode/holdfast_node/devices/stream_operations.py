"""Serves the gets and idle syncs of devices on Cache.Stream, and the device operations that it forwards."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from holdfast._shared.device_names import DEVICE_BYTES_MAX
from holdfast._shared.documents import checks, history, views
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.preface import settings_response
from holdfast._shared.documents.stored import StoredDocument
from holdfast._shared.protocol.argument_types import invalid
from holdfast.errors import HoldfastError
from holdfast.v1 import cache_pb2 as pb

from holdfast_node.cache.op import DEVICE_METHODS, DeviceCall, Op
from holdfast_node.cache.results import OpResult
from holdfast_node.devices import operations
from holdfast_node.devices.idle_syncs import IdleSyncs
from holdfast_node.devices.service import DevicesService
from holdfast_node.devices.store import LARGE_BYTES, is_from_primary
from holdfast_node.requests.batch import Batch
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.request import RequestSpec
from holdfast_node.rpc.cache.device_operations import Done, Reader
from holdfast_node.shard.origin import Origin
from holdfast_node.shard.shard import Shard

log = logging.getLogger(__name__)

_GET_LABEL = f"Devices/{DEVICE_METHODS['get_device']}"
_SYNC_LABEL = f"Devices/{DEVICE_METHODS['sync_device']}"


class StreamOperations:
    """Runs the device operations of a stream, implementing `DeviceOperations`.

    In the metrics, an operation counts as a call of its method.
    """

    def __init__(self, context: NodeContext, service: DevicesService) -> None:
        self._context = context
        self._service = service

    def start(self, operation: pb.Operation, frame: Batch, call: Call, done: Done) -> None:
        kind = operation.WhichOneof("kind") or ""
        request = getattr(operation, kind)
        operations.check(kind, request, frame, is_recorded=bool(operation.not_after_ms))
        request.namespace = frame.namespace
        done = partial(self._finish, kind, call, done)
        if kind == "get_device":
            request.token = frame.token if request.level == request.LEVEL_SESSION else b""
            self._service.start_get(DEVICE_METHODS[kind], request, call, done)
            return
        call.waits_since = frame.began  # without a session, its timeout has started again with its turn
        spec = RequestSpec(frame.namespace, operation, is_item=True)
        if operation.not_after_ms:
            spec.session = frame.session
            spec.answered_below = frame.answered_below
            spec.encoded = operation.SerializeToString()
        self._service.start_write(DEVICE_METHODS[kind], spec, call, done)

    def changes_of(self, section: str) -> Callable[[bytes, bytes], bool]:
        if section not in SECTIONS:
            raise invalid("device_section", f"must be desired, reported or labels, not {section[:40]!r}")
        return history.SectionChanges(section)

    def reader(self, frame: Batch) -> Reader:
        return _Reader(self._context, self._service, frame)

    def _finish(self, kind: str, call: Call, done: Done, outcome: Any, origin: Origin | None) -> None:
        self._context.traffic.called(f"Devices/{DEVICE_METHODS[kind]}", self._context.now() - call.began)
        if isinstance(outcome, HoldfastError):
            done(outcome.with_traceback(None), origin)
        elif isinstance(outcome, Exception):
            done(operations.defect(kind, outcome), None)
        else:
            result = pb.Result()
            getattr(result, kind).CopyFrom(outcome)
            done(result, origin)


class _Reader:
    """Builds the responses to gets and idle syncs from the values of their keys, implementing `Reader`.

    Refusals, and calls that must write or read another key, are left to `start`.
    """

    def __init__(self, context: NodeContext, service: DevicesService, frame: Batch) -> None:
        self._names = service.names_of(frame.namespace)
        self._home = service.home(frame.namespace)
        self._mirror = service.mirror_of(frame.namespace)
        self._groups = service.groups_of(frame.namespace)
        self._called = context.traffic.called
        self._waited_s = context.now() - frame.began
        self._idle_syncs = IdleSyncs(self._home, self._waited_s)

    def response(
        self, op: Op, call: DeviceCall, result: OpResult, origin: Origin, shard: Shard
    ) -> bytes | None:
        value = result.value or b""
        is_sync = call.field == "sync_device"
        if call.request is not None and not is_sync:
            return None
        namespace = call.request.namespace if is_sync else call.namespace
        if (
            namespace not in self._names
            or len(op.key) > DEVICE_BYTES_MAX
            or not is_from_primary(origin, op.level, self._mirror)
        ):
            return None
        try:
            if is_sync:
                if call.request.request_id:
                    checks.check_request(call.request)
                response = self._idle_syncs.response(op, call.request, result, origin.stamp_ms, shard)
            else:
                response = self._encoded(call, value, result.revision, origin.stamp_ms)
        except HoldfastError:
            return None
        except Exception:  # anyone who may write the key can forge a document, which must not end the stream
            log.exception("devices.failed operation=%s", call.field or "get_device")
            return None
        if response is not None:
            self._called(_SYNC_LABEL if is_sync else _GET_LABEL, self._waited_s)
        return response

    def _encoded(self, call: DeviceCall, value: bytes, revision: int, now_ms: int) -> bytes | None:
        if call.view == views.DESIRED:
            data = settings_response(call.device, value, revision, self._home)
            if data:
                return data
        if len(value) > LARGE_BYTES:  # decoding it must wait for a turn
            return None
        response = views.copied(StoredDocument(call.device, value, revision, self._home), call.view)
        if response is None:
            document = Document(call.device, value, revision, now_ms, self._home)
            document.groups = self._groups
            if document.has_leapt or views.needs_bridge_run(document, call.view):
                return None
            response = views.response(document, call.view)
        return response.SerializeToString()
