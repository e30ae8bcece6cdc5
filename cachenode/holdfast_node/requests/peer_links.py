"""Carries the gateway's batches to other nodes, as frames of Cache.Stream. There is one link to each node.

A frame names its session and a tag, so the writes of all callers share the link.

Invariant: every operation of a frame is passed to one method of its `Sender` once, unless it has ended
before its frame was sent. replica_choice.py chooses the nodes, and gateway.py retries.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import deque
from collections.abc import Callable
from typing import Final

from holdfast._shared.link.direct_dial import DirectDialer
from holdfast._shared.link.group_clocks import GroupClocks
from holdfast._shared.link.link import Link
from holdfast._shared.link.liveness import SLACK_MAX, PeerLiveness
from holdfast._shared.network.channels import Channels
from holdfast._shared.protocol import wire
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.requests.request import RequestBatch
from holdfast_node.v1 import frame_pb2 as private

BACKLOG_S: Final = 0.3
"""How long frames wait for a node's welcome before they go to another node."""
UNRESPONSIVE_S: Final = 1.0
"""How long a node counts as unresponsive after it did not answer."""


def _traces_of(batch: RequestBatch) -> list[bytes]:
    return [
        pb.OperationTrace(
            sequence=sequence, traceparent=span.forward(), tracestate=span.state
        ).SerializeToString()
        for sequence, spans in (batch.spans or {}).items()
        for span in spans
    ]


class PeerLinks:
    """The links to the other nodes."""

    def __init__(self, channels: Channels, session: bytes, now: Callable[[], float], wall_ms: int) -> None:
        """Starts without any links.

        `session` is this node's own session, and `wall_ms` stands in for the groups' clocks until one has
        responded.
        """
        self.channels = channels
        self.session = session
        self.now = now
        self.dialer = DirectDialer(channels)
        self.clocks = GroupClocks(wall_ms - 1000 * now())
        """The groups' clocks, learned from answers; counted in this node's monotonic ms."""
        self._links: dict[str, PeerLink] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._failed_at: dict[str, float] = {}  # by address, until the node answers again
        self._given_up: dict[str, PeerLiveness] = {}  # by address, until the next link
        self._is_closed = False
        self.contacted: set[str] = set()  # the addresses that have sent something since `pop_contact`
        self.on_welcome: Callable[[int], None] = lambda _node: None

    def send(self, batch: RequestBatch) -> None:
        """Sends a batch to its address."""
        link = self._links.get(batch.address)
        if link is None and self._is_closed:
            batch.sender.on_lost(batch, "this node is shutting down")
        else:
            (link or self._open(batch.address)).push(batch)

    def _open(self, address: str) -> PeerLink:
        link = self._links[address] = PeerLink(self, address)
        link.liveness.slack = SLACK_MAX if address in self._failed_at else 1.0
        if given_up := self._given_up.pop(address, None):
            link.liveness.continue_after(given_up)
        self._tasks.add(task := asyncio.create_task(link.run()))
        task.add_done_callback(self._tasks.discard)
        return link

    def probe(self, address: str) -> None:
        """Asks a node for a sign of life, which `pop_contact` then reports."""
        if not self._is_closed:
            (self._links.get(address) or self._open(address)).probe()

    def pop_contact(self, address: str) -> bool:
        """Returns whether the node at this address has sent something since the last call."""
        has_contact = address in self.contacted
        self.contacted.discard(address)
        return has_contact

    def has_failed(self, address: str) -> bool:
        """Returns whether the node at this address has failed to respond, and has been silent since."""
        return address in self._failed_at

    def is_unresponsive(self, address: str) -> bool:
        """Returns whether the node at this address failed to respond within the last UNRESPONSIVE_S."""
        return address in self._failed_at and self.now() < self._failed_at[address] + UNRESPONSIVE_S

    def record_answer(self, address: str, *, has_answered: bool) -> None:
        """Records whether the node at this address is responsive."""
        if has_answered:
            self._failed_at.pop(address, None)
        else:
            self._failed_at[address] = self.now()

    def remove(self, link: PeerLink) -> None:
        """Stops using a link. The next frame for its node opens a new one."""
        if link.is_unreachable and link.was_welcomed:
            self._given_up[link.address] = link.liveness
        if self._links.get(link.address) is link:
            del self._links[link.address]

    async def close(self) -> None:
        """Ends all links."""
        self._is_closed = True
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


