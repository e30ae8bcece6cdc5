"""Records where the gateway's attempts spend their time: as spans, and in the list of slow operations."""

from __future__ import annotations

from holdfast.errors import HoldfastError, Reason

from holdfast_node.requests.batch import Reply, time_spent
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.request import Request, RequestBatch
from holdfast_node.tracing import slow


class AttemptTimes:
    def __init__(self, context: NodeContext) -> None:
        self._context = context

    def start_spans(self, request: Request, batch: RequestBatch) -> None:
        """Starts the spans for an attempt of a traced call."""
        tracer, call = self._context.tracer, request.call
        assert tracer is not None, "it has started the call's spans"
        began = self._context.now() if request.is_retried else call.waits_since
        spans = [tracer.start_attempt(parent, began) for parent in call.spans]
        batch.spans = batch.spans or {}
        batch.spans[request.op.sequence] = [span for span in spans if span is not None]

    def record_answer(
        self, request: Request, batch: RequestBatch, reply: Reply | None, failure: HoldfastError | None
    ) -> None:
        """Records the end of an attempt that has a result.

        `reply` comes from this node's executor, or is None if the batch was forwarded.
        """
        now = self._context.now()
        if not request.is_over:
            reason = failure.reason.name if failure else ""
            self.record_attempt(request, batch, reply, reason, now)
        elif reply is not None and now >= request.call.deadline:
            # The request expired before its batch did. Only this reply shows what it was waiting for.
            self.record_attempt(request, batch, reply, Reason.DEADLINE.name, request.call.deadline)

    def record_attempt(
        self, request: Request, batch: RequestBatch, reply: Reply | None, reason: str, ended: float
    ) -> None:
        """Ends an attempt's trace spans, and adds it to the slow operations if it was slow.

        The time of a successful attempt includes the earlier attempts.
        """
        context, call = self._context, request.call
        began = batch.began if reason and request.is_retried else call.waits_since
        spans = batch.spans.pop(request.op.sequence, []) if batch.spans else []
        is_listed = context.slow.admits(batch.namespace, began, ended)
        if not (is_listed or spans):
            return
        parts = time_spent(reply, ended) if reply else [(slow.QUEUE, batch.began), (slow.FORWARD, ended)]
        timed = request.timed(reason, began, slow.within(parts, batch.began, ended))
        if context.tracer is not None:
            for span in spans:
                context.tracer.end(span, timed)
        if is_listed:
            earlier = [(slow.RETRY, batch.began)] if request.is_retried and not reason else []
            nodes = (replica.node for replica in request.entry.replicas)
            target_node = next((node for node in nodes if context.address_of(node) == batch.address), 0)
            context.slow.add(
                timed._replace(parts=earlier + timed.parts, forwarded_to=0 if reply else target_node)
            )

    def record_failure(self, request: Request, failure: HoldfastError) -> None:
        """Adds a failed request to the slow operations if it was slow and had zero or several attempts.

        A single attempt is already listed.
        """
        began, now = request.call.waits_since, self._context.now()
        if request.attempt_count == 1:
            return
        if self._context.slow.admits(request.spec.namespace, began, now):
            parts = [(slow.RETRY if request.attempt_count else slow.QUEUE, now)]
            self._context.slow.add(request.timed(failure.reason.name, began, parts))
