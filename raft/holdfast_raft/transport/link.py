"""A link: the connection to one peer, with a control lane and a bulk lane.

Messages wait in a lane until they are flushed.

Invariant: a link ends only once. After that it sends and delivers nothing, not even the rest of an envelope
that has arrived. So a message in the middle is never missing.

The dialer and the acceptor do the handshake and create a link from two open streams.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, Protocol

from holdfast_raft.transport.codec import decode
from holdfast_raft.transport.handshake_codec import Goodbye, Hello, WireError, encode_goodbye, goodbye_in
from holdfast_raft.transport.messages import PeerMessage
from holdfast_raft.transport.stream import PeerStream

log = logging.getLogger(__name__)

MESSAGE_BYTES_MAX: Final = 15 << 20
"""Limit for one message. The driver sends appends and snapshots in much smaller parts."""

PACK_BYTES: Final = 512 << 10
"""The approximate size of an envelope, chosen so that handling one never blocks the loop for long."""

MISSED_CHECKS_MAX: Final = 4
"""The number of liveness checks without input after which a lane is dead or its peer is stopped."""

GOODBYE_SECONDS: Final = 0.05
"""How long to wait for a goodbye on the other lane after one lane breaks.

A goodbye shows that the peer's process is alive.
"""


class LinkEnd(NamedTuple):
    """Why a link ended.

    Attributes:
        by_peer: the peer's process has ended.
        lasting: an immediate retry cannot succeed.
        goodbye: the peer's last message, if there was one.
    """

    why: str
    by_peer: bool
    lasting: bool = False
    goodbye: Goodbye | None = None


class Lane:
    """One stream of a link, and the encoded messages that wait for the next flush."""

    __slots__ = (
        "_capacity_bytes",
        "_staged",
        "_staged_bytes",
        "_was_used",
        "bytes_max",
        "missed_checks",
        "stream",
    )

    def __init__(self, stream: PeerStream, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.stream = stream
        self.missed_checks = 0  # since the last input
        self._was_used = False  # since the last check
        self._staged: list[bytes] = []
        self._staged_bytes = self._capacity_bytes = 0

    @property
    def queued_bytes(self) -> int:
        """Bytes that wait for a flush or that the network has not accepted yet."""
        return self._staged_bytes + self.stream.unsent_bytes

    def stage(self, encoded: bytes) -> bool:
        """Buffers a message until the next flush. Returns False if the lane is full."""
        if not self._staged:  # the network is asked once for each flush
            self._capacity_bytes = self.bytes_max - self.stream.unsent_bytes
        size = self._staged_bytes + len(encoded)
        if size > self._capacity_bytes:
            return False
        self._staged.append(encoded)
        self._staged_bytes = size
        return True

    def flush(self) -> None:
        """Sends the waiting messages, packed into envelopes of about PACK_BYTES."""
        staged, size, self._staged, self._staged_bytes = self._staged, self._staged_bytes, [], 0
        self._was_used = True
        if size <= PACK_BYTES:
            self.stream.write(b"".join(staged))
            return
        pack: list[bytes] = []
        size = 0
        for encoded in staged:
            if pack and size + len(encoded) > PACK_BYTES:
                self.stream.write(b"".join(pack))
                pack, size = [], 0
            pack.append(encoded)
            size += len(encoded)
        self.stream.write(b"".join(pack))

    def check(self) -> bool:
        """Sends a keepalive on an idle lane. Returns False if there has been no input for too long."""
        self.missed_checks += 1
        if not self._was_used:
            self.stream.write(b"")
        self._was_used = False
        return self.missed_checks <= MISSED_CHECKS_MAX

    def close(self, last: bytes) -> None:
        """Sends a last envelope and closes the stream. Waiting messages are dropped."""
        self._staged, self._staged_bytes = [], 0
        self.stream.close(last)


class Link:
    """The connection to one peer, made of a control lane and a bulk lane.

    Attributes:
        is_open: Whether both lanes work and the link has not ended.
        envelopes_received: The number of envelopes received, including keepalives.
        ended: A future that resolves to the reason why the link ended.
    """

    def __init__(
        self,
        hello: Hello,
        control: tuple[PeerStream, int],
        bulk: tuple[PeerStream, int],
        deliver: Callable[[int, PeerMessage], None],
    ) -> None:
        """Creates a link from the peer's `hello` and each lane's stream and queue limit in bytes."""
        self.hello = hello
        self.peer = hello.node
        self.control = Lane(*control)
        self.bulk = Lane(*bulk)
        self.envelopes_received = 0
        self.is_open = False
        self.ended: asyncio.Future[LinkEnd] = asyncio.get_running_loop().create_future()
        self._lanes = (self.control, self.bulk)
        self._deliver = deliver
        for lane in self._lanes:
            lane.stream.lost.add_done_callback(self._lost)

    def __repr__(self) -> str:
        state = self.ended.result().why if self.ended.done() else "open" if self.is_open else "opening"
        return (
            f"<Link to node {self.peer}, epoch {self.hello.epoch}: {state}, "
            f"queued {self.control.queued_bytes} + {self.bulk.queued_bytes} bytes>"
        )

    def start_delivery(self) -> None:
        """Begins to deliver the peer's messages."""
        for lane in self._lanes:
            lane.stream.deliver_to(partial(self._receive, lane))

    def check(self) -> None:
        """Sends keepalives, and ends the link if a lane has had no input for long. Call it regularly."""
        for lane in self._lanes:
            if not lane.check():
                self.end(f"nothing comes from node {self.peer} on the {lane.stream.lane} lane")
                return

    def end_for_successor(self, goodbye: Goodbye) -> None:
        """Ends the link to a silent process, because another process with its identity takes its place."""
        self._end(LinkEnd(goodbye.why, by_peer=True), goodbye)

    def end(self, why: str, *, closing: bool = False) -> None:
        """Ends the link from this side, unless it has ended. Pass `closing` if this process is exiting."""
        if not self.ended.done():
            self._end(LinkEnd(why, by_peer=False), Goodbye(why, closing))

    def _end(self, ending: LinkEnd, goodbye: Goodbye | None = None) -> None:
        if self.ended.done():
            return
        self.is_open = False
        self.ended.set_result(ending)
        last = encode_goodbye(goodbye) if goodbye is not None else b""
        for lane in self._lanes:
            lane.close(last)

    def _lost(self, lost: asyncio.Future[Exception | None]) -> None:
        error = lost.result()
        if isinstance(error, WireError):
            log.error("peer.malformed node=%d: %s", self.peer, error)
            why = f"malformed: {error}"
            self._end(LinkEnd(why, by_peer=False, lasting=True), Goodbye(why, lasting=True))
        elif all(lane.stream.lost.done() for lane in self._lanes):
            self._end(link_end_of(error))
        else:
            self.is_open = False  # deliver no more: messages of the broken lane may be missing
            asyncio.get_running_loop().call_later(GOODBYE_SECONDS, self._end, link_end_of(error))

    def _receive(self, lane: Lane, envelope: bytes) -> None:
        """Delivers the messages of an envelope. A malformed one raises WireError, which ends the link."""
        lane.missed_checks = 0
        self.envelopes_received += 1
        if not envelope:
            return
        goodbye = goodbye_in(envelope)
        if goodbye is not None:
            why = f"node {self.peer}: {goodbye.why}"
            self._end(LinkEnd(why, goodbye.closing, goodbye.lasting, goodbye))
            return
        for message in decode(envelope):
            if not self.is_open:
                return
            self._deliver(self.peer, message)


