"""Carries out a unary call, on this node or another one, and retries it until its deadline.

Any node accepts any call. An attempt goes to the local replica or to another node (peer_calls.py).
Redirects (NOT_LEADER, WRONG_SHARD) are followed, unresponsive nodes are skipped, and once all replicas have
failed the search starts again.

Every write has an identity (session, sequence): the caller's request id, or one from this node's own
session. A shard applies each identity once, so a write can be retried after an unknown outcome.

Invariants: a write fails as REFUSED only if every attempt was refused. Its bytes do not change after an
attempt with an unknown outcome. A call that was forwarded by another node is not forwarded again.
"""

from __future__ import annotations

import asyncio
import os
from typing import Any, NamedTuple

from holdfast.errors import HoldfastError, Reason, error
from holdfast.shardmap import Shard as MapEntry
from holdfast.token import Token
from holdfast.types import Level, Outcome
from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types

from holdfast_node import limits
from holdfast_node.cache.encoding.bounds import DecodeError
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.op import SCAN, Op
from holdfast_node.cache.sessions import value_bytes
from holdfast_node.node.forwarder import was_forwarded
from holdfast_node.requests.answers import client_result
from holdfast_node.requests.caller import Caller
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.peer_links import PeerCalls
from holdfast_node.rpc import convert
from holdfast_node.rpc.cache.unary import Asked
from holdfast_node.rpc.unary.answer_room import hold_answer, read_one, set_aside
from holdfast_node.shard.shard import Shard
from holdfast_node.shard.writes import Outcomes

# Temporary: an election, a reshape, a node that shuts down. Another replica, or a later attempt, may succeed.
_TEMPORARY = frozenset((Reason.NOT_LEADER, Reason.WRONG_SHARD, Reason.LEADERSHIP_LOST, Reason.STOPPED))
# Another replica may succeed. If none does, the call fails without waiting for its deadline.
_LASTING = frozenset((Reason.NO_QUORUM, Reason.LAGGING, Reason.DISK_FULL))
# Between rounds of attempts; doubles up to the maximum.
PAUSE_S = 0.01
PAUSE_S_MAX = 0.1
# A call fails with NO_QUORUM when no replica has responded for this long.
UNRESPONSIVE_S = 2.0
# How long a forwarded call waits for a reshape to finish.
RESHAPE_PATIENCE_S = 1.0
# The response is sent this long before the caller's deadline, so that the caller learns the outcome.
MARGIN_S = 0.05
MARGIN_SHARE = 0.1
RESTAMPS_MAX = 2
# Used in place of an address: the local replica.
LOCAL = ""
# Used in place of an address: some replica, not known which.
ANY_REPLICA = "?"


class Answered(NamedTuple):
    """A successful call: who answered, and the result."""

    header: pb.Header
    result: pb.Result


class _Place(NamedTuple):
    """The shard of an operation. shard: the local replica, if there is one."""

    shard: Shard | None
    entry: MapEntry
    op: Op


class _Round:
    """One attempt at each replica, and what they answered.

    Attributes:
        tried: addresses of replicas that refused or did not answer.
        leader: the leader named by the last refusal; empty: not known.
        candidates: replicas that may succeed soon: leaders named by refusals, or ANY_REPLICA.
        lasting: refusals with a lasting reason, by address.
    """

    __slots__ = ("candidates", "lasting", "leader", "tried")

    def __init__(self) -> None:
        self.tried: set[str] = set()
        self.leader = ""
        self.candidates: set[str] = set()
        self.lasting: dict[str, HoldfastError] = {}

    def final_refusal(self) -> HoldfastError | None:
        """The lasting refusal to fail with; None if there is none, or if another replica may succeed soon."""
        if self.lasting and self.candidates <= self.lasting.keys():
            return next(reversed(self.lasting.values()))
        return None


