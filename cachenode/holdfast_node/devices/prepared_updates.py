"""Computes device updates from the leader's copy of each document, without a read round.

The compare-and-set proves that the copy was current. So only an update that writes is prepared. A refusal, a
retry, or an update that changes nothing needs a linearizable read, and is left to the service.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from holdfast._shared.documents import checks, schema
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.update import Update
from holdfast.errors import HoldfastError
from holdfast.v1.devices_pb2 import DevicesUpdateRequest, DevicesUpdateResponse
from msgspec import Struct

from holdfast_node.cache.encoding.plain import document_write
from holdfast_node.cache.op import Op
from holdfast_node.cache.operations import get_result
from holdfast_node.devices.service import DevicesService
from holdfast_node.devices.store import LARGE_BYTES
from holdfast_node.feature_levels import ROWS_LEVEL
from holdfast_node.limits import VALUE_BYTES_MAX
from holdfast_node.requests import responses
from holdfast_node.requests.batch import Batch
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.stages import COLLECT
from holdfast_node.rpc.cache.device_operations import LABELS

log = logging.getLogger(__name__)

PREPARED_MAX: Final = 256
"""The most prepared updates that a node has in flight, and computes in one pass of its loop.

Further updates wait in the service's queue.
"""
CHECKED_MAX: Final = 64
"""The lower limit that replaces PREPARED_MAX for updates that are checked against a schema."""


class NodeUpdates:
    """Tracks the prepared updates of all frames on a node.

    Attributes:
        under_way: The prepared updates that have no outcome yet, by namespace and key.
        computed: The number of updates computed in this pass of the event loop, including updates that were
            then left to the service.
    """

    def __init__(self) -> None:
        self.under_way: dict[tuple[str, bytes], PreparedUpdate] = {}
        self.computed = 0

    def may_check(self, rules: str) -> bool:
        """Returns whether the load is low enough, and the schema fast enough, to check an update now."""
        return (
            len(self.under_way) < CHECKED_MAX and self.computed <= CHECKED_MAX and not schema.is_slow(rules)
        )

    def end_pass(self) -> None:
        self.computed = 0


class PreparedUpdate(Struct):
    """A device update that has been turned into a compare-and-set. It implements `Prepared`.

    Attributes:
        has_changed: Whether the document changed, so that the response needs the write's revision.
        then: The callback of the one update that waits for this one.
    """

    updater: FrameUpdater
    data: bytes
    op: Op
    response: DevicesUpdateResponse
    has_changed: bool
    then: Callable[[], None] | None = None

    def end(self) -> None:
        del self.updater.under_way[self.updater.frame.namespace, self.op.key]
        if self.then is not None:
            self.then()

    def result(self, revision: int) -> bytes:
        context = self.updater.context
        context.traffic.called(LABELS["update_device"], context.now() - self.updater.frame.began)
        if self.has_changed:
            self.response.revision = revision
        return responses.update_result(self.op.sequence, self.response.SerializeToString())


class FrameUpdater:
    """Prepares the device updates of one frame. It implements `Updater`."""

    def __init__(
        self, context: NodeContext, service: DevicesService, node: NodeUpdates, frame: Batch
    ) -> None:
        self.context, self.under_way, self.frame = context, node.under_way, frame
        self._service, self._node = service, node
        self._left_ms = max(1, int(1000 * (frame.deadline - context.now())))
        self._home = service.home(frame.namespace)
        self._names = service.names_of(frame.namespace, ROWS_LEVEL)

    def wait(self, op: Op, then: Callable[[], None]) -> bool:
        earlier = self.under_way.get((self.frame.namespace, op.key))
        if earlier is None or earlier.then or earlier.updater.frame.deadline > self.frame.deadline:
            return False
        earlier.then = then
        return True

    def prepare(self, op: Op, request: DevicesUpdateRequest) -> PreparedUpdate | None:
        name = self.frame.namespace, op.key
        if (
            request.namespace not in self._names
            or not _is_ordinary(request)
            or len(self.under_way) >= PREPARED_MAX
            or self._node.computed >= PREPARED_MAX
            or name in self.under_way
            or self._service.is_writing(self.frame.namespace, request.device)  # it would lose each race
        ):
            return None
        try:
            prepared = self._compute(op, request)
        except HoldfastError:
            return None
        except Exception:  # a forged document must not end the stream
            log.exception("devices.failed operation=update_device")
            return None
        if prepared is not None:
            self.under_way[name] = prepared
        return prepared

    def _compute(self, op: Op, request: DevicesUpdateRequest) -> PreparedUpdate | None:
        context, frame, node = self.context, self.frame, self._node
        shard = context.routing.locate(frame.namespace, op.key)
        if isinstance(shard, HoldfastError) or not shard.is_leader or shard.state.policy.mirror.role:
            return None
        now_ms = context.stamp_ms(shard)
        stored = get_result(shard.state.pages.get(op.key), now_ms)
        if stored.value is None or len(stored.value) > LARGE_BYTES:
            return None
        if not node.computed:
            context.stages.soon(COLLECT, node.end_pass)
        node.computed += 1
        checks.check_request(request)
        update = Update(request)
        rules = self._service.schemas.peek(frame.namespace) if "desired" in update.texts else ""
        if not update.texts or rules is None or (rules and not node.may_check(rules)):
            return None
        update.rules = rules
        document = Document(request.device, stored.value, stored.revision, now_ms, self._home)
        draft = update.draft(document)
        if not (draft.should_write and document.version):
            return None
        if len(value := document.encoded()) > VALUE_BYTES_MAX:  # only the followers would refuse it
            return None
        name, not_after = document.device.encode(), now_ms + self._left_ms
        data, write = document_write(op, name, stored.revision, value, not_after)
        return PreparedUpdate(self, data, write, update.response(draft), draft.has_changed)


def _is_ordinary(request: DevicesUpdateRequest) -> bool:
    """Returns whether the request is a small first attempt that needs only the usual response."""
    has_options = (
        request.waited_ms or request.with_documents or request.with_token or request.HasField("connection")
    )
    return bool(request.request_id) and not has_options and request.ByteSize() <= LARGE_BYTES
