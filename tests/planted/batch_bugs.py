"""Bugs in the batches of unary calls. The simulator has no gateway, so property/batch_runs.py finds them."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

GATEWAY = "holdfast_node.requests.gateway"
RETRY = "def _retry(self, request: Request) -> None:\n"

BATCH_BUGS = (
    Bug(
        name="batch-loses-identity",
        what="a request that leaves its batch for a retry gets a new session",
        rule="Exactly once",
        shown_by="a write is applied, its answer is lost, and the gateway retries it",
        edits=(
            Edit(
                GATEWAY,
                RETRY,
                RETRY + "        request.spec = replace(request.spec, session=random.randbytes(16))\n",
            ),
        ),
    ),
    Bug(
        name="batch-forgets-doubt",
        what="a retry forgets that an earlier attempt may have taken effect",
        rule="Exactly once",
        shown_by="a write is applied, its answer is lost, and its retry is refused",
        edits=(Edit(GATEWAY, RETRY, RETRY + "        self._attempts_of(request).in_doubt = False\n"),),
    ),
    Bug(
        name="batch-mixes-callers",
        what="calls of different users share a batch, which runs with the rights of the first",
        rule="Rights",
        shown_by="two users with different rights call in one turn of the event loop",
        edits=(
            Edit("holdfast_node.requests.arrivals", "call.caller.batch_key", "len(call.caller.batch_key)"),
        ),
    ),
    Bug(
        name="write-counts-as-unsent",
        what="a batch of writes does not note that it has been sent",
        rule="Exactly once",
        shown_by="a write is applied, and its deadline passes before its answer",
        edits=(
            Edit(
                "holdfast_node.requests.request",
                "        self.is_started = True",
                "        self.is_started = not self.has_writes",
            ),
        ),
    ),
    Bug(
        name="request-has-no-deadline",
        what="a request waits for its answer beyond its deadline",
        rule="Deadlines",
        shown_by="a link is slower than a call's deadline",
        edits=(
            Edit(
                "holdfast_node.requests.arrivals",
                "self._deadlines.add(cohort)",
                "self._deadlines.discard(cohort)  # never added",
            ),
        ),
    ),
    Bug(
        name="write-ignores-error",
        what="the gateway answers a result with an error as a success",
        rule="Exactly once",
        shown_by="a condition fails, or a shard refuses a write",
        edits=(
            Edit(
                GATEWAY,
                "isinstance(result, OpResult) and not result.error and",
                "isinstance(result, OpResult) and result.error >= 0 and",
            ),
        ),
    ),
)

UNARY_WRITE_BUGS = (
    Bug(
        name="write-after-pause",
        what="the gateway sends a write with an idempotency key that may have waited through a pause",
        rule="Exactly once",
        shown_by="a node is suspended with a request in its socket, until the key's record may have expired",
        edits=(
            Edit(
                "holdfast_node.requests.identities",
                "call.metadata.may_be_old()",
                "(False and call.metadata.may_be_old())",
            ),
        ),
    ),
    Bug(
        name="repeat-replaces-write",
        what="a repeat takes the place of its first call in a batch, which then gets no answer",
        rule="Deadlines",
        shown_by="two calls with one idempotency key reach a node in one turn",
        edits=(Edit(GATEWAY, "sequence in batch.requests", "(False and sequence in batch.requests)"),),
    ),
)
"""These need idempotency keys, which virtual/test_unary_writes.py sends."""

RELAY_BUGS = (
    Bug(
        name="run-retries-overtaken-write",
        what="a write of a stream is retried although a later one of its key has succeeded",
        rule="Order",
        shown_by="a leader refuses the first write of a batch, and applies the second",
        edits=(Edit("holdfast_node.requests.write_run", "< self._decided or", "< self._decided - 1 or"),),
    ),
    Bug(
        name="run-takes-any-write",
        what="a write with a condition shares its batch with the next write of its key",
        rule="Order",
        shown_by="the condition fails, the next write makes it true, and the answer to both is lost",
        edits=(
            Edit(
                "holdfast_node.rpc.cache.frame_operations",
                "        return Access.INCREMENT\n    return Access.WRITE\n",
                "        return Access.INCREMENT\n    return Access.PUT\n",
            ),
        ),
    ),
    Bug(
        name="range-waits-for-nothing",
        what="a scan or the delete of a range starts before the earlier operations of its stream have ended",
        rule="Order",
        shown_by="a write and a scan are in one frame",
        edits=(Edit("holdfast_node.rpc.cache.key_order", "(), [last, *self._last.values()]", "(), [last]"),),
    ),
)
"""virtual/test_relay.py finds these."""
