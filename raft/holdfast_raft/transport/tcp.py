"""The transport over TCP: one link to each peer, shared by all groups.

This module keeps the table of open links and implements the interface in base.py, with its guarantees. If a
queue is full, a stream breaks or bytes are malformed, it ends the link; it never skips a message.

It ends a link without any input, but it does not decide whether a peer is alive: the driver's heartbeats do.
Encryption and certificates are in tls.py.

Source: docs/internals/replication.md#replicas-and-connections; PySyncObj PR #194 (two live sockets for one
node).
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Mapping
from typing import Protocol

from holdfast_raft.platform.clock import Clock
from holdfast_raft.transport import duplicate_identity
from holdfast_raft.transport.acceptor import Acceptor
from holdfast_raft.transport.base import Receiver
from holdfast_raft.transport.codec import encode
from holdfast_raft.transport.dialer import Dialer
from holdfast_raft.transport.handshake_codec import Goodbye, Hello
from holdfast_raft.transport.handshake_rules import HANDSHAKE_SECONDS, HandshakeRules, KnownNodes
from holdfast_raft.transport.link import MESSAGE_BYTES_MAX, Lane, Link
from holdfast_raft.transport.messages import PeerMessage, ReadRound, ReadRoundReply
from holdfast_raft.transport.round_codec import encode_round
from holdfast_raft.transport.stream import PeerStream, Resolver, unresolved
from holdfast_raft.transport.tls import Certificate, PeerTls

log = logging.getLogger(__name__)

CONTROL_BYTES_MAX = 8 << 20
"""Limit for the queue of a control lane: some seconds of small messages. A full queue ends the link."""

BULK_BYTES_MAX = 64 << 20
"""Limit for the queue of a bulk lane. Flow control checks `queued_bytes` and stays far below."""

ASK_SECONDS = 1.0
"""How often to contact a peer that should dial this node but may have an outdated address for it."""
ASK_FORMER_EVERY = 5

CHECK_SECONDS = 1.0
"""Interval of keepalives and liveness checks."""


class PeerListener(Protocol):
    """The callbacks through which the transport tells the node about its peers."""

    def peer_moved(self, node: int, address: str, peer_address: str) -> None:
        """Records a peer's addresses for clients and for nodes, which may be unchanged."""
        ...

    def identity_taken(self, why: str) -> None:
        """Handles the loss of this node's identity to another process. This process must end."""
        ...

    def met_unknown_node(self, node: int, address: str) -> None:
        """Handles a hello from a node that is not a known peer, yet has met our current incarnation."""
        ...

    def recovered_without(self, node: int) -> int:
        """Returns the cluster's incarnation if the cluster was recovered without that node, or else 0."""
        ...

    def epoch_without(self, hello: Hello) -> int:
        """Returns the epoch of a member list that lacks the sender, for `Goodbye.epoch_without`."""
        ...

    def left_out(self, epoch: int) -> None:
        """Handles a peer's report that this node is missing from the member list of `epoch`."""
        ...

    def met_other_cluster(self, address: str, boot: int, recovered_as: int) -> None:
        """Handles a refusal between this node and a node of another cluster with the same name.

        The call recurs about every second. `boot` is that node's `Hello.boot`, or 0 if it is unknown.
        `recovered_as` is the field of `Goodbye`.
        """
        ...