class _Call:
    """The state of one call."""

    __slots__ = (
        "asked",
        "began",
        "caller",
        "context",
        "deadline",
        "forwarded",
        "in_doubt",
        "is_write",
        "last_refusal",
        "moved_to",
        "restamps",
        "round",
        "rounds",
        "session",
        "token",
        "unresponsive_since",
    )

    def __init__(
        self, asked: Asked, session: bytes, now: float, timeout_s: float, context: Any, caller: Caller
    ) -> None:
        self.caller = caller
        self.asked = asked
        self.context = context
        self.session = session
        self.token: Token | None = None  # of a SESSION read
        self.is_write = asked.operation.WhichOneof("kind") not in {"get", "scan"}
        self.forwarded: bool | None = None
        self.began = now
        self.deadline = now + timeout_s - min(MARGIN_S, MARGIN_SHARE * timeout_s)
        self.in_doubt = False  # an attempt had an unknown outcome
        self.last_refusal: HoldfastError | None = None
        self.restamps = 0
        self.moved_to: MapEntry | None = None  # the newer shard that a refusal named
        self.unresponsive_since: float | None = None
        self.round = _Round()
        self.rounds = 0

    @property
    def may_forward(self) -> bool:
        """Whether the call may go to another node. Most calls never need to know, and metadata cost time."""
        if self.forwarded is None:
            self.forwarded = was_forwarded(self.context.invocation_metadata())
        return not self.forwarded


