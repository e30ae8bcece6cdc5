"""Bugs in the batches of unary calls. The simulator has no gateway, so property/batch_runs.py finds them."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

GATEWAY = "holdfast_node.requests.gateway"
BATCHES = "holdfast_node.requests.batches"
WRITES = "holdfast_node.rpc.cache.call_writes"
ATTEMPTS = "holdfast_node.rpc.cache.write_attempts"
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
                RETRY + "        request.asked = request.asked._replace(session=random.randbytes(16))\n",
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
        edits=(Edit(BATCHES, "consumer, who", "consumer, not who"),),
    ),
    Bug(
        name="hand-over-loses-identity",
        what="a write whose link is lost starts again on the general path, as a new write",
        rule="Exactly once",
        shown_by="a write of the short path is applied, and its answer is lost",
        edits=(
            Edit(
                ATTEMPTS,
                "        self._hand_over_all(batch)\n        self._gateway.on_lost",
                "        for write in batch.writes.values():\n"
                "            self._release(batch.attempt, [write])\n"
                "            write.pass_on()\n"
                "        batch.writes = {}\n"
                "        self._gateway.on_lost",
            ),
        ),
    ),
    Bug(
        name="short-write-counts-as-unsent",
        what="a batch of the short path does not note that it has been sent",
        rule="Exactly once",
        shown_by="a write is applied, and its deadline passes before its answer",
        edits=(Edit(ATTEMPTS, "self.is_started = True", "self.is_started = not self.writes"),),
    ),
    Bug(
        name="short-write-has-no-deadline",
        what="a write of the short path waits for its answer beyond its deadline",
        rule="Deadlines",
        shown_by="a link is slower than a call's deadline",
        edits=(
            Edit(ATTEMPTS, "self._under_way.add(attempt)", "self._under_way.discard(attempt)  # never added"),
            Edit(ATTEMPTS, "if now >= self.attempt.deadline or ", "if now < 0 or "),
        ),
    ),
    Bug(
        name="short-write-ignores-error",
        what="the short path answers a result with an error as a success",
        rule="Exactly once",
        shown_by="a condition fails, or a shard refuses a write",
        edits=(
            Edit(ATTEMPTS, 'is_slow or result.HasField("error")', 'is_slow and result.HasField("error")'),
        ),
    ),
    Bug(
        name="writes-mix-callers",
        what="writes of different users share a group, with the rights of the first",
        rule="Rights",
        shown_by="a user puts a forbidden key in the same turn as a user who may",
        edits=(Edit(WRITES, "hurry, call.caller.claim", "hurry, call.caller.is_local"),),
    ),
)

UNARY_WRITE_BUGS = (
    Bug(
        name="short-write-after-pause",
        what="the short path sends a write with an idempotency key that may have waited through a pause",
        rule="Exactly once",
        shown_by="a node is suspended with a request in its socket, until the key's record may have expired",
        edits=(Edit(ATTEMPTS, "if may_be_old or ", "if may_be_old and "),),
    ),
    Bug(
        name="short-put-has-other-bytes",
        what="the short path encodes a put's options before its value, so a repeat looks like another write",
        rule="Exactly once",
        shown_by="a put with a time to live is repeated on the general path",
        edits=(
            Edit(
                "holdfast_node.rpc.cache.unary_writes",
                "_VALUE_TAG + VARINTS[len(value)] + value + options",
                "options + _VALUE_TAG + VARINTS[len(value)] + value",
            ),
        ),
    ),
    Bug(
        name="repeat-replaces-write",
        what="a repeat takes the place of its first call in a batch, which then gets no answer",
        rule="Deadlines",
        shown_by="two calls with one idempotency key reach a node in one turn",
        edits=(Edit(ATTEMPTS, "if write.sequence in by_sequence:", "if write in by_sequence.values():"),),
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
