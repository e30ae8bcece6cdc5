"""A session: connects to a cluster, learns from what its streams report, and closes.

`dispatcher.py` has the way of a call. See docs/design/client-session.md.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from typing import Any, Final

from holdfast._process.elapsed import elapsed_ms, wall_ahead_ms
from holdfast._session import unary
from holdfast._session.call import WRITE, Call, HedgedRead
from holdfast._session.dispatcher import Dispatcher
from holdfast._session.streams.stream import NodeStream
from holdfast._shared import retry
from holdfast._shared.link.direct_dial import DirectDialer
from holdfast._shared.link.group_clocks import GroupClocks
from holdfast._shared.network.channels import Channels
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason, error
from holdfast.token import BadTokenError, Token
from holdfast.types import Level, Outcome, Served, ServedDirectly

POLICY_VALID_S: Final = 60.0
_LEVELS: Final = {0: Level.LINEARIZABLE} | {int(level): level for level in Level}


class Session(Dispatcher):
    """One client's session with a cluster. Create it in the event loop that will use it."""

    def __init__(self, name: str = "", token: Token | None = None, channels: Channels | None = None) -> None:
        super().__init__(token, channels, self._make_stream)
        self._name = name
        self._never_evicts_until: dict[str, float] = {}
        self._dialer = DirectDialer(self.channels)
        self._closing: asyncio.Task[None] | None = None

    # ---- life cycle ----

    async def connect(self, endpoints: Sequence[str], timeout_s: float, source: str = "") -> None:
        """Waits until a node has answered. Raises HoldfastError (refused) if none does in time.

        source: where the endpoints come from, for the error.
        """
        self.streams.endpoints = endpoints
        self.spawn(self.streams.connect_any(self._failures.first.done))
        await self._failures.wait_for_first(endpoints, timeout_s, source)

    async def close(self) -> None:
        """Ends all streams. Unfinished writes that were sent fail as unknown, all other calls as refused."""
        self.closed = True
        if self.process.is_inherited:
            return  # the connections belong to the parent process, which continues to use them
        self._deadlines.cancel()
        self.streams.clear()
        self.log.close()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for call in [*self._writes.values(), *self._reads.values()]:
            self._fail(call, error(Reason.STOPPED, "the client was closed"))
        await self.channels.close()

    def close_soon(self) -> None:
        """Closes the session in the background, for a client that was garbage-collected."""
        if not self.closed:
            self._closing = self._loop.create_task(self.close())

    # ---- for holdfast.patterns ----

    clock_ms = staticmethod(elapsed_ms)

    async def evicts(self, namespace: str, timeout_s: float) -> bool:
        """Whether the namespace evicts keys. A no is remembered for a while. Raises HoldfastError."""
        if self._loop.time() < self._never_evicts_until.get(namespace, 0.0):
            return False
        found = wire.evictions(await unary.call(self, wire.LIST_NAMESPACES, b"", timeout_s))
        if namespace not in found:
            raise self.router.missing(namespace)
        if not found[namespace]:
            self._never_evicts_until[namespace] = self._loop.time() + POLICY_VALID_S
        return found[namespace]

    # ---- events of streams (StreamListener) ----

    def _make_stream(self, address: str) -> NodeStream:
        return NodeStream(
            address, self.channels.open_stream, wire.hello(self.id, self._name), self, self._dialer
        )

    def on_welcome(self, stream: NodeStream, welcome: Any) -> None:
        """Learns the cluster's id, the map and the groups' clocks, then sends the calls that waited."""
        try:
            self._identity.check(self.token, welcome.cluster_id, stream.address, welcome.incarnation)
        except HoldfastError as wrong:
            if not self._failures.first.done():
                self._failures.end_first_wait(wrong)
            elif self.streams.ready() == [stream]:  # no node of the session's own incarnation answers
                self._follow_incarnation(stream.address, welcome)
            raise
        self.streams.add_ready(stream)
        self._failures.connected(stream.address)
        self.log.connected(stream.node, stream.address)
        if welcome.map.shards:
            self.learn_map(wire.shard_map(welcome.map))
        now_ms = elapsed_ms()
        for stamp in welcome.stamps:
            self._group_clocks.learn(stamp.group, stamp.stamp_ms, now_ms)
        self.router.is_restricted = welcome.restricted
        if self.router.map.shards or welcome.restricted:
            self._failures.end_first_wait()
        waiting, stream.backlog = stream.backlog, []
        self._route_all(waiting)

    def _follow_incarnation(self, address: str, welcome: Any) -> None:
        """Starts over if the cluster was created again. It would not recognise a repeated write."""
        if not self._identity.is_successor(self.token, address, self.router.nodes()):
            return
        why = f"cluster {welcome.cluster_id!r} was created again, as incarnation {welcome.incarnation}"
        self.log.new_session(why)
        for call in list(self._writes.values()):
            call.not_after = 0  # it is of a clock that no longer exists
            if call.in_doubt or call.frame is not None:
                self._fail(call, error(Reason.STOPPED, why, outcome=Outcome.UNKNOWN))
        self.id = os.urandom(16)
        self.token, self.token_full = Token(welcome.cluster_id, incarnation=welcome.incarnation), False
        self._group_clocks = GroupClocks(wall_ahead_ms())
        self.router.forget_map()
        self.learn_map(wire.shard_map(welcome.map))
        for stream in self.streams.by_address.values():
            stream.abandon(why)  # it has sent the old id

    def on_slow_welcome(self, stream: NodeStream, unsent: list[Call]) -> None:
        """Sends the calls that waited for the welcome to other nodes."""
        self.router.mark_lost(stream.node, self._loop.time())
        for call in unsent:
            lost = retry.connection_lost("no welcome yet", sent=False, is_write=False)
            self.on_failure(call, stream, lost)
        self._retry_queue.flush()

    def on_goodbye(self, stream: NodeStream, unsent: list[Call]) -> None:
        """Sends the calls that the node did not receive to other nodes. This counts as no failed attempt."""
        self.streams.remove(stream)
        self.log.leaving(stream.node, stream.address, len(unsent))
        self._route_all(unsent)

    def on_end(self, stream: NodeStream, why: str, sent: list[Call | HedgedRead], unsent: list[Call]) -> None:
        """Retries the stream's calls at other nodes."""
        self._failures.latest = f"{stream.address}: {why}"
        was_used = self.streams.remove(stream)
        if self.closed:
            return
        if stream.rejection is not None:
            self._failures.end_first_wait(stream.rejection)
        if not stream.was_welcomed:
            self._failures.not_connected(stream.address, why)
        elif was_used:
            self.log.lost(stream.node, stream.address, why, len(sent) + len(unsent))
        for call, was_sent in [*((call, True) for call in sent), *((call, False) for call in unsent)]:
            lost = retry.connection_lost(why, sent=was_sent, is_write=call.level == WRITE)
            self.on_failure(call, stream, stream.rejection or lost)
        self._retry_queue.flush()
        if was_used or not self.streams.ready():
            self.refresh_map()  # the node may have left the cluster

    def on_answers(self, stream: NodeStream, answers: Any) -> Served:
        """Adds the answers to the token, and learns the group's time and leader."""
        entry = answers.token
        group = entry.group
        if group:
            try:
                if not self.token.raise_to(wire.token_entry(entry)):
                    self.token_full = True
            except BadTokenError:
                self.token_full = True  # a defect of the node: later reads become stronger, never weaker
            if answers.stamp_ms:
                self._group_clocks.learn(group, answers.stamp_ms, elapsed_ms())
            if self.router.map.group(group) is None:  # it has taken over the key
                self._map_refresh.ask_for_new_group(stream.address)
            self._budget.succeeded(len(answers.results))
            if stream.ready:  # after its goodbye a node still names itself as leader
                self.router.mark_healthy(stream.node)
                if answers.leader:
                    self.router.learn_leader(group, answers.leader, answers.node)
        age = answers.age_ms if answers.HasField("age_ms") else None
        level = answers.level
        kind = ServedDirectly if stream.is_direct else Served
        return kind(_LEVELS[level], answers.node or stream.node, answers.applied_index, age)

    def on_rows(self, answered: int, left: list[Call | HedgedRead]) -> None:
        """Sends calls alone that their columns have not answered. This counts as no failed attempt."""
        self._budget.succeeded(answered)
        for call in left:
            if isinstance(call, Call) and not call.done():
                call.alone, call.frame = True, None
                self._retry_queue.add(call, 0.0, has_hint=True)

    def on_response_end(self) -> None:
        """Sends the retries that need no pause, still in the same turn of the event loop."""
        self._retry_queue.flush()

    def on_unresponsive(self, stream: NodeStream, reads: list[Call]) -> list[Call]:
        """Hedges reads: sends them to another replica too, as far as the retry budget allows."""
        self.router.mark_unresponsive(stream.node)
        self.log.look_later()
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
        """Sends reads to the node again."""
        self.router.mark_responsive(stream.node)

    def frame_header(self, with_token: bool) -> tuple[bytes, int]:
        """The session's token (empty unless requested) and answered_below."""
        token = wire.token_bytes(self.token) if with_token else b""
        return token, next(iter(self._writes), self._sequence + 1)

    def __repr__(self) -> str:
        return (
            f"<Session {self.id.hex()[:8]}, {len(self._writes)} writes, {len(self._reads)} reads in progress,"
            f" {self.streams!r}>"
        )