class PeerLink(Link):
    """The link to one node. Frames are sent as soon as the node's window has capacity."""

    def __init__(self, owner: PeerLinks, address: str) -> None:
        hello = wire.hello(owner.session, "a node")
        super().__init__(address, owner.channels.open_stream, hello, owner.dialer, BACKLOG_S)
        self._owner = owner
        self._takes_traces = False
        self._clock_ahead_ms = 0.0  # how far the other node's clock is ahead, known from its welcome on
        self._waiting: deque[RequestBatch] = deque()
        self._sent: dict[int, RequestBatch] = {}  # by tag
        self._tags = itertools.count(1)

    def push(self, batch: RequestBatch) -> None:
        """Queues a batch to be sent to the other node as one frame."""
        self._waiting.append(batch)
        self._wake_up()

    def _has_frame(self) -> bool:
        frames_max = max(1, self._window - 1)  # one slot stays free for a ping
        return self.ready and bool(self._waiting) and self._in_flight < frames_max

    def _pack(self) -> bytes:
        if not self._has_frame():
            return b""
        batch = self._waiting.popleft()
        operations = [request.encoded() for request in batch.start(self._owner.now())]
        if not operations:
            return b""
        batch.tag = next(self._tags)
        self._sent[batch.tag] = batch
        self._frame_sent(self._loop.time())
        return private.RawStreamRequest(
            namespace=batch.namespace,
            operations=operations,
            token=batch.token,
            answered_below=batch.answered_below,
            timeout_ms=max(1, int(1000 * (batch.deadline - self._owner.now()))),
            sent_at_ms=self._sent_at_ms(batch),
            forwarded_for=batch.forwarded_for,
            forwarded_with=batch.forwarded_with,
            tag=batch.tag,
            session=b"" if batch.session == self._owner.session else batch.session,
            for_consumers=batch.is_for_consumers,
            traces=_traces_of(batch) if batch.spans and self._takes_traces else None,
        ).SerializeToString()

    def _sent_at_ms(self, batch: RequestBatch) -> int:
        """Returns the send time on the other node's clock, or 0 if the frame needs none.

        Writes whose not_after_ms the caller chose need it, because that time may be after the caller's
        timeout.
        """
        if not batch.has_writes or batch.session == self._owner.session:
            return 0
        return int(1000 * self._owner.now() + self._clock_ahead_ms)

    def _learn_clock(self, clock_ms: int) -> None:
        """Updates the estimate of the other node's clock.

        A delayed response makes frames look older than they are, until the next response corrects it.
        """
        if clock_ms:
            self._clock_ahead_ms = clock_ms - 1000 * self._owner.now()

    def _on_welcome(self, first: wire.StreamResponse) -> None:
        self._learn_clock(first.clock_ms)
        owner, welcome = self._owner, first.welcome
        owner.contacted.add(self.address)
        owner.on_welcome(self.node)
        owner.record_answer(self.address, has_answered=True)
        for stamp in welcome.stamps:
            owner.clocks.learn(stamp.group, stamp.stamp_ms, 1000 * owner.now())
        self._takes_traces = welcome.takes_traces
        if self._waiting:
            self._wake_up()

    def _on_response(self, response: wire.StreamResponse, size_bytes: int) -> None:
        self._learn_clock(response.clock_ms)
        owner = self._owner
        owner.contacted.add(self.address)
        now_ms = 1000 * owner.now()
        is_large = size_bytes > limits.UNARY_FREE_BYTES
        for answers in response.answers:
            batch = self._sent.get(answers.tag)
            if batch is None:
                continue
            if (stamp_ms := answers.stamp_ms) and (group := answers.token.group):
                owner.clocks.learn(group, stamp_ms, now_ms)
            batch.sender.on_answers(batch, answers, is_large=is_large)
            if not batch.requests:
                del self._sent[batch.tag]
                self._frame_answered(more_wait=bool(self._waiting))

    def _on_slow_welcome(self) -> None:
        self._owner.record_answer(self.address, has_answered=False)
        self._lose(self._pop_waiting(), "no welcome yet")

    def _on_goodbye(self) -> None:
        self._owner.remove(self)
        self._lose(self._pop_waiting(), "it has said goodbye")

    def _on_end(self, why: str) -> None:
        self._owner.remove(self)
        left, self._sent = [*self._sent.values(), *self._pop_waiting()], {}
        if left:
            self._owner.record_answer(self.address, has_answered=False)
        self._lose(left, why)

    def _pop_waiting(self) -> deque[RequestBatch]:
        waiting, self._waiting = self._waiting, deque()
        return waiting

    def _lose(self, batches: list[RequestBatch] | deque[RequestBatch], why: str) -> None:
        for batch in batches:
            batch.sender.on_lost(batch, why)
