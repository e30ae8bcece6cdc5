"""Gives operations their identity and takes each from its first attempt to its outcome.

Invariants:

- Every attempt sends the same fields under the same (session, sequence), so a shard recognises a write that
  it has already applied.
- `answered_below` never passes a write whose caller does not have its outcome yet.
- An operation is *refused* only if every attempt was. One attempt in doubt makes it *unknown*.
- Every call ends by its deadline. One timer for all calls ensures this.
- A forked process cannot use the session.

If a shard splits, merges or moves during an operation, the old group's answer names its successors. The
operation is sent to them in the same turn of the event loop.

The meaning of operations is in `client.py`, the connections are in `session.py`.
See docs/design/client-session.md.
"""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final

from holdfast._process import fork_guard
from holdfast._process.elapsed import elapsed_ms, wall_ahead_ms
from holdfast._session.call import SESSION, WRITE, Answer, Call, HedgedRead
from holdfast._session.cluster_identity import ClusterIdentity
from holdfast._session.connection_failures import ConnectionFailures
from holdfast._session.deadlines import Deadlines
from holdfast._session.map_refresh import MapRefresh
from holdfast._session.retry_queue import RetryQueue
from holdfast._session.router import Router
from holdfast._session.session_log import SessionLog
from holdfast._session.streams.stream import NodeStream
from holdfast._session.streams.stream_pool import StreamPool
from holdfast._shared import retry
from holdfast._shared.link.group_clocks import GroupClocks
from holdfast._shared.network.channels import Channels
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason, error
from holdfast.shardmap import Shard, ShardMap
from holdfast.token import Token
from holdfast.types import Level, Outcome

CONNECT_PAUSE_S: Final = 0.25  # between two searches for replicas without a stream
REENCODE_S_MIN: Final = 0.02  # with less time left, a write is not encoded again
LINEARIZABLE: Final = int(Level.LINEARIZABLE)