class Unary:
    """See the module docstring."""

    def __init__(self, served: NodeContext, peers: PeerCalls) -> None:
        self._served = served
        self._peers = peers
        self._session = os.urandom(limits.SESSION_ID_BYTES)
        self._sequence = 0
        self._under_way: dict[int, None] = {}  # sequences of this node's own session, ascending

    async def ask(
        self, asked: Asked, timeout_s: float, context: Any, caller: Caller | None = None
    ) -> Answered:
        """Returns the first success. Raises HoldfastError; its outcome covers all attempts."""
        caller = caller or self._served.caller(context)
        if self._served.gate.is_active:
            caller.enter(asked.namespace)
        call = _Call(asked, asked.session or self._session, self._served.now(), timeout_s, context, caller)
        if asked.token is not None:
            call.token = convert.token_of(asked.token, self._served.cluster_id, self._served.incarnation)
        if not call.is_write or asked.session:
            return await self._until_done(call)
        self._sequence = sequence = asked.operation.sequence = self._sequence + 1
        self._under_way[sequence] = None
        try:
            return await self._until_done(call)
        finally:
            del self._under_way[sequence]

    async def _until_done(self, call: _Call) -> Answered:
        while True:
            place = self._locate(call)
            address = self._choose(call, place)
            try:
                if address != LOCAL:
                    return await self._remotely(call, address, place.entry)
                return await self._locally(call, place)
            except HoldfastError as problem:
                failure = problem.with_traceback(None)  # or this frame would wait for the garbage collector
            await self._retry(call, place, address, failure)

    # ---- choosing a replica ----------------------------------------------------------------

    def _locate(self, call: _Call) -> _Place:
        """Finds the shard by the current map or a newer redirect. Raises the final error."""
        namespace, operation = call.asked.namespace, call.asked.operation
        routing = self._served.routing
        units = routing.hashed_by(namespace)
        convert.say_places(operation, units)
        if call.is_write and not operation.not_after_ms:
            operation.not_after_ms = 1  # a placeholder for the decoder; `_stamp` sets it
        try:
            op = _decoded(operation.SerializeToString(), units)
            if self._served.gate.is_active:
                call.caller.check(namespace, op, self._served.key_offset(namespace))
            found = routing.locate_operation(namespace, op, whole=op.kind != SCAN)
            if isinstance(found, HoldfastError) and not (found.reason is Reason.WRONG_SHARD and found.shards):
                raise found
        except HoldfastError as problem:
            raise self._final(call, problem) from None
        place = (
            _Place(None, found.shards[0], op)
            if isinstance(found, HoldfastError)
            else _Place(found, found.entry, op)
        )
        moved_to = call.moved_to
        if moved_to is not None and moved_to.group > place.entry.group:
            return _Place(routing.group(moved_to.group), moved_to, op)
        return place

    def _choose(self, call: _Call, place: _Place) -> str:
        """The address for the next attempt."""
        if call.is_write and call.last_refusal is None and (leader := self._other_leader(place.shard)):
            return leader if call.may_forward else LOCAL
        if (place.shard is not None and LOCAL not in call.round.tried) or not call.may_forward:
            return LOCAL
        return next(iter(self._others(call, place)), LOCAL)

    def _other_leader(self, shard: Shard | None) -> str:
        """The address that the local replica would name in its refusal, if that node seems alive."""
        served = self._served
        if shard is None or shard.moved or served.closing or shard.leader in (None, served.node):
            return ""
        address = served.address_of(node := shard.leader or 0)
        return address if served.is_connected(node) and not self._peers.is_unresponsive(address) else ""

    def _others(self, call: _Call, place: _Place) -> list[str]:
        """Addresses of remote replicas not yet tried in this round, the likely leader first.

        Replicas that were unresponsive a moment ago are included only if no other replica has responded.
        """
        served, shard, entry, current = self._served, place.shard, place.entry, call.round
        leader = (shard.leader if shard is not None else entry.leader) or 0
        nodes = [replica.node for replica in entry.replicas if replica.node != served.node]
        nodes.sort(key=lambda node: (not served.is_connected(node), node != leader))
        known = [served.address_of(node) or entry.address_of(node) or "" for node in nodes]
        excluded = current.tried | {""}
        left = [address for address in dict.fromkeys((current.leader, *known)) if address not in excluded]
        responsive = [address for address in left if not self._peers.is_unresponsive(address)]
        return responsive if responsive or current.candidates or current.lasting else left

    # ---- attempts ----------------------------------------------------------------

    async def _locally(self, call: _Call, place: _Place) -> Answered:
        if place.shard is None:
            nodes = ", ".join(str(replica.node) for replica in place.entry.replicas)
            message = f"this node does not serve the key; nodes {nodes} do"
            raise error(Reason.WRONG_SHARD, message, shards=(place.entry,))
        if self._served.closing:
            raise error(Reason.STOPPED, "the node is shutting down")
        if call.is_write:
            return await self._write(call, place.shard)
        return await self._read(call, place.shard, place.op)

    async def _remotely(self, call: _Call, address: str, entry: MapEntry) -> Answered:
        served = self._served
        served.traffic.forwarded += 1
        now = served.now()
        if call.is_write:
            stamp_ms = self._peers.clocks.stamp_at(entry.group, 1000 * now)
            self._stamp(call, served.wall_ms() if stamp_ms is None else int(stamp_ms))
        request = pb.StreamRequest(
            namespace=call.asked.namespace,
            operations=[call.asked.operation],
            token=call.asked.token,
            answered_below=self._answered_below(call),
            timeout_ms=max(1, int(1000 * (call.deadline - now))),
            forwarded_for=call.caller.vouched(),  # the next node may already have rights on
        )
        answers, result = await self._peers.ask(
            address, call.session, request, deadline=call.deadline, is_write=call.is_write
        )
        if not call.is_write:
            hold_answer(result.ByteSize(), served.now(), call.context)
        header = pb.Header(
            node=answers.node,
            level=answers.level,
            applied_index=answers.applied_index,
            age_ms=answers.age_ms if answers.HasField("age_ms") else None,
            token=types.Token(
                cluster_id=served.cluster_id, entries=[answers.token], incarnation=served.incarnation
            ),
            stamp_ms=answers.stamp_ms,
        )
        return Answered(header, result)

    def _may_stamp(self, call: _Call) -> bool:
        """Whether not_after may change: only in this node's session, and while no outcome is unknown."""
        return call.is_write and not call.asked.session and not call.in_doubt

    def _stamp(self, call: _Call, now_ms: int) -> None:
        """Sets not_after to the call's deadline, by the clock of the shard's group."""
        if self._may_stamp(call):
            left_s = max(0.0, call.deadline - self._served.now())
            call.asked.operation.not_after_ms = now_ms + int(1000 * left_s)

    def _answered_below(self, call: _Call) -> int:
        """See StreamRequest.answered_below. Callers with request ids do not send one."""
        if call.asked.session or not call.is_write:
            return 0
        return next(iter(self._under_way))

    async def _write(self, call: _Call, shard: Shard) -> Answered:
        self._stamp(call, self._served.stamp_ms(shard))
        data = call.asked.operation.SerializeToString()
        future: asyncio.Future[tuple[Outcomes | HoldfastError, int]]
        future = asyncio.get_running_loop().create_future()

        def done(outcome: Outcomes | HoldfastError, applied_index: int) -> None:
            if not future.done():
                future.set_result((outcome, applied_index))

        op = _decoded(data, shard.entry.units)
        set_aside(shard, op, call.context)
        namespace = call.asked.namespace
        recording = call.caller.writing(namespace, [op], self._served.key_offset(namespace), done)
        shard.write(call.session, self._answered_below(call), [data], [op], call.deadline, *recording)
        outcome, applied_index = await future
        self._served.traffic.writes += 1
        if isinstance(outcome, HoldfastError):
            raise outcome
        result = outcome[0]
        if not isinstance(result, HoldfastError):
            result = client_result(op, result, value_bytes(result))
        header = self._header(shard, 0, applied_index, None)
        return Answered(header, convert.one_result(result, shard.entry.units))

    async def _read(self, call: _Call, shard: Shard, op: Op) -> Answered:
        answer = await read_one(shard, op, call.token, call.deadline, self._served.now(), call.context)
        self._served.traffic.reads += 1
        header = self._header(shard, answer.level, answer.applied_index, answer.age_ms)
        return Answered(header, convert.one_result(answer.results[0], shard.entry.units))

    def _header(self, shard: Shard, level: int, applied_index: int, age_ms: int | None) -> pb.Header:
        served = self._served
        return pb.Header(
            node=served.node,
            level=level or None,  # type: ignore[arg-type]
            applied_index=applied_index,
            age_ms=age_ms,
            token=convert.token_message(
                served.cluster_id, shard.token_entry(applied_index), served.incarnation
            ),
            stamp_ms=served.stamp_ms(shard),
        )

    # ---- retries ----------------------------------------------------------------

    async def _retry(self, call: _Call, place: _Place, address: str, failure: HoldfastError) -> None:
        """Returns when it is time for another attempt. Raises the final error if there is none."""
        now = self._served.now()
        if call.is_write and failure.outcome is Outcome.UNKNOWN:
            call.in_doubt = True
        if now >= call.deadline:
            raise self._final(call, _with_cause(failure, call.last_refusal))
        if not call.may_forward:
            if now - call.began > RESHAPE_PATIENCE_S or not _is_reshape(failure, place.shard):
                raise self._final(call, failure)
            await asyncio.sleep(PAUSE_S)
        elif failure.reason is Reason.TOO_LATE and self._may_stamp(call) and call.restamps < RESTAMPS_MAX:
            call.restamps += 1  # not_after came from another clock; the group's is known now
        elif failure.reason in _TEMPORARY or failure.reason in _LASTING or _is_merge(failure, place.shard):
            self._learn(call, place, address, failure)
            local_is_left = place.shard is not None and LOCAL not in call.round.tried
            if not local_is_left and not self._others(call, place):
                await self._next_round(call, failure)
        else:
            raise self._final(call, _with_cause(failure, call.last_refusal))
        call.last_refusal = failure

    def _learn(self, call: _Call, place: _Place, address: str, failure: HoldfastError) -> None:
        """Records a failed attempt and the redirect it contains."""
        current = call.round
        current.tried.add(address)
        if failure.reason in _LASTING:
            current.lasting[address] = failure
            if failure.reason is Reason.LAGGING and place.op.level == Level.SESSION:
                current.candidates.add(ANY_REPLICA)  # every replica catches up with a token
        elif failure.reason is Reason.NOT_LEADER and failure.leader:
            is_local = failure.leader == self._served.address_of(self._served.node)
            current.leader = "" if is_local else failure.leader
            current.candidates.add(LOCAL if is_local else failure.leader)
        elif failure.reason is not Reason.STOPPED:
            current.candidates.add(ANY_REPLICA)
        if failure.reason is Reason.WRONG_SHARD:
            start = _first_place(place.op)
            newer = (e for e in failure.shards if e.group > place.entry.group and start in e.range)
            moved_to = next(newer, None)
            if moved_to is not None:
                call.moved_to = moved_to
                call.round = _Round()

    async def _next_round(self, call: _Call, failure: HoldfastError) -> None:
        """Pauses after every replica has failed. Raises the final error when retrying is useless."""
        now, current = self._served.now(), call.round
        refusal = current.final_refusal()
        if refusal is not None:
            raise self._final(call, refusal)
        if current.candidates:
            call.unresponsive_since = None
        elif call.unresponsive_since is None:
            call.unresponsive_since = now
        elif now - call.unresponsive_since > UNRESPONSIVE_S:
            message = f"no replica of the shard responds; last error: {failure.message}"
            raise self._final(call, error(Reason.NO_QUORUM, message))
        pause_s = min(PAUSE_S * 2**call.rounds, PAUSE_S_MAX)
        if now + pause_s >= call.deadline:
            message = f"no replica succeeded within {call.deadline - call.began:.3g} s; last error: {failure}"
            raise self._final(call, error(Reason.DEADLINE, message))
        call.rounds = min(call.rounds + 1, 10)
        call.round = _Round()
        await asyncio.sleep(pause_s)

    def _final(self, call: _Call, failure: HoldfastError) -> HoldfastError:
        """The error for the caller, with an outcome that covers all attempts."""
        if not call.is_write:
            return failure.under(Outcome.REFUSED)
        if failure.outcome is None:  # PREVIOUS_NOT_KEPT: it took effect
            return failure
        if call.asked.session and failure.reason is Reason.TOO_LATE:
            message = f"{failure.message}; an earlier attempt under this request id may have taken effect"
            return error(failure.reason, message, outcome=Outcome.UNKNOWN)
        return failure.under(Outcome.UNKNOWN) if call.in_doubt else failure


