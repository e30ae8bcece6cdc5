"""Collects the gateway's requests of one turn of the event loop into batches, and carries each to its node.

A batch goes to the executor, or over a link to the executor of another node. Either way its sender receives
the results.

Invariant: only operations of the same caller share a batch.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from holdfast._shared.network.channels import Channels
from holdfast.errors import Reason, error

from holdfast_node import limits
from holdfast_node.cache.estimates import answers_values
from holdfast_node.cache.op import QUEUE_KINDS
from holdfast_node.requests import admission
from holdfast_node.requests.answers import Answers
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.executor import Executor
from holdfast_node.requests.identities import OwnSession
from holdfast_node.requests.peer_links import PeerLinks
from holdfast_node.requests.replica_choice import LOCAL
from holdfast_node.requests.request import Request, RequestBatch, Sender
from holdfast_node.requests.stages import ANSWER, START

TURN_RESPONSES: Final = 8
"""Of up to 1 MiB each. A turn must answer more calls than it reads, or everybody waits behind a flood."""
BEHIND_S: Final = 0.01
"""After a pause of the node, writes wait in such steps until their connections have been read."""


class Batches:
    """The batches of one gateway.

    Attributes:
        links: carry batches to other nodes.
        answers: encodes the replies of this node's executor, which then reach the sender of their batch.
    """

    def __init__(self, context: NodeContext, channels: Channels, session: OwnSession, sender: Sender) -> None:
        self.links = PeerLinks(channels, session.id, context.now, context.wall_ms())
        self.answers = Answers(context, self._take_answers_soon, for_gateway=True)
        self._context = context
        self._executor = Executor(context)
        self._session = session
        self._sender = sender
        self._open: dict[tuple[object, ...], RequestBatch] = {}  # those that still take requests
        self._collected: list[RequestBatch] = []
        self._has_answers = False

    def join(self, request: Request, address: str, who: tuple[str, str, str]) -> RequestBatch:
        """Adds the request to an open batch, or to a new one. who: the `batch_key` of its caller."""
        op, asked = request.op, request.asked
        # Writes that return values are apart, because a lack of memory for one refuses the later ones.
        # So are hurried ones: the batch's deadline decides how long a write or a read with a token may wait.
        # And so are the rows of a PutMany: the shard may slow them down, but not a single write with them.
        kind = None
        if request.is_write or asked.token:
            hurry = request.left_ms(self._context.now()).bit_length()
            kind = answers_values(op), op.many is None, hurry, asked.is_row
        consumer = op.consumer if op.feature else 0
        key = address, asked.namespace, asked.session, asked.token, kind, consumer, who
        batch = (asked.run and asked.run.batch) or self._open.get(key)
        if batch is None or op.sequence in batch.requests or not batch.has_room():
            batch = self._open[key] = self._new_batch(request, address)
        batch.requests[op.sequence] = request
        batch.size_bytes += len(request.data)
        if asked.answered_below:
            batch.answered_below = max(batch.answered_below, asked.answered_below)
        return batch

    def _new_batch(self, request: Request, address: str) -> RequestBatch:
        context, asked = self._context, request.asked
        session = asked.session or self._session.id
        batch = RequestBatch(
            self._sender,
            address,
            request.call.caller,
            asked.namespace,
            session,
            self.answers.add,
            context.now(),
        )
        batch.is_open = True
        batch.token = asked.token
        batch.is_for_consumers = request.op.kind in QUEUE_KINDS
        if not self._collected:
            context.stages.soon(START, self._flush)
        self._collected.append(batch)
        return batch

    def _flush(self) -> None:
        """Starts the batches of this turn."""
        batches, self._collected, self._open = self._collected, [], {}
        for batch in batches:
            batch.is_open = False
        for batch in batches:
            self._send(batch)

    def _send(self, batch: RequestBatch) -> None:
        context = self._context
        if batch.is_behind():
            context.call_at(context.now() + BEHIND_S, partial(self._send, batch))
            return
        if batch.session == self._session.id:
            batch.answered_below = self._session.answered_below
        if batch.address != LOCAL:
            context.traffic.forwarded += sum([request.rows for request in batch.requests.values()])
            self.links.send(batch)
        elif operations := batch.start(context.now()):
            self._run(batch, operations)

    def _run(self, batch: RequestBatch, operations: list[bytes]) -> None:
        requests = batch.requests.values()
        ops = [request.op for request in requests]
        units = self._context.routing.hashed_by(batch.namespace)
        if stopped := admission.stopped(self._context):
            batch.refuse(ops, stopped)
        elif any(request.units != units for request in requests):
            batch.refuse(ops, error(Reason.WRONG_SHARD, "the namespace was created again"))
        else:
            self._executor.run(batch, operations, ops)

    def _take_answers_soon(self) -> None:
        """Deferred: the shard is in the middle of its turn."""
        if not self._has_answers:
            self._has_answers = True
            self._context.stages.soon(ANSWER, self._take_answers)

    def _take_answers(self) -> None:
        self._has_answers = False
        for _ in range(TURN_RESPONSES):
            response, answered, size_bytes = self.answers.take()
            if not answered:
                return
            self.answers.hold(size_bytes)
            for answers, (reply, _) in zip(response.answers, answered, strict=True):
                reply.batch.sender.on_answers(
                    reply.batch, answers, is_large=size_bytes > limits.UNARY_FREE_BYTES, reply=reply
                )
            self.answers.release()
            if self.answers.is_empty:
                return
        self._take_answers_soon()