class Dispatcher:
    """The part of `Session` that routes and retries calls."""

    def __init__(
        self, token: Token | None, channels: Channels | None, make_stream: Callable[[str], NodeStream]
    ) -> None:
        fork_guard.start_grpc()
        self.process = fork_guard.OwnerProcess()
        self.id = os.urandom(16)
        self.token = token or Token()
        self.token_full = False  # the token has no more room: SESSION reads become LINEARIZABLE
        self.router = Router(int.from_bytes(self.id[:4]))
        self.channels = channels or Channels()
        self.closed = False
        self._identity = ClusterIdentity()
        self._loop = asyncio.get_running_loop()
        self._sequence = 0
        self._writes: dict[int, Call] = {}  # unfinished, by sequence
        self._reads: dict[int, Call] = {}
        self._group_clocks = GroupClocks(wall_ahead_ms())
        self._tasks: set[asyncio.Task[None]] = set()
        self.streams = StreamPool(self.router, self.channels, self.spawn, make_stream)
        self._map_refresh = MapRefresh(self.streams, self.channels, self)
        self._retry_queue = RetryQueue(self._loop, self._route_all)
        self._budget = retry.RetryBudget()
        self.log = SessionLog(lambda: [*self._writes.values(), *self._reads.values()])
        self._random = random.Random(self.id)
        self._deadlines = Deadlines((self._writes, self._reads), self._expire)
        self._connect_at = 0.0
        self._failures = ConnectionFailures(self.channels, self.spawn, self.log)

    def check_usable(self) -> None:
        """Raises HoldfastError (refused) if the session is closed or belongs to another process."""
        if self.closed:
            raise error(Reason.STOPPED, "the client is closed")
        self.process.check()

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs `work` in the background. It is cancelled when the session closes."""
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    # ---- submitting ----

    def submit(
        self,
        namespace: str,
        where: bytes,
        key: bytes,
        kind: wire.Kind,
        level: int,
        timeout_s: float,
        *,
        is_place: bool = False,
        paced: bool = False,
    ) -> asyncio.Future[Answer]:
        """Starts an operation and returns the future of its answer.

        `where` routes it: a key, whose place is computed for each attempt from the current map; or, with
        is_place, the place itself. paced: see `Call.paced`.
        """
        if self.closed or self.process.forks != fork_guard.count:
            self.check_usable()
        now = self._loop.time()
        if self.token_full and level == SESSION:
            level, kind = Level.LINEARIZABLE, wire.as_linearizable(wire.encoded(kind))
        self._sequence = sequence = self._sequence + 1
        table = self._reads if level else self._writes
        deadline = now + timeout_s
        call = Call(self._loop, sequence, namespace, where, key, kind, level, now, deadline, table, is_place)
        call.paced = paced
        table[sequence] = call
        if deadline < self._deadlines.next_at:
            self._deadlines.arm(deadline)
        if not (self._retry_queue.retried_writes and level == WRITE and self._retry_queue.block(call)):
            self._route(call, now)
        return call

    def next_sequence(self) -> int:
        self._sequence += 1
        return self._sequence

    def prepare(
        self, namespace: str, where: bytes, key: bytes, kind: wire.Kind, level: int, timeout_s: float
    ) -> tuple[Call, NodeStream] | None:
        """Starts a call that its caller sends itself, to the node of the stream. None: use `submit`.

        It does not touch the event loop. The caller removes the call from its table, or gives it to `adopt`.
        """
        shard, now = self.router.map.locate(namespace, where), self._loop.time()
        if shard is None or self.closed or self.token_full or self._writes or self._reads:
            return None
        is_weak = level > LINEARIZABLE
        if is_weak and now >= self._connect_at:
            return None
        stream = self.streams.by_node.get(
            (self.router.reader_of if is_weak else self.router.leader_of)(shard, now)
        )
        if stream is None or not (stream.is_direct and stream.ready):
            return None
        table = self._reads if level else self._writes
        call = Call(
            self._loop, self.next_sequence(), namespace, where, key, kind, level, now, now + timeout_s, table
        )
        call.node, call.group = stream.node, shard.group
        if not level:
            call.not_after = int(self._group_clocks.stamp_at(shard.group, elapsed_ms() + 1000 * timeout_s))
        table[call.sequence] = call
        if (
            call.sequence != self._sequence
        ):  # a signal handler has made a call, which did not know of this one
            del table[call.sequence]
            return None
        return call, stream

    def adopt(self, call: Call, stream: NodeStream, failure: HoldfastError | None) -> None:
        """Continues a prepared call after its attempt has failed. failure None: nothing was sent."""
        if call.deadline < self._deadlines.next_at and not self.closed:
            self._deadlines.arm(call.deadline)
        if failure is None:
            self._route_all((call,))
        else:
            self.on_failure(call, stream, failure)

    def _shard_of(self, call: Call) -> Shard | None:
        known = self.router.map
        return (known.at if call.is_place else known.locate)(call.namespace, call.where)

    def _route(self, call: Call, now: float) -> None:
        """Gives the call to the stream of the node that should answer it."""
        known = self.router.map
        shard = (
            known.at(call.namespace, call.where)
            if call.is_place
            else known.locate(call.namespace, call.where)
        )
        if shard is None:
            unknown = retry.FailedAttempt(Reason.UNKNOWN_NAMESPACE, Outcome.REFUSED)
            self._retry_or_fail(call, self.router.missing(call.namespace), unknown)
            return
        if call.level > LINEARIZABLE:
            node = self.router.reader_of(shard, now, call.tried)
            if now >= self._connect_at:
                self._connect_at = now + CONNECT_PAUSE_S
                self.streams.connect(self.router.unconnected(self.router.map.shards, now))
        else:
            node = self.router.leader_of(shard, now, call.tried)
        call.node = node
        call.group = shard.group
        stream = self.streams.by_node.get(node)
        if stream is None:
            stream = self.streams.open(shard.address_of(node) or shard.replicas[0].address, node)
        if not stream.ready:
            stream.backlog.append(call)
            return
        if not (call.level or call.not_after):
            call.not_after = int(
                self._group_clocks.stamp_at(call.group, elapsed_ms() + 1000 * (call.deadline - now))
            )
        stream.push(call, now)

    def _route_all(self, calls: Iterable[Call]) -> None:
        now = self._loop.time()
        for call in calls:
            if not call.done() and not self.closed:
                self._route(call, now)

    # ---- failed attempts ----

    def on_failure(self, call: Call | HedgedRead, stream: NodeStream, failure: HoldfastError) -> None:
        """Learns from a failed attempt where shard and leader are, then retries the call or ends it."""
        if call.done() or isinstance(call, HedgedRead):
            call.table.pop(call.sequence, None)
            return
        now = self._loop.time()
        if failure.reason is Reason.UNAUTHENTICATED and self.channels.has_newer_token(stream.address):
            stream.abandon("the API token has changed")
            failure = error(Reason.STOPPED, failure.message)
        call.frame = None
        call.tried |= 1 << stream.node
        if failure.shards and failure.reason is not Reason.BUSY:  # BUSY: an undecided merge
            self.learn_shards(failure.shards)
        place = call.where if call.is_place else self.map.units_of(call.namespace).placed(call.where)
        shard = self.map.at(call.namespace, place)
        has_hint = node_is_behind = False
        if call.level == WRITE and self._reencode(call, failure, now):
            return
        if shard is not None and shard.group != call.group:
            # The failure concerns a group that has ended. It means nothing for the group that replaced it.
            call.tried = 0
            has_hint = failure.reason in {Reason.WRONG_SHARD, Reason.NOT_LEADER}
        elif shard is not None:
            if call.level > LINEARIZABLE:
                self.router.refused_read(shard, stream.node, now)
            if failure.reason is Reason.CROSS_SHARD or self.router.may_have_moved(failure, shard):
                self.refresh_map()  # the caller plans its next request with the map, or the leader has moved
            has_hint = self.router.learn_from_failure(failure, shard, stream.node, now)
            older = (known for known in failure.shards if known.group < shard.group)
            node_is_behind = any(place in known.range for known in older)
        attempt = retry.FailedAttempt(
            failure.reason,
            failure.outcome,
            failure.retry_after_ms,
            has_hint=has_hint,
            has_untried=shard is not None and self.router.has_untried(shard, now, call.tried),
            is_new_group=shard is not None and self.router.is_new_group(shard, now),
            is_merging=failure.reason is Reason.BUSY and bool(failure.shards),
            node_is_behind=node_is_behind,
        )
        self._retry_or_fail(call, failure, attempt)

    def _reencode(self, call: Call, failure: HoldfastError, now: float) -> bool:
        """Encodes a write again and retries it, if the old bytes had no effect and never will. True: it did.

        There are two such cases:

        - Its not_after was computed from a wrong clock, which had stepped or was only estimated. The answer
          has corrected the clock.
        - It is a transaction that only reads. Its first answer was lost and is no longer stored.

        An attempt in doubt may have taken effect, unless the operation only reads: it gets a new sequence.
        """
        not_kept = failure.reason is Reason.PREVIOUS_NOT_KEPT
        if not (not_kept or retry.has_wrong_time(failure)) or call.deadline - now < REENCODE_S_MIN:
            return False
        if not_kept or call.in_doubt:
            if not wire.only_reads(call.kind):
                return False
            del self._writes[call.sequence]
            call.sequence = self.next_sequence()
            self._writes[call.sequence] = call
            call.in_doubt = False
        call.not_after = 0
        call.attempts += 1
        pause = 0.0 if call.attempts == 1 else retry.backoff_ms(call.attempts, self._random.random()) / 1000
        self._retry_queue.add(call, pause)
        return True

    def _retry_or_fail(self, call: Call, failure: HoldfastError, attempt: retry.FailedAttempt) -> None:
        now = self._loop.time()
        is_write = call.level == WRITE
        call.attempts += 1
        call.redirects = call.redirects + 1 if attempt.has_hint else 0
        call.last_failure = failure
        if is_write and failure.outcome is Outcome.UNKNOWN:
            call.in_doubt = True
        replaced = self._identity.replacement_error
        if not self.streams.ready() and (gone := replaced(self.token, self.router.nodes)):
            self._fail(call, gone)
            return
        decision = retry.decide(
            attempt._replace(is_write=is_write, redirects=call.redirects),
            attempt=call.attempts,
            elapsed_ms=1000 * (now - call.started),
            remaining_ms=1000 * (call.deadline - now),
            jitter=self._random.random(),
            budget=self._budget,
        )
        if isinstance(decision, retry.GiveUp):
            self._fail(call, failure)
            return
        # The node that refused a call for a new group may know less than this session.
        if isinstance(decision, retry.RetryWithNewMap) and not (attempt.is_new_group and failure.shards):
            self.refresh_map()
        if not attempt.has_untried and not isinstance(decision, retry.RetrySameNode):
            call.tried = 0  # every replica was asked: start over
        self.log.retried(failure)
        # Through the queue even without a pause, so that calls that failed together are sent together.
        self._retry_queue.add(call, decision.after_ms / 1000, has_hint=attempt.has_hint)

    def _fail(self, call: Call, failure: HoldfastError) -> None:
        """Ends the call with an error that has the operation's final outcome."""
        call.table.pop(call.sequence, None)
        if call.done():
            return
        call.set_exception(failure.under(call.final_outcome(failure)))

    def _expire(self, call: Call) -> None:
        self._fail(call, call.deadline_error(str(self._failures)))

    # ---- the shard map ----

    @property
    def map(self) -> ShardMap:
        """The shard map, as far as this session knows it."""
        return self.router.map

    def refresh_map(self) -> None:
        """Fetches the shard map in the background."""
        if not self.closed:
            self._map_refresh.ask()

    def learn_map(self, newer: ShardMap) -> None:
        """Takes over a map that a node has sent, unless the known one is newer."""
        fresh = self.router.learn_map(newer, self._loop.time())
        self.log.new_map(self.router.map, fresh)
        self._map_changed(fresh)

    def learn_shards(self, shards: Iterable[Shard]) -> None:
        """Adds map entries that an answer named."""
        self._map_changed(self.router.learn_shards(shards, self._loop.time()))

    def _map_changed(self, fresh: tuple[Shard, ...]) -> None:
        """Connects to the nodes of new groups before an operation needs them."""
        if fresh:
            self.streams.connect(self.router.unconnected(fresh, self._loop.time()))
            living = {shard.group for shard in self.router.map.shards}
            self._group_clocks.replace_groups([shard.group for shard in fresh], living)
        self._route_all(self.streams.follow_moves())
        self.streams.close_departed_later()

    def note_connection_failure(self, what: str) -> None:
        """Remembers a connection failure for the message of a later deadline error."""
        self._failures.latest = what
