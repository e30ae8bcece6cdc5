"""One connection to a broker, by MQTT 5. All packets of one pass of the event loop go out in one write.

Invariants:
- The broker keeps the session, so a message that was not acknowledged goes to the next connection.
- Messages are acknowledged in the order of their arrival, as MQTT demands.
- It never connects again. After any failure `keep` raises, and the job starts again.
"""

from __future__ import annotations

import asyncio
import logging
import os
import ssl
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from holdfast._shared.logged_errors import logged_error
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode

from holdfast_worker.destinations import Broker
from holdfast_worker.mqtt import packets
from holdfast_worker.mqtt.expiries import record_certificate
from holdfast_worker.mqtt.topics import logged_topic
from holdfast_worker.run import RetryError

RESPONSE_S: Final = 10
"""The timeout of each step of connecting, and also the keepalive interval."""
ACK_TIMEOUT_S: Final = 60
"""The timeout for the broker's acknowledgement, which an overloaded broker may drop."""
SESSION_S: Final = 24 * 3600
"""How long the broker keeps requests for a bridge that is down."""
UNACKNOWLEDGED_MAX: Final = 4000
"""The maximum number of unacknowledged messages in each direction."""
BACKLOG_MAX, BACKLOG_BYTES_MAX = 1000, 8 << 20
"""The backlog limits: the number of unsent messages, and the bytes not yet acknowledged."""
IDLE_MAX: Final = 10
"""Messages from `publish_if_idle` are sent only while fewer than this many are unacknowledged."""
TURN_S: Final = 0.002
"""After a read that took longer than this, reading pauses for this long to let other work run.

An event from the cluster needs many passes of the loop.
"""
PACKET_BYTES_MAX: Final = 16 << 20
"""The largest packet that the bridge accepts. The broker drops larger messages."""
HEADER_BYTES: Final = 16
NUMBER_MAX: Final = 0xFFFF
_OLD_VERSION: Final = (1, 0x84)
"""The codes for an unsupported protocol version, in MQTT 3 and in MQTT 5."""
_NOT_AUTHORIZED: Final = 0x87
_MESSAGE_REFUSALS: Final = (0x80, 0x83, 0x90, 0x95, 0x99)
"""Reason codes that refuse only one message, such as 0x95 (too large).

They do not end the connection: a new one would get them again, so one device could stop all others.
"""
_CLOSED_AT_ONCE: Final = (
    "has closed the connection immediately: check mqtt:// or mqtts://, tls_cert, and that it speaks MQTT 5"
)

log = logging.getLogger(__name__)


@dataclass(slots=True)
class Message:
    """A received message.

    `number` is its packet id, or 0 if it needs no acknowledgement. `is_duplicate` is MQTT's DUP flag.
    """

    topic: str
    payload: bytes
    number: int
    is_duplicate: bool = False
    is_done: bool = False


class _Sent(NamedTuple):
    topic: str
    bytes: int
    at: float
    acked: asyncio.Future[bool] | None


