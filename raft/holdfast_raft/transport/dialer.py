"""Keeps a link to one peer with a higher id: dials, does the handshake, waits for the end, and repeats.

Invariant: no message is delivered before the hellos of both lanes are accepted.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import socket
from collections.abc import Mapping

from holdfast_raft.transport import handshake_rules
from holdfast_raft.transport.handshake_codec import (
    Goodbye,
    Hello,
    WireError,
    decode_greeting,
    encode_goodbye,
    encode_hello,
)
from holdfast_raft.transport.handshake_rules import EPOCH_MAX, Backoff, HandshakeRules, RefusedError
from holdfast_raft.transport.link import Link, LinkOwner
from holdfast_raft.transport.stream import PeerStream, dial, locate

log = logging.getLogger(__name__)


class Dialer:
    def __init__(
        self, rules: HandshakeRules, peer: int, addresses: Mapping[int, str], owner: LinkOwner
    ) -> None:
        """Creates a dialer for `peer`, which looks up its HOST:PORT in `addresses` at each attempt."""
        self._rules = rules
        self._peer = peer
        self._addresses = addresses
        self._owner = owner
        self._epoch = 0
        self._retry_now = asyncio.Event()

    def retry_now(self) -> None:
        """Skips the backoff before the next attempt, because the peer is known to be up."""
        self._retry_now.set()

    async def run(self) -> None:
        """Connects to the peer, and reconnects with backoff after every failure, until cancelled."""
        backoff = Backoff()
        while True:
            peer = self._describe_peer()
            connected_seconds, refused = 0.0, False
            try:
                connected_seconds, refused = await self._connect_once()
            except (RefusedError, WireError) as error:
                self._rules.log_refusal(peer, str(error))
                refused = True
            except socket.gaierror as error:
                self._rules.log_refusal(peer, f"its host name does not resolve: {error.strerror}")
            except OSError as error:  # includes TimeoutError
                log.debug("peer.unreachable %s: %s", peer, str(error) or "no answer in time")
            except Exception:
                # A bug. Keep trying, because the node needs its peers.
                log.exception("peer.dialling_failed %s", peer)
                refused = True
            pause = backoff.pause(connected_seconds, refused=refused, jitter=random.random())
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause):
                    await self._retry_now.wait()
                    backoff = Backoff()
            self._retry_now.clear()

    def _describe_peer(self) -> str:
        return f"node {self._peer} at {self._addresses.get(self._peer)}"

    async def _connect_once(self) -> tuple[float, bool]:
        """Opens a link and waits for its end. Returns its duration, and whether a quick retry is useless."""
        self._epoch = self._rules.next_epoch(self._epoch)
        streams: list[PeerStream] = []
        last = Goodbye(f"node {self._rules.hello.node} gave up the handshake")
        try:
            link = await self._shake_hands(streams)
            began = asyncio.get_running_loop().time()
            try:
                # shield: cancelling the dialer must not cancel a future that others wait for.
                ending = await asyncio.shield(link.ended)
            finally:
                link.end("this node stopped dialling")
        except (RefusedError, WireError) as error:
            last = Goodbye(str(error), lasting=True)
            raise
        finally:
            for stream in streams:
                stream.close(encode_goodbye(last))
        return asyncio.get_running_loop().time() - began, ending.lasting

    async def _shake_hands(self, streams: list[PeerStream]) -> Link:
        """Exchanges hellos on both lanes and opens the link. Adds each open stream to `streams`."""
        hello = encode_hello(self._rules.greeting(self._epoch, self._peer))
        address = self._addresses[self._peer]
        ips = await locate(address, self._rules.resolve)
        async with asyncio.timeout(handshake_rules.HANDSHAKE_SECONDS):
            for lane in ("control", "bulk"):
                streams.append(await dial(address, ips, lane, self._rules.tls))
                streams[-1].write(hello)
            answers = [self._read_answer(await stream.first_envelope(), stream) for stream in streams]
        if answers[0] != answers[1] or answers[0].node != self._peer or answers[0].epoch != self._epoch:
            raise RefusedError(f"answered as {answers[0]} on control and {answers[1]} on bulk")
        objection = self._rules.objection(answers[0])
        if objection:
            raise RefusedError(objection)
        self._rules.forget_refusal(self._describe_peer())
        return self._owner.open_link(answers[0], streams[0], streams[1])

    def _read_answer(self, envelope: bytes, stream: PeerStream) -> Hello:
        """Returns the peer's hello. A refusal raises RefusedError if it is lasting, or else OSError."""
        answer = decode_greeting(envelope)
        expected = self._rules.hello._replace(node=self._peer, address=self._addresses[self._peer])
        claimed = answer if isinstance(answer, Hello) else expected
        if objection := self._rules.certificate_objection(stream.certificate, claimed):
            raise RefusedError(objection)
        if isinstance(answer, Hello):
            return answer
        if answer.newest_epoch < EPOCH_MAX:
            self._epoch = max(self._epoch, answer.newest_epoch)
        if answer.holder:
            self._owner.identity_taken(answer)
        if answer.lasting:
            self._rules.handle_refusal(answer, expected.address)
            raise RefusedError(f"the peer refuses this node: {answer.why}")
        raise ConnectionError(answer.why)