class LinkOwner(Protocol):
    """The interface that the dialers and the acceptor need from the transport."""

    def open_link(self, hello: Hello, control: PeerStream, bulk: PeerStream) -> Link:
        """Opens a link after a successful handshake. It may already have ended when this returns."""
        ...

    def link_to(self, peer: int) -> Link | None:
        """Returns the open link to a peer, whichever side dialled."""
        ...

    def peer_located(self, hello: Hello) -> None:
        """Records the addresses that an accepted peer has reported."""
        ...

    def identity_taken(self, goodbye: Goodbye) -> None:
        """Handles a peer's report of another process with this node's identity."""
        ...

    def recovered_without(self, hello: Hello) -> int: ...
    def epoch_without(self, hello: Hello) -> int: ...
    def met_unknown_node(self, hello: Hello) -> None:
        """Handles a hello from a node that is not a known peer, yet has met our current incarnation."""
        ...


def link_end_of(error: Exception | None) -> LinkEnd:
    """Infers from the socket error whether the peer died, when a link ends without a goodbye.

    If a process dies, the kernel closes or resets its connections. If the network fails, they time out. A
    wrong guess in one direction costs a pre-vote that the others refuse, in the other an election timeout.
    """
    if error is None:
        return LinkEnd("the peer closed the connection", by_peer=True)
    timed_out = isinstance(error, TimeoutError) or not isinstance(error, ConnectionError)
    return LinkEnd(f"the connection broke: {error or type(error).__name__}", by_peer=not timed_out)