def _with_cause(failure: HoldfastError, before: HoldfastError | None) -> HoldfastError:
    """The last attempt's failure. A plain DEADLINE also names the reason of the previous refusal."""
    if before is None or failure.reason is not Reason.DEADLINE:
        return failure
    message = f"{failure.message}; the attempt before it: {before}"
    return error(Reason.DEADLINE, message, outcome=failure.outcome)


def _is_merge(problem: HoldfastError, shard: Shard | None) -> bool:
    """Whether BUSY means that the shard is being merged, not that it is overloaded."""
    return problem.reason is Reason.BUSY and (
        bool(problem.shards) or (shard is not None and shard.moved is not None)
    )


def _is_reshape(problem: HoldfastError, shard: Shard | None) -> bool:
    """Whether the local replica refused because of a reshape, which takes some tens of ms."""
    if shard is None or problem.outcome is not Outcome.REFUSED:
        return False
    if problem.reason is Reason.NOT_LEADER:
        return not problem.leader
    return problem.reason is Reason.WRONG_SHARD or _is_merge(problem, shard)


def _first_place(op: Op) -> bytes:
    """The place of an operation's first key."""
    if op.range is not None:
        return op.range.start
    return op.key or next(iter(op.keys()))


def _decoded(data: bytes, units: Units | None) -> Op:
    try:
        return decode_operation(data, units)
    except DecodeError as problem:
        raise convert.refusal_of(problem) from None
