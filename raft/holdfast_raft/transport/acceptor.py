"""Accepts links from peers with lower ids, or refuses them with a reason.

Invariants:
- No message is delivered before the hellos of both lanes are accepted.
- Of several links from one peer, only the one with the newest epoch stays open.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
from typing import Any, Final

from holdfast_raft.transport import duplicate_identity, handshake_rules
from holdfast_raft.transport.handshake_codec import (
    Goodbye,
    Hello,
    WireError,
    decode_greeting,
    encode_goodbye,
    encode_hello,
)
from holdfast_raft.transport.handshake_rules import EPOCH_MAX, HandshakeRules
from holdfast_raft.transport.link import Link, LinkOwner
from holdfast_raft.transport.stream import PeerStream

log = logging.getLogger(__name__)

PENDING_MAX: Final = 256
"""The most streams with an unfinished handshake. Beyond that, the oldest is closed.

In a cluster of 64 nodes, each node opens two.
"""

_CLOSING: Final = Goodbye("this node is shutting down", closing=True)


class _RefusedError(Exception):
    """Raised to refuse an incoming stream. `goodbye` is the message to send to the peer."""

    def __init__(self, goodbye: Goodbye) -> None:
        super().__init__(goodbye.why)
        self.goodbye = goodbye


class _IncomingLink:
    """An incoming connection from a peer, which collects both lanes and then holds the open link."""

    def __init__(self, hello: Hello) -> None:
        self.hello = hello
        self.lanes: dict[str, PeerStream] = {}
        self.link: Link | None = None
        self.is_over = False

    def opened(self, link: Link) -> None:
        """Records the link after the handshake. Once the link ends, only the hello is kept."""
        self.link = link
        link.ended.add_done_callback(lambda _: self._over())

    def check_timeout(self) -> None:
        """Ends an unfinished handshake."""
        if self.link is None and not self.is_over:
            self.end(Goodbye("the handshake took too long: the other lane did not connect"))

    def end(self, goodbye: Goodbye) -> None:
        """Ends the handshake or the link."""
        if self.link is not None:
            self.link.end(goodbye.why, closing=goodbye.closing)
        for stream in self.lanes.values():
            stream.close(encode_goodbye(goodbye))
        self._over()

    def _over(self) -> None:
        self.is_over = True
        self.lanes.clear()
        self.link = None


class Acceptor:
    """Listens on the peer port and runs the handshake of incoming links."""

    def __init__(self, rules: HandshakeRules, owner: LinkOwner) -> None:
        self._rules = rules
        self._owner = owner
        self._newest: dict[int, _IncomingLink] = {}  # by node
        self._pending: dict[PeerStream, asyncio.Task[None]] = {}
        self._servers: list[asyncio.Server] = []
        self._is_closed = False

    async def listen(self, host: str, port: int) -> int:
        """Begins to accept connections. Returns the port; for port 0 the kernel chooses one. Raises OSError.

        A host name can have addresses that this machine lacks, such as ::1 for localhost if IPv6 is off. One
        usable address is enough.
        """
        loop = asyncio.get_running_loop()
        resolved = await self._resolve(host, port)
        if host == "::":  # all interfaces, as for gRPC
            resolved += await self._resolve("0.0.0.0", port)  # noqa: S104
        missing: OSError | None = None
        for address in dict.fromkeys(str(info[4][0]) for info in resolved):
            try:
                server = await loop.create_server(
                    lambda: PeerStream(accepted=self._accepted, tls=self._rules.tls), address, port
                )
            except OSError as error:
                if error.errno != errno.EADDRNOTAVAIL:
                    raise
                missing = error
            else:
                self._servers.append(server)
        if not self._servers:
            raise missing or OSError(f"{host!r} has no address")
        return int(self._servers[0].sockets[0].getsockname()[1])

    @staticmethod
    async def _resolve(host: str, port: int) -> list[Any]:
        return await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)

    def close(self) -> None:
        """Ends all accepted connections and accepts no more."""
        self._is_closed = True
        for server in self._servers:
            server.close()
        for stream, task in self._pending.items():
            stream.close(encode_goodbye(_CLOSING))
            task.cancel()
        for incoming in self._newest.values():
            incoming.end(_CLOSING)

    def _accepted(self, stream: PeerStream) -> None:
        if self._is_closed:
            stream.close(encode_goodbye(_CLOSING))
            return
        if len(self._pending) >= PENDING_MAX:
            oldest = next(iter(self._pending))
            self._pending.pop(oldest).cancel()
            oldest.close(encode_goodbye(Goodbye("too many connections wait for a handshake")))
        task = asyncio.get_running_loop().create_task(self._shake_hands(stream))
        self._pending[stream] = task
        task.add_done_callback(lambda _: self._pending.pop(stream, None))

    async def _shake_hands(self, stream: PeerStream) -> None:
        """Reads the hello of one lane. The second lane's hello opens the link."""
        try:
            async with asyncio.timeout(handshake_rules.HANDSHAKE_SECONDS):
                envelope = await stream.first_envelope()
            hello = _read_hello(envelope)
            self._check(stream, hello)
            await self._check_identity(hello)
            self._add_lane(stream, hello)
        except _RefusedError as refusal:
            stream.close(encode_goodbye(refusal.goodbye))
        except WireError as error:
            self._rules.log_refusal(stream.peer, str(error))
            stream.close(encode_goodbye(Goodbye(str(error), lasting=True)))
        except TimeoutError:
            stream.close(encode_goodbye(Goodbye("the handshake took too long")))
        except OSError:
            stream.close()  # the other side closed it before its hello
        except Exception:
            log.exception("peer.greeting_failed from %s", stream.peer)
            stream.close(encode_goodbye(Goodbye("an internal error", lasting=True)))

    def _check(self, stream: PeerStream, hello: Hello) -> None:
        """Raises _RefusedError if this node does not accept links from the sender."""
        objection = self._rules.certificate_objection(stream.certificate, hello)
        if recovered_as := self._owner.recovered_without(hello):  # even if its certificate is invalid now
            if not objection:  # it may go on serving its clients
                self._rules.report_other_cluster(hello)
            why = f"the cluster was recovered without node {hello.node}: stop it"
            self._rules.log_refusal(f"node {hello.node} from {stream.peer}", why)
            address = self._rules.hello.address
            raise _RefusedError(Goodbye(why, lasting=True, other_cluster=address, recovered_as=recovered_as))
        is_foreign = self._rules.proof_of_other_cluster(hello)  # even if its certificate is no longer valid
        if not objection and self._rules.is_unknown_acquaintance(hello):
            self._owner.met_unknown_node(hello)
        objection = objection or self._rules.objection(hello)
        is_query = hello.epoch == duplicate_identity.QUERY_EPOCH
        if not objection and not is_query and hello.node > self._rules.hello.node:
            objection = f"node {hello.node} waits to be dialled by node {self._rules.hello.node}"
        if not objection and not is_query and hello.epoch >= EPOCH_MAX:
            objection = f"epoch {hello.epoch} is out of range"
        if objection:
            is_level_query = is_query and not hello.version  # see level_query.py
            if not is_level_query:
                self._rules.log_refusal(f"node {hello.node} from {stream.peer}", objection)
            address = self._rules.hello.address if is_foreign else ""
            epoch = self._owner.epoch_without(hello)  # even if its certificate was revoked with it
            raise _RefusedError(Goodbye(objection, lasting=True, other_cluster=address, epoch_without=epoch))

    async def _check_identity(self, hello: Hello) -> None:
        """Raises _RefusedError if this node is connected to another live process with the same identity."""
        refusal = await duplicate_identity.refusal(self._owner.link_to(hello.node), hello)
        if refusal is not None:
            self._rules.log_refusal(f"node {hello.node} at {hello.address}", refusal.why)
            raise _RefusedError(refusal)

    def _add_lane(self, stream: PeerStream, hello: Hello) -> None:
        """Adds the stream to the link of its epoch. Raises _RefusedError if a newer epoch is known."""
        if hello.epoch == duplicate_identity.QUERY_EPOCH:
            self._owner.peer_located(hello)
            raise _RefusedError(Goodbye(duplicate_identity.NO_DUPLICATE))
        newest = self._newest.get(hello.node)
        if newest is None or hello.epoch > newest.hello.epoch:
            if newest is not None:
                newest.end(Goodbye("a newer connection replaced it"))
            newest = self._newest[hello.node] = _IncomingLink(hello)
        elif hello != newest.hello or stream.lane in newest.lanes or newest.is_over:
            why = f"epoch {hello.epoch} is not newer than {newest.hello.epoch}"
            raise _RefusedError(Goodbye(why, newest_epoch=newest.hello.epoch))
        newest.lanes[stream.lane] = stream
        if len(newest.lanes) == 2:
            self._open_link(newest)
        else:
            loop = asyncio.get_running_loop()
            loop.call_later(handshake_rules.HANDSHAKE_SECONDS, newest.check_timeout)

    def _open_link(self, incoming: _IncomingLink) -> None:
        control, bulk = incoming.lanes["control"], incoming.lanes["bulk"]
        if control.is_closed_by_peer or bulk.is_closed_by_peer:
            # If this process was paused, dozens of attempts wait here that the peers have given up.
            incoming.end(Goodbye("the peer closed the connection during the handshake"))
            return
        answer = encode_hello(self._rules.greeting(incoming.hello.epoch))
        # The hello must precede the first message, which the receiver may send as soon as the link is open.
        control.write(answer)
        bulk.write(answer)
        incoming.opened(self._owner.open_link(incoming.hello, control, bulk))


def _read_hello(envelope: bytes) -> Hello:
    hello = decode_greeting(envelope)
    if isinstance(hello, Goodbye):
        raise WireError("the first message is a goodbye")
    return hello
