"""What a stream keeps of a frame until all its operations are answered."""

from __future__ import annotations

from collections.abc import Callable

from holdfast.keys import DEFAULT_NAMESPACE

from holdfast_node import limits
from holdfast_node.quotas.tenants.tenants import Tenant
from holdfast_node.requests.caller import Caller
from holdfast_node.requests.executor import Batch, Reply
from holdfast_node.v1 import frame_pb2 as private


class Frame(Batch):
    """A frame with unanswered operations.

    Attributes:
        left: operations whose results have not been sent.
        working: operations that have no result yet, each row of columns counted as one.
    """

    __slots__ = ("left", "size_bytes", "tenant", "working")

    def __init__(
        self,
        raw: private.RawStreamRequest,
        tenant: Tenant,
        caller: Caller,
        session: bytes,
        reply: Callable[[Reply], None],
        now: float,
    ) -> None:
        super().__init__(
            caller,
            raw.namespace or DEFAULT_NAMESPACE,
            raw.session or session,
            reply,
            began=now,
            deadline=now + (raw.timeout_ms or limits.TIMEOUT_MS_DEFAULT) / 1000,
            token=raw.token,
            answered_below=raw.answered_below,
            tag=raw.tag,
        )
        self.tenant = tenant
        self.size_bytes = self.left = self.working = 0
