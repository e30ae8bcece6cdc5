"""Defines the batch that carries operations through a node, and a shard's reply to it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from holdfast.errors import HoldfastError, Reason
from holdfast.token import Token
from holdfast.units import Units
from holdfast_raft.consensus.proposals import EntryTimes
from msgspec import Struct

from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.op import Op, operation_count
from holdfast_node.cache.results import OpResult
from holdfast_node.requests import messages
from holdfast_node.requests.caller import Caller
from holdfast_node.requests.context import NodeContext
from holdfast_node.shard.reads import PrecedingWrites, Read
from holdfast_node.shard.shard import Shard
from holdfast_node.shard.writes import Outcomes
from holdfast_node.tracing import slow
from holdfast_node.tracing.spans import Span

Times = tuple[float, EntryTimes | None, EntryTimes | None]
"""When a Write was settled, and its `times` and `behind`. Only slow and traced replies look at them."""


class Batch:
    """The context shared by all operations of a batch, mostly from holdfast.v1.StreamRequest.

    Attributes:
        began: When the batch began, in monotonic seconds.
        deadline: When the batch times out, in monotonic seconds.
        units: The units that its namespace had when its operations were decoded.
        access_table: The permissions against which its first operations were checked.
        earlier: If the batch runs in chunks, its latest writes in each shard. Later reads wait for them.
        reply: The callback for the replies. It may be called before `Executor.run` returns.
    """

    __slots__ = (
        "_decoded_token", "access_table", "answered_below", "began", "caller", "deadline", "earlier",
        "namespace", "reply", "session", "spans", "tag", "token", "units",
    )  # fmt: skip

    def __init__(
        self,
        caller: Caller,
        namespace: str,
        session: bytes,
        reply: Callable[[Reply], None],
        *,
        began: float = 0.0,
        deadline: float = 0.0,
        token: bytes = b"",
        answered_below: int = 0,
        tag: int = 0,
    ) -> None:
        self.caller = caller
        self.namespace = namespace
        self.session = session
        self.reply = reply
        self.began = began
        self.deadline = deadline
        self.token = token
        self.answered_below = answered_below
        self.tag = tag
        self.units: Units | None = None
        self.access_table: object = None
        self.earlier: dict[Shard, PrecedingWrites] | None = None
        self.spans: dict[int, list[Span]] | None = None  # The spans of traced operations, by sequence.
        self._decoded_token: Token | HoldfastError | None = None

    def decoded_token(self, context: NodeContext) -> Token | HoldfastError:
        """Returns the decoded session token, or a BAD_TOKEN error.

        The token has an entry for each shard, so it is decoded only once for all of them.
        """
        if self._decoded_token is None:
            try:
                self._decoded_token = messages.token_of(self.token, context.cluster_id, context.incarnation)
            except HoldfastError as error:
                # These would keep the parsed token alive in a cycle.
                error.__traceback__ = error.__context__ = None
                self._decoded_token = error
        return self._decoded_token

    def is_given_up(self, sequence: int) -> bool:  # noqa: ARG002 - subclasses need it
        """Returns whether an operation's caller has gone, or may have during a pause of the node."""
        return False

    def refuse(self, ops: Sequence[Op], error: HoldfastError) -> None:
        """Replies with an error to operations that have reached no shard."""
        if ops:
            self.reply(Settled(self, None, ops, error))

    def refuse_sequences(self, sequences: Iterable[int], error: HoldfastError) -> None:
        """Replies with an error to operations that were not decoded, given their sequence numbers."""
        self.refuse([Op(sequence, 0, b"") for sequence in sequences], error)


class Settled(Struct, eq=False):
    """The outcome of a batch's writes in one shard, or a refusal before they reached any shard.

    Attributes:
        outcome: The results, or the error for all operations.
        owed: The bytes reserved for values in the results.
        at: How many of `ops` have had their results.
        times: The timings of the writes, or None if they were refused immediately.
        is_read: Whether they are device calls that were answered without a write.
        barrier: When the read round that has confirmed such calls began and ended.
    """

    batch: Any  # An instance of its owner's subclass of Batch.
    shard: Shard | None
    ops: Sequence[Op]
    outcome: Outcomes | HoldfastError
    times: Times | None = None
    applied_index: int = 0
    owed: int = 0
    at: int = 0
    is_read: bool = False
    barrier: tuple[float, float] | None = None


Reply = Settled | Read
"""Operations of a batch that are ready to be encoded into a response."""


def time_spent(reply: Reply, now: float) -> slow.Parts:
    """Returns where a reply's time went.

    The wait behind a slow entry is attributed to whatever that entry was waiting for.
    """
    if isinstance(reply, Read):
        return [(slow.QUEUE, reply.started_at), (slow.BARRIER, reply.settled_at or now), (slow.ANSWER, now)]
    if reply.barrier is not None:
        return [(slow.QUEUE, reply.barrier[0]), (slow.BARRIER, reply.barrier[1]), (slow.ANSWER, now)]
    ready, entry, behind = reply.times or (now, None, None)
    parts = _parts_of(behind, entry.proposed_at if entry else ready) if behind else []
    parts += [(slow.QUEUE, ready)] if entry is None else [*_parts_of(entry, ready), (slow.APPLY, ready)]
    return [*parts, (slow.ANSWER, now)]


def timed(reply: Reply, now: float, at: int | None = None) -> slow.Timed:
    """Returns the timing breakdown of an encoded reply, or only of its operation at index `at`."""
    batch = reply.batch
    ops = reply.ops if at is None else reply.ops[at : at + 1]
    return slow.Timed(
        batch.namespace[: slow.NAME_MAX],
        0 if reply.shard is None else reply.shard.entry.group,
        slow.kind_of(ops),
        operation_count(ops),
        ops[0].level,
        _reason(reply, at or 0) if len(ops) == 1 or not isinstance(reply.outcome, list) else "",
        batch.began,
        slow.within(time_spent(reply, now), batch.began, now),
    )


def _reason(reply: Reply, at: int) -> str:
    result = reply.outcome[at] if isinstance(reply.outcome, list) else reply.outcome
    if isinstance(result, HoldfastError):
        return result.reason.name
    return Reason(result.error).name if isinstance(result, OpResult) and result.error else ""


def _parts_of(entry: EntryTimes, until: float) -> slow.Parts:
    """Splits an entry's time into queue, disk and quorum.

    The leader's disk and the followers work at the same time, and the overlap is attributed to the disk.
    """
    committed = min(entry.committed_at or until, until)
    durable = min(entry.durable_at or committed, committed)
    return [(slow.QUEUE, entry.proposed_at), (slow.DISK, durable), (slow.QUORUM, committed)]


def refusable(data: Sequence[bytes], decoded: Sequence[Op | DecodeError]) -> list[Op]:
    """Returns the operations to pass to `Batch.refuse`. An invalid one keeps only its sequence number."""
    return [
        op if isinstance(op, Op) else Op(messages.sequences_of((encoded,))[0], 0, b"")
        for encoded, op in zip(data, decoded, strict=True)
    ]
