"""A client's session with a cluster: takes each operation from its first attempt to its outcome.

Invariants:

- Every attempt sends the same fields under the same (session, sequence), so a shard recognises a write that
  it has already applied. For devices, see `device_call.py`.
- `answered_below` never passes a write whose caller does not have its outcome yet.
- An operation is *refused* only if every attempt was. One attempt in doubt makes it *unknown*.
- Every call ends by its deadline. One timer for all calls ensures this.
- A forked process cannot use the session.

If a shard splits, merges or moves during an operation, the old group's answer names its successors. The
operation is sent to them in the same turn of the event loop.

An operation for a node without a stream goes to one that forwards it.

The meaning of operations is in `client.py`. See docs/internals/clients.md.
"""

from __future__ import annotations

import asyncio
import math
import random
import sys
from collections.abc import Coroutine, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final, NoReturn

from holdfast._process import fork_guard
from holdfast._session import unary
from holdfast._session.binding import CURRENT_BINDING, Binding
from holdfast._session.call import LINEARIZABLE, SESSION, WRITE, Answer, Call, Deadlines, Frame, HedgedRead
from holdfast._session.claims import Span
from holdfast._session.cluster_identity import ClusterIdentity, check_peer, origin_of, token_mismatch
from holdfast._session.connection_failures import ConnectionFailures
from holdfast._session.device_call import DeviceCall
from holdfast._session.forwarded_writes import ForwardedWrites
from holdfast._session.map_refresh import MapRefresh
from holdfast._session.retry_queue import RetryQueue
from holdfast._session.router import Router
from holdfast._session.seen import Seen, span_of
from holdfast._session.session_log import LOGGER, SessionLog
from holdfast._session.streams.stream import NodeStream
from holdfast._session.streams.stream_pool import StreamPool
from holdfast._shared import floor, retry, system
from holdfast._shared.following import Origin
from holdfast._shared.link import pacing
from holdfast._shared.link.direct_dial import DirectDialer
from holdfast._shared.link.group_clocks import GroupClocks
from holdfast._shared.network.channel_pool import BytesStream
from holdfast._shared.network.channels import Channels
from holdfast._shared.protocol import wire
from holdfast._shared.system import elapsed_ms, wall_ahead_ms
from holdfast.errors import HoldfastError, Reason, error
from holdfast.shardmap import Shard, ShardMap
from holdfast.token import Token
from holdfast.types import Level, Outcome, Served, ServedByLease, ServedDirectly, ServedDirectlyByLease
from holdfast.units import EVERYWHERE

if TYPE_CHECKING:
    from holdfast._session.tracing import Tracer


CONNECT_PAUSE_S: Final = 0.25  # between two searches for replicas without a stream
FIRST_PAUSE_S: Final = 0.15  # between two rounds over the endpoints, until the first connection
MISTAKE_PAUSE_S: Final = 1.0  # the pause after a configuration error; each round costs handshakes
CHECK_PAUSE_S_MIN: Final = 0.1  # between two rounds of `_check_addresses`; doubles up to the maximum
CHECK_PAUSE_S_MAX: Final = 2.0
REENCODE_S_MIN: Final = 0.02  # with less time left, a write is not encoded again
POLICY_VALID_S: Final = 60.0
THROTTLE_GRACE_MS: Final = 750  # see StreamResponse.throttled
PACED_SHARE: Final = 0.2
"""The share of its timeout after which a paced call that hits a limit stops retrying.

The call then goes back to its bulk operation, which retries it. If all such calls kept trying, the node would
answer ever more slowly, and writes would end with an unknown outcome.
"""
_SERVED: Final = ((Served, ServedByLease), (ServedDirectly, ServedDirectlyByLease))
_LEVELS: Final = {0: Level.LINEARIZABLE} | {int(level): level for level in Level}


def _tracer() -> Tracer | None:
    """Returns a tracer if the program has imported OpenTelemetry, or else None."""
    if sys.modules.get("opentelemetry.trace") is None:
        return None
    try:
        from holdfast._session.tracing import Tracer

        return Tracer()
    except Exception as exc:  # noqa: BLE001 - any version may be there, and the client must work with it
        LOGGER.warning("calls are not traced: the program's OpenTelemetry cannot be used (%r)", exc)
        return None