class Connection(asyncio.Protocol):
    """The bridge's MQTT client, which subscribes, publishes and acknowledges on one connection.

    Attributes:
        has_session: Whether the broker has kept the session of an earlier connection.
        has_subscribed: Whether the subscription is confirmed. Messages that arrive earlier were queued in
            that session.
    """

    def __init__(self, broker: Broker, client_id: str) -> None:
        self.has_session = self.has_subscribed = False
        self._broker, self._loop = broker, asyncio.get_running_loop()
        self._client_id, self._keepalive_s, self._heard_at = client_id, RESPONSE_S, 0.0
        self._link: asyncio.Transport | None = None
        self._unread, self._number = bytearray(), 0
        self._unwritten: list[bytes] = []
        self._receive: Callable[[Message], None]
        self._failure: asyncio.Future[str] = self._loop.create_future()
        self._answer: asyncio.Future[Any] = self._loop.create_future()
        self._arrived: deque[Message] = deque()
        self._unsent: deque[tuple[str, bytes, asyncio.Future[bool]]] = deque()
        self._optional: deque[tuple[str, bytes]] = deque(maxlen=UNACKNOWLEDGED_MAX)
        self._sent: dict[int, _Sent] = {}
        self._sent_max, self._bytes_max, self._backlog_bytes = 0, PACKET_BYTES_MAX, 0

    # ---- start and end: they raise RetryError ----

    async def open(self, filters: list[str], hints: str, receive: Callable[[Message], None]) -> None:
        """Connects and subscribes to `filters`.

        `hints` is an additional topic, which the broker may refuse. `receive` gets each message, and must
        pass it to `acknowledge` in time.
        """
        self._receive = receive
        link = await self._connect()
        record_certificate(self._broker, link.get_extra_info("ssl_object"))
        properties: Any = Properties(PacketTypes.CONNECT)  # type: ignore[no-untyped-call]  # in Paho
        properties.SessionExpiryInterval, properties.ReceiveMaximum = SESSION_S, UNACKNOWLEDGED_MAX
        properties.MaximumPacketSize = PACKET_BYTES_MAX
        user, password = self._broker.user or "", self._broker.password or ""
        self._write(packets.connect(self._client_id, user, password, RESPONSE_S, properties.pack()))
        await self.expect(self._answer, "does not answer: check its port, and that it speaks MQTT 5")
        self._answer = self._loop.create_future()
        self._write(packets.subscribe(self._next_number(), dict.fromkeys(filters, 1) | {hints: 0}))
        await self.expect(self._answer, "does not answer a subscription")
        for each, code in zip(filters, self._answer.result(), strict=False):
            if code != 1:
                raise self._error(
                    f"refuses the subscription to {each} with QoS 1: {_name(packets.SUBACK, code)}"
                )

    async def _connect(self) -> asyncio.Transport:
        broker = self._broker
        try:
            context = await asyncio.to_thread(_context_of, broker)
            async with asyncio.timeout(RESPONSE_S):
                link, _ = await self._loop.create_connection(
                    lambda: self, broker.host, broker.port, ssl=context
                )
        except ConnectionResetError, ssl.SSLEOFError:
            raise self._error(_CLOSED_AT_ONCE) from None
        except (OSError, ValueError) as error:
            advice = ""
            if isinstance(error, ssl.SSLError):
                advice = ". Check tls_ca, tls_cert and tls_key"
            cause = os.strerror(error.errno) if isinstance(error, ConnectionError) and error.errno else error
            raise self._error(f"cannot be reached: {str(cause) or 'timed out'}{advice}") from None
        self._link = link
        return link

    async def expect(self, answer: asyncio.Future[Any], otherwise: str) -> None:
        """Waits for a response from the broker, and raises RetryError with `otherwise` on a timeout."""
        await asyncio.wait([answer, self._failure], timeout=RESPONSE_S, return_when=asyncio.FIRST_COMPLETED)
        if self._failure.done() or not answer.done():
            raise self._error(self._failure.result() if self._failure.done() else otherwise)

    async def keep(self) -> None:
        """Sends pings until the connection fails."""
        ping_at = 0.0
        while not self._failure.done():
            if (now := self._loop.time()) >= self._heard_at + 2 * self._keepalive_s:
                self._fail("has ended the connection: Keep alive timeout")
            elif now >= ping_at:
                ping_at = now + self._keepalive_s / 2
                self._write(packets.PING)
            if self._sent and self._loop.time() >= next(iter(self._sent.values())).at + ACK_TIMEOUT_S:
                self._fail(f"has not acknowledged a message for {ACK_TIMEOUT_S} s: it is overloaded")
            await asyncio.wait([self._failure], timeout=1)
        raise self._error(self._failure.result())

    def close(self) -> None:
        """Closes the connection, after sending pending acknowledgements if the socket accepts them."""
        self._fail("was left")
        if self._link is not None:
            self._unwritten.append(packets.GOODBYE)
            self._flush()
            self._link.abort()

    def _error(self, what: str) -> RetryError:
        return RetryError(f"the broker {self._broker.address} {what}")

    def _fail(self, what: str) -> None:
        if not self._failure.done():
            self._failure.set_result(what)

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 - it reports no more than this
        if self._sent_max:
            self._fail("has closed the connection: it has stopped, or another bridge has the same user")
        else:
            self._fail(_CLOSED_AT_ONCE)

    # ---- receiving ----

    def data_received(self, data: bytes) -> None:
        began, self._heard_at = time.monotonic(), self._loop.time()
        unread, at = self._unread, 0
        unread += data
        try:
            while not self._failure.done():
                try:
                    start, end = packets.sized(unread, at + 1)
                except IndexError:
                    break
                if end - start > PACKET_BYTES_MAX:
                    self._fail(f"has sent a packet of {end - start} bytes, which is more than agreed")
                if end > len(unread):
                    break
                self._handle_packet(unread[at], bytes(unread[start:end]))
                at = end
        except Exception as error:  # noqa: BLE001 - Paho raises many kinds for properties that are not MQTT's
            self._fail(
                f"has sent what the bridge cannot read: {logged_error(error)}"
                if self._sent_max
                else _CLOSED_AT_ONCE
            )
        del unread[: len(unread) if self._failure.done() else at]
        if self._link is not None and time.monotonic() > began + TURN_S:
            self._link.pause_reading()
            self._loop.call_later(TURN_S, self._read_on, self._link)

    def _read_on(self, link: asyncio.Transport) -> None:
        if not self._failure.done():
            link.resume_reading()

    def _handle_packet(self, first: int, body: bytes) -> None:
        if (kind := first >> 4) == packets.PUBACK:
            self._on_puback(int.from_bytes(body[:2]), body[2] if body[2:] else 0)
        elif kind == packets.PUBLISH:
            message = Message(*packets.published(first, body), bool(first & packets.DUP))
            if message.number:
                self._arrived.append(message)
            (self.acknowledge if first & packets.RETAIN else self._receive)(message)
        elif kind == packets.CONNACK:
            self._on_connected(body)
        elif kind == packets.SUBACK:
            self.has_subscribed = True
            self._answer.set_result(body[packets.sized(body, 2)[1] :])
        elif kind == packets.DISCONNECT:
            self._fail(f"has ended the connection: {_name(kind, body[0] if body else 0)}")
        elif kind != packets.PINGRESP:
            raise ValueError(f"a packet of kind {kind}")

    def _on_connected(self, body: bytes) -> None:
        if (code := body[1]) in _OLD_VERSION:
            self._fail("refuses the connection: Unsupported protocol version. The bridge needs MQTT 5")
        elif code:
            advice = "Check the destination's user and its secret"
            self._fail(f"refuses the connection: {_name(packets.CONNACK, code)}. {advice}")
        else:
            limits: Any = Properties(PacketTypes.CONNACK)  # type: ignore[no-untyped-call]  # in Paho
            limits.unpack(body[2:])
            self.has_session = bool(body[0] & 1)
            self._sent_max = min(UNACKNOWLEDGED_MAX, getattr(limits, "ReceiveMaximum", UNACKNOWLEDGED_MAX))
            self._bytes_max = getattr(limits, "MaximumPacketSize", PACKET_BYTES_MAX)
            self._keepalive_s = min(RESPONSE_S, getattr(limits, "ServerKeepAlive", 0) or RESPONSE_S)
            self._answer.set_result(None)

    def acknowledge(self, message: Message) -> None:
        """Marks a message as done.

        It is acknowledged to the broker once all earlier messages are done too.
        """
        message.is_done, message.payload = True, b""
        while self._arrived and self._arrived[0].is_done:
            self._write(packets.puback(self._arrived.popleft().number))

    # ---- sending ----

    @property
    def is_backlogged(self) -> bool:
        """Whether publishers should wait for their last message to be acknowledged before sending more."""
        return len(self._unsent) > BACKLOG_MAX or self._backlog_bytes > BACKLOG_BYTES_MAX

    def publish(self, topic: str, payload: bytes) -> asyncio.Future[bool]:
        """Sends a message with QoS 1, in the order of the calls.

        The returned future completes when the broker has the message. Its result is False if no client will
        get it.
        """
        acked: asyncio.Future[bool] = self._loop.create_future()
        if (size := len(topic.encode()) + len(payload) + HEADER_BYTES) > self._bytes_max:
            text = "mqtt.too_large topic=%r bytes=%d broker_allows=%d"
            log.warning(text, logged_topic(topic), size, self._bytes_max)
            acked.set_result(False)
        else:
            self._unsent.append((topic, payload, acked))
            self._backlog_bytes += len(payload)
            self._send()
        return acked

    def publish_if_idle(self, topic: str, payload: bytes) -> None:
        """Sends a low-priority message when no other is waiting.

        If too many pile up, the oldest are dropped.
        """
        if len(topic.encode()) + len(payload) + HEADER_BYTES <= self._bytes_max:
            self._optional.append((topic, payload))
            self._send()

    def _send(self) -> None:
        while self._unsent and len(self._sent) < self._sent_max:
            self._send_one(*self._unsent.popleft())
        # The broker's acknowledgements queue behind a flood, so most of its window must stay free.
        while self._optional and len(self._sent) < min(IDLE_MAX, self._sent_max / 2):
            self._send_one(*self._optional.popleft(), None)

    def _send_one(self, topic: str, payload: bytes, acked: asyncio.Future[bool] | None) -> None:
        self._write(packets.publish(number := self._next_number(), topic, payload))
        self._sent[number] = _Sent(topic, len(payload) if acked else 0, self._loop.time(), acked)

    def _on_puback(self, number: int, code: int) -> None:
        topic, size, _, acked = self._sent.pop(number)
        self._backlog_bytes -= size
        cause = _name(packets.PUBACK, code) if code >= packets.FAILURE else ""
        if cause and code not in _MESSAGE_REFUSALS:
            advice = ". Check the permissions of the bridge's user" if code == _NOT_AUTHORIZED else ""
            self._fail(f"refuses a message to {logged_topic(topic)}: {cause}{advice}")
            return
        if cause:
            log.warning("mqtt.refused topic=%r bytes=%d cause=%r", logged_topic(topic), size, cause)
        if acked is not None and not acked.cancelled():
            acked.set_result(not cause and code != packets.NO_SUBSCRIBERS)
        self._send()

    def _next_number(self) -> int:
        self._number = self._number % NUMBER_MAX + 1
        while self._number in self._sent:
            self._number = self._number % NUMBER_MAX + 1
        return self._number

    def _write(self, packet: bytes) -> None:
        if not self._unwritten:
            self._loop.call_soon(self._flush)
        self._unwritten.append(packet)

    def _flush(self) -> None:
        data, self._unwritten = b"".join(self._unwritten), []
        if data and self._link is not None and not self._link.is_closing():
            self._link.write(data)


def _context_of(broker: Broker) -> ssl.SSLContext | None:
    """Builds the TLS context for a broker, or returns None without TLS. It blocks while reading files."""
    if broker.tls is None:
        return None
    context = ssl.create_default_context(cafile=broker.tls.ca)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # it refuses the CA of mosquitto-tls(7)
    if broker.tls.cert:
        context.load_cert_chain(broker.tls.cert, broker.tls.key, password="")  # never prompt
    return context


def _name(kind: int, code: int) -> str:
    """Returns the name of a reason code in this kind of packet."""
    try:
        return str(ReasonCode(kind, identifier=code))
    except KeyError, ValueError:
        return f"code {code}"