class TcpTransport:
    """Carries messages between this node and its peers over TCP, with one link per peer.

    It implements `base.Transport` for the driver, and `link.LinkOwner` for the dialers and the acceptor.
    """

    def __init__(
        self,
        hello: Hello,
        known_nodes: KnownNodes,
        listener: PeerListener,
        *,
        loop: asyncio.AbstractEventLoop,
        clock: Clock,
        tls: PeerTls | None = None,
        resolve: Resolver = unresolved,
        control_bytes_max: int = CONTROL_BYTES_MAX,
        bulk_bytes_max: int = BULK_BYTES_MAX,
    ) -> None:
        """Creates the transport without opening any connection; see `set_peers` and `start`.

        Args:
            hello: The identity of this node.
            known_nodes: Decides whether a peer's incarnation belongs to the cluster.
            listener: Receives news about peers, from `listen` or `start` on.
            loop: The event loop for all connections.
            clock: The clock whose wall time determines the epochs.
            tls: This node's certificates, or None for plaintext.
            resolve: Looks up the host names of peers.
            control_bytes_max: The limit for the queue of a control lane.
            bulk_bytes_max: The limit for the queue of a bulk lane.
        """
        self._hello = hello
        self._listener = listener
        self._loop = loop
        self._limits = (control_bytes_max, bulk_bytes_max)
        self._peers: dict[int, str] = {}  # addresses by node id
        self.former_peers: set[str] = set()
        """The addresses of nodes that a recovery left out. They may have formed a cluster of their own."""
        self._rules = HandshakeRules(
            hello,
            self._peers,
            known_nodes,
            clock,
            tls,
            listener.met_other_cluster,
            resolve,
            listener.left_out,
        )
        self.strangers = self._rules.strangers
        self._acceptor = Acceptor(self._rules, self)
        self._receiver: Receiver = _NoReceiver()
        self._links: dict[int, Link] = {}
        self._hellos: dict[int, Hello] = {}  # the last one of each peer
        self._certificates: dict[int, Certificate | None] = {}  # the certificate of each last hello
        self._staged: dict[Lane, None] = {}  # lanes with messages for the next flush
        self._last_encoded: tuple[PeerMessage | None, bytes] = (None, b"")
        self._dialers: dict[int, tuple[Dialer, asyncio.Task[None]]] = {}
        self._cancelled: set[asyncio.Task[None]] = set()  # dialers of removed peers
        self._outdated: list[Link] = []  # made with earlier certificates
        self._dials = False
        self._next_check: asyncio.TimerHandle | None = None
        self._query_task: asyncio.Task[None] | None = None

    def __repr__(self) -> str:
        return f"<TcpTransport of node {self._hello.node}: {list(self._links.values())}>"

    # --- for the driver: base.Transport ---------------------------------------------------------------

    def attach(self, receiver: Receiver) -> None:
        assert isinstance(self._receiver, _NoReceiver), "a receiver is attached once"
        self._receiver = receiver

    def is_connected(self, peer: int) -> bool:
        link = self._links.get(peer)
        return link is not None and link.is_open

    def send(self, peer: int, message: PeerMessage, *, bulk: bool = False) -> bool:
        link = self._links.get(peer)
        if link is None or not link.is_open:
            return False
        last, encoded = self._last_encoded
        if message is not last:  # the same object often goes to several peers in a row
            encoded = encode(message)
            assert len(encoded) <= MESSAGE_BYTES_MAX, f"a message has {len(encoded)} bytes"
            self._last_encoded = (message, encoded)
        lane = link.bulk if bulk else link.control
        if not lane.stage(encoded):
            link.is_open = False
            # The link is ended later, because the receiver is in the middle of its turn.
            name = "bulk" if bulk else "control"
            self._loop.call_soon(self._end, link, f"{lane.queued_bytes} bytes wait on the {name} lane")
            return False
        self._staged[lane] = None
        return True

    def flush(self) -> None:
        for lane in self._staged:
            lane.flush()
        self._staged.clear()
        self._last_encoded = (None, b"")

    def send_round(self, peer: int, message: ReadRound | ReadRoundReply) -> None:
        link = self._links.get(peer)
        if self._staged or link is None or not link.is_open:
            self.send(peer, message)
            self.flush()
        else:  # the limit of the queue is checked with the next heartbeat
            link.control.stream.write(encode_round(message))

    def queued_bytes(self, peer: int) -> int:
        link = self._links.get(peer)
        return 0 if link is None else link.bulk.queued_bytes

    # --- for the node -------------------------------------------------------------------------------

    def last_hello(self, peer: int) -> Hello | None:
        """Returns the peer's last hello, or None if it has not connected since this process started."""
        return self._hellos.get(peer)

    def last_certificate(self, peer: int) -> Certificate | None:
        """Returns the peer's certificate from its last handshake, or None without a handshake or TLS."""
        return self._certificates.get(peer)

    def check_certificates(self) -> None:
        """Disconnects the peers whose certificates are no longer acceptable, and forgets their hellos."""
        for peer, hello in list(self._hellos.items()):
            if objection := self._rules.certificate_objection(self._certificates[peer], hello):
                if peer in self._links:
                    self._end(self._links[peer], objection)
                del self._hellos[peer], self._certificates[peer]

    async def listen(self, host: str, port: int) -> int:
        """Starts to accept peers with lower ids, and returns the port.

        For port 0 the kernel chooses one. Raises OSError if the node cannot listen.
        """
        return await self._acceptor.listen(host, port)

    def start(self) -> asyncio.Task[None]:
        """Begins to dial the peers with higher ids. Call it on the loop, after `attach`.

        Returns the task that looks for missing peers, which only `close` should end.
        """
        assert not isinstance(self._receiver, _NoReceiver), "attach a receiver first"
        self._dials = True
        for peer in self._peers:
            self._dial(peer)
        self._next_check = self._loop.call_later(CHECK_SECONDS, self._check_links)
        self._query_task = self._loop.create_task(self._ask_missing_peers(), name="ask missing peers")
        return self._query_task

    async def find_other_process(self, *, waits_for_all: bool = False) -> str:
        """Asks all peers for another process with this node's identity. Returns a description, or ''.

        Call it before `listen`, so that a second process sends no messages. With `waits_for_all` it also
        waits for slow peers, because any one may know that this node's id is taken
        (`PeerListener.met_other_cluster`).
        """
        holder = await duplicate_identity.ask_peers(
            self._rules, self._peers.values(), waits_for_all=waits_for_all
        )
        return holder.why if holder is not None else ""

    def set_peers(self, peers: Mapping[int, str]) -> None:
        """Sets the other nodes of the cluster: addresses by node id. This node's own id is ignored.

        Ends the links to removed peers. Also ends a dialled link if the address has changed, unless the
        connected peer itself reports the new address.
        """
        own_id = self._hello.node
        before = dict(self._peers)
        self._peers.clear()
        self._peers.update((peer, address) for peer, address in peers.items() if peer != own_id)
        for peer, address in before.items():
            if peer not in self._peers:
                self._disconnect(peer, "it is no longer a peer")
            elif peer > own_id and self._peers[peer] not in (address, self._reported_address(peer)):
                self._disconnect(peer, "its address has changed")
        for peer in self._peers:
            self._dial(peer)

    def renew_links(self) -> None:
        """Reconnects to the peers after a certificate change, one per second to preserve majorities."""
        self._loop.call_later(HANDSHAKE_SECONDS, self._mark_outdated)  # also those in their handshake now

    def _mark_outdated(self) -> None:
        self._outdated = list(self._links.values())

    async def close(self) -> None:
        """Ends all links and tells the peers that this process is ending."""
        self._dials = False
        if self._next_check is not None:
            self._next_check.cancel()
        self._acceptor.close()
        tasks = [*(task for _, task in self._dialers.values()), *self._cancelled]
        if self._query_task is not None:
            tasks.append(self._query_task)
        for task in tasks:
            task.cancel()
        for link in list(self._links.values()):
            self._end(link, "this node is shutting down", closing=True)
        await asyncio.gather(*tasks, return_exceptions=True)

    # --- for the dialers and the acceptor: link.LinkOwner -----------------------------------------------

    def open_link(self, hello: Hello, control: PeerStream, bulk: PeerStream) -> Link:
        control_bytes_max, bulk_bytes_max = self._limits
        link = Link(hello, (control, control_bytes_max), (bulk, bulk_bytes_max), self._deliver)
        link.ended.add_done_callback(lambda ended: self._end(link, ended.result().why))
        old = self._links.get(link.peer)
        if old is not None:
            self._end(old, "a newer connection replaced it")
        if link.peer not in self._peers:  # removed during the handshake
            link.end("it is no longer a peer")
        if link.ended.done():
            return link
        link.is_open = True
        self._links[link.peer] = link
        self._hellos[link.peer], self._certificates[link.peer] = hello, control.certificate
        log.info("peer.connected node=%d epoch=%d pid=%d", link.peer, hello.epoch, hello.pid)
        try:
            self._receiver.connected(link.peer)
        except Exception:
            log.exception("peer.receiver_failed in connected, node=%d", link.peer)
        link.start_delivery()
        self._report_address(hello)
        return link

    def link_to(self, peer: int) -> Link | None:
        return self._links.get(peer)

    def peer_located(self, hello: Hello) -> None:
        self._report_address(hello)
        if hello.node in self._dialers:  # it is about to listen
            self._dialers[hello.node][0].retry_now()

    def identity_taken(self, goodbye: Goodbye) -> None:
        """Decides whether this process must exit when a peer reports another with the same identity.

        If both have peers, the younger one ends. A process without peers always ends.
        """
        has_peers = any(link.is_open for link in self._links.values())
        if has_peers and goodbye.holder_boot > self._hello.boot:
            log.error("peer.second_process %s; it is younger than this one and must end", goodbye.why)
        else:
            self._listener.identity_taken(goodbye.why)

    def recovered_without(self, hello: Hello) -> int:
        is_ours = hello.cluster_id == self._hello.cluster_id
        return self._listener.recovered_without(hello.node) if is_ours else 0

    def epoch_without(self, hello: Hello) -> int:
        return self._listener.epoch_without(hello)

    def met_unknown_node(self, hello: Hello) -> None:
        self._listener.met_unknown_node(hello.node, hello.address)

    # --- internal -------------------------------------------------------------------------------------

    async def _ask_missing_peers(self) -> None:
        """Contacts peers that should dial this node but do not.

        They learn this node's address, and this node learns of another process with its identity.
        """
        for turn in itertools.count():
            await asyncio.sleep(ASK_SECONDS)
            missing = [
                (address, peer)
                for peer, address in self._peers.items()
                if peer < self._hello.node and not self.is_connected(peer)
            ]
            if not turn % ASK_FORMER_EVERY:
                taken = {self._hello.peer_address, *self._peers.values()}
                missing += [(address, 0) for address in self.former_peers - taken]
            queries = (duplicate_identity.ask_peer(self._rules, address, peer) for address, peer in missing)
            for (address, _), answer in zip(missing, await asyncio.gather(*queries), strict=True):
                if answer is not None and answer.holder:
                    self.identity_taken(answer)
                elif answer is not None and answer.lasting:
                    self._rules.log_refusal(address, f"the peer refuses this node: {answer.why}")

    def _report_address(self, hello: Hello) -> None:
        self._listener.peer_moved(hello.node, hello.address, hello.peer_address)

    def _reported_address(self, peer: int) -> str:
        """Returns the peer address that a peer has reported, or '' if it is not connected."""
        return self._hellos[peer].peer_address if self.is_connected(peer) else ""

    def _dial(self, peer: int) -> None:
        if self._dials and peer > self._hello.node and peer not in self._dialers:
            dialer = Dialer(self._rules, peer, self._peers, self)
            task = self._loop.create_task(dialer.run(), name=f"dial node {peer}")
            self._dialers[peer] = (dialer, task)

    def _disconnect(self, peer: int, why: str) -> None:
        if peer in self._dialers:
            _, task = self._dialers.pop(peer)
            task.cancel()
            self._cancelled.add(task)
            task.add_done_callback(self._cancelled.discard)
        link = self._links.get(peer)
        if link is not None:
            self._end(link, why)

    def _check_links(self) -> None:
        # Links count missed checks, not seconds: after a stall of this process, waiting input is read first.
        self._next_check = self._loop.call_later(CHECK_SECONDS, self._check_links)
        for link in list(self._links.values()):
            link.check()
        self.check_certificates()
        if self._outdated:
            self._end(self._outdated.pop(), "its certificates have changed")

    def _end(self, link: Link, why: str, *, closing: bool = False) -> None:
        """Ends the link, if it has not ended, and reports the end once to the receiver."""
        link.end(why, closing=closing)
        if self._links.get(link.peer) is not link:
            return
        del self._links[link.peer]
        self._staged.pop(link.control, None)
        self._staged.pop(link.bulk, None)
        ending = link.ended.result()
        log.info("peer.disconnected node=%d by_peer=%s: %s", link.peer, ending.by_peer, ending.why)
        try:
            self._receiver.disconnected(link.peer, ending.by_peer)
        except Exception:
            log.exception("peer.receiver_failed in disconnected, node=%d", link.peer)
        if ending.goodbye is not None and ending.goodbye.holder:
            self.identity_taken(ending.goodbye)

    def _deliver(self, peer: int, message: PeerMessage) -> None:
        try:
            self._receiver.received(peer, message)
        except Exception:
            # A bug in the receiver. The link continues.
            log.exception("peer.receiver_failed in received, node=%d", peer)


class _NoReceiver:
    """A placeholder for the transport's receiver until `attach`. Any call is a programming error."""

    def connected(self, peer: int) -> None:
        raise AssertionError(f"node {peer} connected before a receiver was attached")

    def disconnected(self, peer: int, closed_by_peer: bool) -> None:
        raise AssertionError(f"node {peer} disconnected ({closed_by_peer=}) before a receiver was attached")

    def received(self, peer: int, message: PeerMessage) -> None:
        raise AssertionError(f"a message of node {peer} arrived before a receiver was attached: {message!r}")