class Session:
    """One client's session with a cluster. Create it in the event loop that will use it."""

    def __init__(self, name: str = "", token: Token | None = None, channels: Channels | None = None) -> None:
        self.process = fork_guard.OwnerProcess()
        self.id = system.random_bytes(16)
        self.seen = Seen(token or Token())
        self.router = Router(int.from_bytes(self.id[:4]))
        self.channels = channels or Channels()
        self.channels.check_peer = self._check_peer
        self.closed = False
        self.binding: Binding | None = None  # applies to all calls, and overrides CURRENT_BINDING
        self.tracer = _tracer()
        self._identity = ClusterIdentity()
        self._address_checks: asyncio.Task[None] | None = None
        self._loop = asyncio.get_running_loop()
        self._sequence = 0
        self._writes: dict[int, Call] = {}  # unfinished, by sequence
        self._reads: dict[int, Call] = {}
        self._group_clocks = GroupClocks(wall_ahead_ms())
        self._tasks: set[asyncio.Task[Any]] = set()
        self._throttled_until_ms = -math.inf
        self._heard_ms: dict[tuple[int, bool], float] = {}  # by group, and whether it was a write
        self._any_message = asyncio.Event()  # see `ping`
        self.streams = StreamPool(self.router, self.channels, self.spawn, self._make_stream)
        self._map_refresh = MapRefresh(self.streams, self.channels, self)
        self._retry_queue = RetryQueue(self._loop, self._route_all)
        self._forwarded = ForwardedWrites(self._route_all)
        self._budget = retry.RetryBudget()
        self.log = SessionLog(lambda: [*self._writes.values(), *self._reads.values()])
        self._random = random.Random(self.id)
        self._deadlines = Deadlines((self._writes, self._reads), self._expire)
        self._connect_at = 0.0
        self._failures = ConnectionFailures(self.channels, self.spawn, self.log, self._route_early_calls)
        self._name = name
        self._never_evicts_until: dict[str, float] = {}
        self._stored: dict[str, tuple[bytes, ...]] = {}
        self._stored_epoch = 0
        self._dialer = DirectDialer(self.channels)
        self._closing: asyncio.Task[None] | None = None

    @property
    def token(self) -> Token:
        """The token built from the session's own answers. It also names the cluster and its incarnation."""
        return self.seen.token

    @property
    def origin(self) -> Origin:
        """The cluster that the session belongs to, once it has connected."""
        return self.seen.origin

    # ---- life cycle ----

    def start(self, endpoints: Sequence[str], source: str = "") -> None:
        """Starts connecting in the background. `source` names the origin of the endpoints in errors."""
        self.streams.endpoints = self._identity.endpoints = endpoints
        self._failures.begin(endpoints, source)
        self.spawn(self._connect_first())

    async def _connect_first(self) -> None:
        has_connected = self._failures.first_connection.is_set
        while not has_connected():
            await self.streams.try_each_endpoint(has_connected)
            pause_s = MISTAKE_PAUSE_S if self._failures.mistake() else FIRST_PAUSE_S
            await asyncio.sleep(pause_s * random.uniform(0.5, 1.0))

    @property
    def has_connected(self) -> bool:
        """Whether a node has ever answered. Until then the shard map is unknown."""
        return self._failures.first_connection.is_set()

    async def wait_for_cluster(self, timeout_s: float | None) -> None:
        """Waits for the first connection.

        Raises HoldfastError (refused) on a timeout or a configuration mistake.
        """
        if not self.has_connected:
            await self._failures.wait_for_first(timeout_s)

    def _route_early_calls(self) -> None:
        """Sends the calls that waited for the first connection, or fails them on a configuration error."""
        self._route_all([*self._writes.values(), *self._reads.values()])

    async def close(self) -> None:
        """Ends all streams. Unfinished writes that were sent fail as unknown, all other calls as refused."""
        self.closed = True
        if self.process.is_inherited:
            return  # the connections belong to the parent process, which continues to use them
        self._deadlines.cancel()
        self.streams.clear()
        self.log.close()
        self._failures.close()
        for task in list(self._tasks):
            task.cancel()
        try:
            await asyncio.gather(*self._tasks, return_exceptions=True)
        finally:
            for call in [*self._writes.values(), *self._reads.values()]:
                self._fail(call, error(Reason.STOPPED, "the client was closed"))
            await self.channels.close()

    def close_soon(self) -> None:
        """Closes the session in the background, for a client that was garbage-collected."""
        if not self.closed:
            self._closing = self._loop.create_task(self.close())

    def check_usable(self) -> None:
        """Checks that the session is open and belongs to this process, or raises HoldfastError (refused)."""
        if self.closed:
            raise error(Reason.STOPPED, "the client is closed")
        self.process.check()

    def spawn[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Runs `work` in the background. It is cancelled when the session closes."""
        task = self._loop.create_task(work, context=self.tracer.background() if self.tracer else None)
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
        make: type[Call] = Call,
    ) -> asyncio.Future[Answer]:
        """Starts an operation and returns the future of its answer.

        The operation is routed by `where`. That is a key, whose place is computed from the current map for
        each attempt, or the place itself if `is_place` is set. `paced` sets `Call.paced`, and `make` is the
        class of the call to create.
        """
        if self.closed or self.process.forks != fork_guard.count():
            self.check_usable()
        now = self._loop.time()
        self._sequence = sequence = self._sequence + 1
        table = self._reads if level else self._writes
        deadline = now + timeout_s
        call = make(self._loop, sequence, namespace, where, key, kind, level, now, deadline, table, is_place)
        call.paced = paced
        if (binding := self.binding or CURRENT_BINDING.get()) is not None:
            call.bind(binding)
        if self.tracer is not None:
            self.tracer.follow(call)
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
        """Prepares a call that the caller sends itself, and returns it with the target node's stream.

        Returns None if the caller must use `submit` instead. This method does not touch the event loop. The
        caller either removes the call from its table or passes it to `adopt`.
        """
        shard, now = self.router.map.locate(namespace, where), self._loop.time()
        if shard is None or self.closed or self._writes or self._reads or CURRENT_BINDING.get():
            return None
        if level == SESSION and (self.seen.is_full or self.seen.is_claimed(Span(*shard.span()))):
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
        call.places = shard.range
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
        """Takes over a prepared call whose attempt failed, or was never sent if `failure` is None."""
        if call.deadline < self._deadlines.next_at and not self.closed:
            self._deadlines.arm(call.deadline)
        if self.tracer is not None:
            self.tracer.follow(call)
        if failure is None:
            self._route_all((call,))
        else:
            self.on_failure(call, stream, failure)

    def _shard_of(self, call: Call) -> Shard | None:
        known = self.router.map
        return (known.at if call.is_place else known.locate)(call.namespace, call.where)

    def _route(self, call: Call, now: float) -> None:
        """Gives the call to the stream of the node that should answer it."""
        if call.binding is not None:
            call.origin = self.origin
            if self.has_connected and not call.binding.allows(call.origin):
                self._fail(call, call.binding.refusal())
                return
        known = self.router.map
        shard = (
            known.at(call.namespace, call.where)
            if call.is_place
            else known.locate(call.namespace, call.where)
        )
        if shard is None:
            self._route_without_shard(call)
            return
        if call.level == SESSION:
            self._prepare_session_read(call, shard)
        is_weak = call.level > LINEARIZABLE
        node = (
            self._reader_for(call, shard, now) if is_weak else self.router.leader_of(shard, now, call.tried)
        )
        call.node = node
        call.group = shard.group
        call.is_forwarded = False
        stream = self.streams.by_node.get(node)
        if stream is None or not stream.ready:
            stream = self._route_around(call, shard, now)
            if not stream.ready:
                stream.backlog.append(call)
                return
        has_turns = call.level == WRITE and (
            call.is_forwarded or self._forwarded.turns or type(call) is DeviceCall
        )
        if has_turns and call.key and not self._forwarded.may_send(call):
            return
        if not (call.level or call.not_after):
            call.not_after = int(
                self._group_clocks.stamp_at(call.group, elapsed_ms() + 1000 * (call.deadline - now))
            )
        stream.push(call, now)

    def _reader_for(self, call: Call, shard: Shard, now: float) -> int:
        """Chooses the node for a read that any replica may serve.

        A retry prefers a leader that is reached through forwarding, because after a refusal only the leader
        may be able to answer.
        """
        node = self.router.reader_of(shard, now, call.tried)
        if now >= self._connect_at:
            self._connect_at = now + CONNECT_PAUSE_S
            self.streams.connect(self.router.unconnected(self.router.map.shards, now))
        return (self.router.distant_leader(shard, now) or node) if call.attempts else node

    def _route_without_shard(self, call: Call) -> None:
        """Retries or fails a call whose shard is not in the map.

        Before the first connection, the call just waits.
        """
        if self.has_connected and not self.has_map_since(call.started):
            waited_s = self._loop.time() - call.started  # only a node can tell that the namespace is missing
            self.refresh_map()
            if not self.streams.ready():
                self.streams.connect(self.router.unconnected(self.map.shards, self._loop.time()))
            pause_s = min(max(waited_s, retry.BACKOFF_MS_MIN / 1000), retry.BACKOFF_MS_MAX / 1000)
            self._retry_queue.add(call, pause_s, has_hint=False)
        elif self.router.is_restricted and call.attempts < retry.NAMESPACE_ATTEMPTS:
            call.attempts += 1  # PERMISSION_DENIED is final, but the namespace or the permission may be new
            self.refresh_map()
            self._retry_queue.add(call, retry.BACKOFF_MS_MAX / 1000, has_hint=False)
        elif self.has_connected:
            self._retry_or_fail(call, self.router.missing(call.namespace))
        elif mistake := self._failures.mistake():
            self._fail(call, mistake)

    def _route_around(self, call: Call, shard: Shard, now: float) -> NodeStream:
        """Chooses a stream for a call whose node is not ready: another node's, or one still connecting."""
        router, node = self.router, call.node
        address = shard.address_of(node) or shard.replicas[0].address
        if not router.may_bypass(node, now):
            return self.streams.stream_to(node, address)
        own = self.streams.dial(node, address)
        if own is not None and own.is_awaited:
            if call.deadline - now >= pacing.HURRIED_S:
                return own
            self.stop_awaiting(own)  # so that this call does not overtake the waiting ones
        call.node = router.stand_in(shard, now, call.tried)
        call.tried |= 1 << node
        # While no leader is known, a replica can answer as well as the one that was chosen.
        call.is_forwarded = node == router.distant_leader(shard, now) or shard.address_of(call.node) is None
        return self.streams.by_node[call.node]

    def _prepare_session_read(self, call: Call, shard: Shard) -> None:
        """Records the key range that a SESSION read's token must cover.

        If no token can cover that range, the read becomes LINEARIZABLE.
        """
        call.places = shard.range if call.key else wire.scanned_places(call.kind, is_hashed=bool(shard.units))
        seen = self.seen
        if (seen.is_full or seen.claims) and seen.needs_leader(span_of(call.namespace, call.places)):
            call.make_linearizable()

    def _route_all(self, calls: Iterable[Call]) -> None:
        now = self._loop.time()
        for call in calls:
            if not call.done() and not self.closed:
                self._route(call, now)
                if call.failures and call.failures.silences > 1:  # one loss says nothing about the call
                    self._allow_for(call, call.failures.silences, now)

    def _allow_for(self, call: Call, silences: int, now: float) -> None:
        """Lets the call's node stay silent for longer, in case a large value is still in transit.

        This applies only to a node that connected after the call began. Any other node may have frozen
        together with the nodes where the call has already failed.
        """
        stream = self.streams.by_node.get(call.node)
        if stream is not None and stream.ready and stream.created_at > call.started:
            stream.liveness.allow_for(call, silences, now)
            call.add_done_callback(stream.liveness.end_allowance)

    # ---- failed attempts ----

    def on_failure(self, call: Call | HedgedRead, stream: NodeStream, failure: HoldfastError) -> None:
        """Updates the routing from a failed attempt's error, and then retries the call or fails it."""
        if call.done() or isinstance(call, HedgedRead):
            call.table.pop(call.sequence, None)
            return
        now = self._loop.time()
        # This applies to every reason, because a node that forwards makes attempts of its own.
        call.in_doubt |= call.level == WRITE and failure.outcome is Outcome.UNKNOWN
        if failure.reason is Reason.UNAUTHENTICATED and self.channels.has_newer_token(stream.address):
            stream.abandon("the API token has changed")
            failure = error(Reason.STOPPED, failure.message)
        call.frame = None
        call.tried |= 1 << stream.node
        if failure.shards and failure.reason is not Reason.BUSY:  # with BUSY, a merge is still undecided
            self.learn_shards(failure.shards)
        place = call.where if call.is_place else self.map.units_of(call.namespace).placed(call.where)
        shard = self.map.at(call.namespace, place)
        has_hint = node_is_behind = False
        if call.level == WRITE and self._reencode(call, failure, now):
            return
        if shard is not None and shard.group != call.group:
            # The failure concerns a group that has ended. It means nothing for the group that replaced it.
            call.tried = 0
            has_hint = failure.reason is Reason.WRONG_SHARD or failure.reason is Reason.NOT_LEADER
        elif shard is not None:
            has_hint = self._learn_from_failure(call, shard, stream.node, failure)
            older = (known for known in failure.shards if known.group < shard.group)
            node_is_behind = any(place in known.range for known in older)
        is_refused_for_token = call.level == SESSION and retry.may_be_behind_token(failure)
        if is_refused_for_token and self.seen.is_claimed(span_of(call.namespace, call.places)):
            call.make_linearizable()  # the claim may be false, and then no replica will ever reach it
        self._retry_or_fail(
            call,
            failure,
            has_hint=has_hint,
            has_untried=shard is not None and self.router.has_untried(shard, now, call.tried),
            is_new_group=shard is not None and self.router.is_new_group(shard, now),
            is_changing=failure.reason is Reason.BUSY and bool(failure.shards),
            node_is_behind=node_is_behind,
            lacks_replica=call.is_forwarded and shard is not None and not shard.address_of(stream.node),
        )
        if failure.reason is Reason.NO_QUORUM:
            self.streams.rebalance(stream.address)

    def _learn_from_failure(self, call: Call, shard: Shard, node: int, failure: HoldfastError) -> bool:
        """Updates the routing for the shard. Returns True if the error names a leader worth trying."""
        router, now = self.router, self._loop.time()
        if failure.reason is Reason.CROSS_SHARD or router.may_have_moved(failure, shard):
            self.refresh_map()  # the caller plans its next request with the map, or the leader has moved
        if call.is_forwarded:
            router.forwarding_failed(failure, shard)
            return False
        if call.level > LINEARIZABLE:
            router.refused_read(shard, node, now)
        has_hint = router.learn_from_failure(failure, shard, node, now)
        if not has_hint:
            # The leader has failed a moment ago, so no call waits for it. But it may have returned.
            self.streams.connect({r.node: r.address for r in shard.replicas if r.address == failure.leader})
        return has_hint

    def _reencode(self, call: Call, failure: HoldfastError, now: float) -> bool:
        """Re-encodes and retries a write that cannot succeed if resent unchanged. Returns whether it did.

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

    def _retry_or_fail(self, call: Call, failure: HoldfastError, **circumstances: bool) -> None:
        """Schedules a retry of the call or fails it, as `retry.Attempts.failed` decides."""
        is_write = call.level == WRITE
        if call.failures is None:
            call.failures = retry.Attempts(retry.DEFAULT, call.started, call.deadline, is_write, self._budget)
        call.attempts += 1
        now = self._loop.time()
        if retry.is_rate_limited(failure):
            self.on_throttled(min(2 * failure.retry_after_ms, 1000 * (call.deadline - now)))
        has_waited = now - call.started > PACED_SHARE * (call.deadline - call.started)
        if call.paced and has_waited and retry.is_rate_limited(failure) and not call.in_doubt:
            self._fail(call, failure)
            return
        decision = call.failures.failed(failure, now, self._random.random(), **circumstances)
        if isinstance(decision, retry.GiveUp):
            self._fail(call, call.failures.error())
            return
        # The node that refused a call for a new group may know less than this session.
        if isinstance(decision, retry.RetryWithNewMap) and not (
            circumstances.get("is_new_group") and failure.shards
        ):
            self.refresh_map()
        if not circumstances.get("has_untried") and not isinstance(decision, retry.RetrySameNode):
            call.tried = 0  # every replica was asked: start over
        self.log.retried(failure)
        # Through the queue even without a pause, so that calls that failed together are sent together.
        self._retry_queue.add(call, decision.after_ms / 1000, has_hint=circumstances.get("has_hint", False))

    def _fail(self, call: Call, failure: HoldfastError) -> None:
        """Ends the call with an error that has the operation's final outcome."""
        call.table.pop(call.sequence, None)
        if call.done():
            return
        call.set_exception(failure.under(call.final_outcome(failure)))

    def _expire(self, call: Call) -> None:
        if self.has_connected:
            stream = self.streams.by_node.get(call.node)
            is_waiting = stream is not None and stream.is_connecting and call.frame is None
            unreached = stream.address if stream is not None and is_waiting else ""
            self._fail(call, call.deadline_error(str(self._failures), unreached))
        else:
            self._fail(call, self._failures.no_answer(call.deadline - call.started))

    # ---- the shard map ----

    @property
    def map(self) -> ShardMap:
        """The shard map, as far as this session knows it."""
        return self.router.map

    def is_map_behind(self, namespace: str) -> bool:
        """Returns whether the session has seen a newer shard of the namespace than its shard map contains.

        The namespace may then have been created again with other units, so the map's places may be wrong.
        """
        latest = self.seen.latest_group(span_of(namespace, EVERYWHERE))
        if not latest or self.map.group(latest):
            return False
        return all(shard.group < latest for shard in self.map.overlapping(namespace, EVERYWHERE))

    def refresh_map(self) -> None:
        """Fetches the shard map in the background."""
        if not self.closed:
            self._map_refresh.fetch()

    def has_map_since(self, moment: float) -> bool:
        """Returns whether a node has answered a request for the map since `moment`."""
        return self._map_refresh.answered_at >= moment

    def learn_map(self, newer: ShardMap) -> None:
        """Adopts a map that a node has sent, unless the known one is newer."""
        self._map_refresh.answered_at = self._loop.time()
        fresh = self.router.learn_map(newer, self._loop.time())
        self.log.new_map(self.router.map, fresh)
        self._map_changed(fresh)

    def learn_shards(self, shards: Iterable[Shard]) -> None:
        """Adds the shards named in a response to the session's shard map."""
        self._map_changed(self.router.learn_shards(shards, self._loop.time()))

    def _map_changed(self, fresh: tuple[Shard, ...]) -> None:
        """Connects to the nodes of new groups before an operation needs them."""
        if fresh:
            self.streams.connect(self.router.unconnected(fresh, self._loop.time()))
            living = {shard.group for shard in self.router.map.shards}
            self._group_clocks.replace_groups([shard.group for shard in fresh], living)
            self._heard_ms = {known: at for known, at in self._heard_ms.items() if known[0] in living}
        self._route_all(self.streams.follow_moves())
        self.streams.close_departed_later()
        self.channels.lookups.prepare(self.router.nodes().values())

    def record_connection_failure(self, what: str) -> None:
        """Remembers a connection failure for the message of a later deadline error."""
        self._failures.latest = what

    # ---- for holdfast.patterns ----

    clock_ms = staticmethod(elapsed_ms)

    def heard_ms(self, group: int | None, is_write: bool) -> float:
        """Returns when the group last answered a write, or a read that needs its leader.

        If `group` is None, any group counts. While a rate limit explains the silence, the result is the
        current time.
        """
        if (now_ms := elapsed_ms()) < self._throttled_until_ms:
            return now_ms
        if group is None:
            return max(
                (at for (_, kind), at in self._heard_ms.items() if kind == is_write), default=-math.inf
            )
        return self._heard_ms.get((group, is_write), -math.inf)

    def is_cut_off(self, group: int, within_s: float) -> bool:
        """Returns whether the client is cut off from the group, so that no election can help.

        That is the case if most replicas have failed in the last `within_s` seconds, or if no node is known.
        """
        shard = self.map.group(group)
        if shard is None:
            return not self.streams.ready() and bool(self._failures.latest)
        now = self._loop.time()
        nodes = {replica.node for replica in shard.replicas}
        if self.router.ready and self._identity.is_behind_proxy(self.router.nodes().values()):
            nodes &= self.router.reached  # the others may be healthy
        failed = sum(self.router.has_failed(node, now - within_s, now) for node in nodes)
        return 2 * failed > len(shard.replicas)

    def ping(self, group: int) -> asyncio.Event:
        """Pings all connected nodes, and dials the group's other nodes.

        Returns an event that is set by the next message from any node.
        """
        self._any_message.clear()
        shard = self.map.group(group)
        for replica in shard.replicas if shard else ():
            self.streams.dial(replica.node, replica.address)
        if shard is None or self._identity.is_behind_proxy(self.router.nodes().values()):
            for address in self.streams.endpoints:
                self.streams.open(address)
        for stream in self.streams.ready():
            stream.ping()
        return self._any_message

    def stored_prefixes(self, namespace: str) -> tuple[bytes, ...] | None:
        """Returns the key prefixes that consumers write to a database, or None if never connected."""
        return self._stored.get(namespace, ()) if self.has_connected else None

    @property
    def may_lack_news(self) -> bool:
        """Whether the session could miss a new consumer, because no node is connected to announce it."""
        return self.has_connected and not self.streams.ready()

    async def evicts(self, namespace: str, timeout_s: float) -> bool:
        """Returns whether the namespace evicts keys, caching a negative result. Raises HoldfastError."""
        if self._loop.time() < self._never_evicts_until.get(namespace, 0.0):
            return False
        evictions = wire.evictions(await unary.call(self, wire.LIST_NAMESPACES, b"", timeout_s))
        if namespace not in evictions:
            raise self.router.missing(namespace)
        if not evictions[namespace]:
            self._never_evicts_until[namespace] = self._loop.time() + POLICY_VALID_S
        return evictions[namespace]

    async def renew_apart(
        self, namespace: str, key: bytes, revision: int, ttl_ms: int, timeout_s: float
    ) -> bool:
        """Renews a lease with a unary call, bypassing the streams. Returns False if the lease has ended."""
        request, seen = wire.renewal(namespace, key, revision, ttl_ms), self.seen
        is_ours, token = wire.renewed(await unary.call(self, wire.TXN, request, timeout_s))
        for entry in token.entries:
            seen.add(entry)  # `self.seen` may belong to another cluster by now
        return is_ours

    # ---- events of streams (StreamListener) ----

    def _make_stream(self, address: str) -> NodeStream:
        stream = NodeStream(
            address, self.channels.open_stream, wire.hello(self.id, self._name), self, self._dialer
        )
        if self.tracer is not None:
            stream.traced = self.tracer.calls
        return stream

    def on_welcome(self, stream: NodeStream, welcome: Any) -> None:
        """Learns the cluster's id, the map and the groups' clocks, then sends the calls that waited."""
        origin = origin_of(welcome)
        mismatch = token_mismatch(self.token, origin, stream.address)
        self._identity.record_welcome(stream.address, origin, is_own=mismatch is None)
        if mismatch is not None:
            stream.ready, stream.is_foreign = False, True
            if self.has_connected:
                self._on_other_cluster(stream, welcome)
            else:
                self._failures.not_connected(stream.address, str(mismatch), mismatch)
            raise mismatch
        if welcome.feature_level < floor.LEVEL_MIN:
            self._refuse_below_floor(stream, welcome.feature_level)
        if not (self.has_connected or welcome.map.shards or welcome.restricted):
            raise ConnectionError("the node has no shard map yet")
        self.token.cluster_id, self.token.incarnation = origin
        self.streams.add_ready(stream)
        self._any_message.set()
        self.log.connected(stream.node, stream.address)
        if welcome.map.shards:
            self.learn_map(wire.shard_map(welcome.map))
        now_ms = elapsed_ms()
        for stamp in welcome.stamps:
            self._group_clocks.learn(stamp.group, stamp.stamp_ms, now_ms)
        self.router.is_restricted = welcome.restricted
        self.on_stored(welcome.stored)
        self._failures.connected(stream.address)
        self._route_all(self.streams.pop_backlogs())
        self._start_address_checks()

    def _refuse_below_floor(self, stream: NodeStream, feature_level: int) -> NoReturn:
        """Ends a stream as if it had never been welcomed, because its cluster is too old.

        The next connection is judged anew. If another node of the cluster is in use, this one has only missed
        the finalization, and its calls go to the others.
        """
        refusal = floor.too_old(stream.address, feature_level)
        stream.ready = stream.was_welcomed = False
        if not self.streams.ready():
            stream.rejection = refusal
        raise refusal

    def stop_awaiting(self, stream: NodeStream) -> None:
        """Stops waiting for a slow stream to connect, and reroutes its calls if a node can forward."""
        self.streams.stop_awaiting(stream)
        if self.router.ready:
            waiting, stream.backlog = stream.backlog, []
            self._route_all(waiting)

    def on_stored(self, stored: Any) -> None:
        """Updates the key prefixes that consumers write to a database, unless newer ones are known."""
        if stored.epoch >= self._stored_epoch:
            prefixes: dict[str, tuple[bytes, ...]] = {}
            for each in stored.prefixes:
                prefixes[each.namespace] = (*prefixes.get(each.namespace, ()), each.prefix)
            self._stored, self._stored_epoch = prefixes, stored.epoch

    def on_throttled(self, pause_ms: float) -> None:
        """Records that a rate limit is delaying calls, so that `heard_ms` does not report silence."""
        self._throttled_until_ms = max(self._throttled_until_ms, elapsed_ms() + pause_ms + THROTTLE_GRACE_MS)

    def on_slow_welcome(self, stream: NodeStream, unsent: list[Call]) -> None:
        """Retries a stream's unsent calls at other nodes, because its node's welcome is overdue."""
        if stream.node not in self.router.ready:  # it may be ready at another address
            self.router.mark_lost(stream.node, self._loop.time())
        for call in unsent:
            lost = retry.connection_lost(f"no welcome yet from {stream.address}", sent=False, is_write=False)
            self.on_failure(call, stream, lost)
        self._retry_queue.flush()

    def on_goodbye(self, stream: NodeStream, unsent: list[Call]) -> None:
        """Reroutes the calls that the node did not receive, without counting a failed attempt."""
        self.streams.remove(stream)
        self._identity.record_loss(self._loop.time())
        if not stream.is_retired:
            self.log.leaving(stream.node, stream.address, len(unsent))
        self._route_all(unsent)
        if not self.router.ready:
            self.streams.retry_endpoints()  # no other address may be within reach

    def on_end(self, stream: NodeStream, why: str, sent: list[Call | HedgedRead], unsent: list[Call]) -> None:
        """Handles the end of a stream by retrying its unfinished calls at other nodes."""
        self._failures.latest = f"{stream.address}: {why}"
        was_used = self.streams.remove(stream)
        if self.closed:
            return
        if stream.is_foreign:
            if self.has_connected and not self._identity.is_own(stream.address, self.origin):
                self.log.not_connected(stream.address, why)
        elif not stream.was_welcomed:
            self._identity.record_failure(stream.address, was_rejected=stream.rejection is not None)
            if not self._identity.trusts_rejection(stream.address):
                stream.rejection = None
            self._failures.record_denial(stream.address, stream.proxy_denial)
            self._failures.record_refusal(stream.address, why if stream.was_refused else "")
            self._failures.not_connected(stream.address, why, stream.rejection)
        else:
            self._identity.record_loss(self._loop.time())
            if was_used:
                self.log.lost(stream.node, stream.address, why, len(sent) + len(unsent))
        cause = why if stream.was_welcomed else f"{why} ({stream.address} cannot be reached)"
        denial = self._failures.denial() if stream.proxy_denial and not self.streams.ready() else None
        for call, was_sent in [*((call, True) for call in sent), *((call, False) for call in unsent)]:
            lost = retry.connection_lost(cause, sent=was_sent, is_write=call.level == WRITE)
            self.on_failure(call, stream, stream.rejection or denial or lost)
            if was_sent and stream.is_unreachable and isinstance(call, Call) and call.failures:
                call.failures.silences += 1
        self._retry_queue.flush()
        if was_used or (self.has_connected and not self.streams.ready()):
            self.refresh_map()  # the node may have left the cluster

    def on_answers(self, stream: NodeStream, answers: Any) -> Served:
        """Updates the session token, and the group's clock and leader, from one group's answers."""
        entry, node = wire.token_entry(answers.token), answers.node
        group = entry[2]
        if group and not stream.is_foreign:
            self.seen.add(entry)
            now_ms, level = elapsed_ms(), answers.level
            if stamp_ms := answers.stamp_ms:
                self._group_clocks.learn(group, stamp_ms, now_ms)
            if level <= LINEARIZABLE:
                self._heard_ms[group, not level] = now_ms
            if self.router.map.group(group) is None:  # a new group has taken over the key
                self._map_refresh.fetch_for_new_group(stream.address)
            self._budget.succeeded(len(answers.results))
            if stream.ready:  # after its goodbye a node still names itself as leader
                self.router.mark_healthy(stream.node)
                if leader := answers.leader:
                    self.router.learn_leader(group, leader, node)
        age = answers.age_ms if answers.HasField("age_ms") else None
        kind = _SERVED[stream.is_direct][answers.by_lease]
        return tuple.__new__(kind, (_LEVELS[answers.level], node or stream.node, answers.applied_index, age))

    def on_linearizable(self, answers: Any, frame: Frame) -> None:
        """Handles a successful linearizable read by dropping the session's claims on that shard.

        Claims that were made after the frame was sent are kept.
        """
        if self.seen.claims:
            self.seen.claims.settle(Span(answers.token.start, answers.token.end), frame.claims)

    def count_claims(self) -> int:
        return self.seen.claims.count

    def on_many_results(self, answered: int, left: list[Call | HedgedRead]) -> None:
        """Resends individually the calls that a GetMany or PutMany left unanswered.

        This does not count as a failed attempt.
        """
        self._budget.succeeded(answered)
        for call in left:
            if isinstance(call, Call) and not call.done():
                call.alone, call.frame = True, None
                self._retry_queue.add(call, 0.0, has_hint=True)

    def on_response_end(self) -> None:
        """Sends the immediate retries once a response has been handled, in the same event loop iteration."""
        self._any_message.set()
        self._retry_queue.flush()

    def on_unresponsive(self, stream: NodeStream, reads: list[Call]) -> list[Call]:
        """Hedges reads: sends them to another replica too, as far as the retry budget allows."""
        self.router.mark_unresponsive(stream.node)
        self.log.check_later()
        hedged = []
        for call in reads:
            shard = self._shard_of(call)
            has_other = shard is not None and self.router.has_other_reader(shard, stream.node, call.tried)
            if has_other and not call.done() and self._budget.spend():  # or overload would double
                call.tried |= 1 << stream.node
                self._retry_queue.add(call, 0.0)
                hedged.append(call)
        return hedged

    def on_responsive(self, stream: NodeStream) -> None:
        """Resumes sending reads to a node that is answering again."""
        self.router.mark_responsive(stream.node)

    def frame_header(self, session_reads: Sequence[Call]) -> tuple[bytes, int]:
        """Returns the part of the token that these reads of one namespace need, and `answered_below`."""
        answered_below = next(iter(self._writes), self._sequence + 1)
        if not session_reads:
            return b"", answered_below
        namespace = session_reads[0].namespace
        ranges = {call.places for call in session_reads}
        groups = {call.group for call in session_reads}
        if self.is_map_behind(namespace) or not all(map(self.map.group, groups)):
            ranges = {EVERYWHERE}  # the map that has routed them may have had other places
        token = self.seen.token_for(span_of(namespace, places) for places in ranges)
        return wire.token_bytes(token), answered_below

    # ---- other clusters ----

    async def _check_peer(self, address: str, stream: BytesStream) -> None:
        """Checks that a new connection for unary calls and watches leads to the session's cluster.

        Raises TransportError if it does not.
        """
        await check_peer(stream, wire.hello(self.id, self._name), self.origin, address, self.streams)

    def _on_other_cluster(self, stream: NodeStream, welcome: Any) -> None:
        """Moves the session to the cluster at the stream's address, if that cluster has replaced its own."""
        if stream.address not in self.streams.endpoints:
            return
        learned, is_connected = self.router.nodes().values(), bool(self.streams.ready())
        new = self._identity.replacement(self.origin, learned, self._loop.time(), is_connected=is_connected)
        if new == origin_of(welcome):
            self._follow(welcome)
        else:
            self.channels.drain(stream.address)  # a load balancer may choose another node next time
            self._start_address_checks()

    def _start_address_checks(self) -> None:
        if self._address_checks is None or self._address_checks.done():
            self._address_checks = self.spawn(self._check_addresses())

    async def _check_addresses(self) -> None:
        """Keeps dialling known addresses to find out whether the endpoints now lead to another cluster."""
        pause_s = CHECK_PAUSE_S_MIN
        while addresses := self._identity.addresses_to_check(self.origin, self.router.nodes().values()):
            for address in addresses:
                self.streams.open(address)
            await asyncio.sleep(pause_s * random.uniform(0.5, 1.0))
            pause_s = min(2 * pause_s, CHECK_PAUSE_S_MAX)

    def _follow(self, welcome: Any) -> None:
        """Starts a new session in the cluster that sent the welcome.

        Writes that may have been applied fail as unknown, because the new cluster would not recognise their
        retries.
        """
        old, new = self.origin, origin_of(welcome)
        if new.cluster_id == old.cluster_id:
            why = f"cluster {new.cluster_id!r} was created again, as incarnation {new.incarnation}"
            why += " (a restore or a recovery): earlier writes may be lost"
        else:
            why = f"cluster {old.cluster_id!r} was replaced by {new.cluster_id!r}: earlier writes may be lost"
        self.log.new_session(why)
        for call in list(self._writes.values()):
            call.not_after = 0  # it refers to a clock that no longer exists
            if call.in_doubt or call.frame is not None:
                self._fail(call, error(Reason.STOPPED, why, outcome=Outcome.UNKNOWN))
        for stream in self.streams.by_address.values():
            stream.ready, stream.is_foreign = False, True
            stream.abandon(why)  # it has sent the old id
        self.channels.reset()
        self._identity.forget()
        self.id = system.random_bytes(16)
        self.seen = Seen(Token(new.cluster_id, incarnation=new.incarnation))
        self._group_clocks = GroupClocks(wall_ahead_ms())
        self._never_evicts_until.clear()
        self._stored, self._stored_epoch = {}, 0
        self.on_stored(welcome.stored)
        self.router.forget_map()
        self.learn_map(wire.shard_map(welcome.map))

    def __repr__(self) -> str:
        return (
            f"<Session {self.id.hex()[:8]}, {len(self._writes)} writes, {len(self._reads)} reads in progress,"
            f" {self.streams!r}>"
        )
