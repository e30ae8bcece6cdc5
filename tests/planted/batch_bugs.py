"""Bugs in the batches of unary calls. The simulator has no gateway, so property/batch_runs.py finds them."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

GATEWAY = "holdfast_node.requests.gateway"
COLUMNS = "holdfast_node.rpc.cache.plain_calls"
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
                RETRY + "        request.asked = request.asked._replace(session=system.random_bytes(16))\n",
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
        edits=(Edit(GATEWAY, "consumer, who", "consumer, not who"),),
    ),
    Bug(
        name="row-loses-identity",
        what="a put that was a row of columns goes on alone as a new write",
        rule="Exactly once",
        shown_by="columns are applied, and their answer is lost",
        edits=(Edit(COLUMNS, "data + identity", "data + identity[:0]"),),
    ),
    Bug(
        name="row-forgets-doubt",
        what="a put that goes on alone forgets that its row may have taken effect",
        rule="Exactly once",
        shown_by="columns are applied, their answer is lost, and the put is refused",
        edits=(Edit(COLUMNS, "identity = True,", "identity = False,"),),
    ),
    Bug(
        name="rows-mix-callers",
        what="puts of different users become rows of one operation, with the rights of the first",
        rule="Rights",
        shown_by="a user puts a forbidden key in the same turn as a user who may",
        edits=(Edit(COLUMNS, "hurry), call.caller.claim", "hurry), None"),),
    ),
)
