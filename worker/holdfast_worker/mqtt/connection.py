"""One connection to a broker, by MQTT 5. Paho speaks the protocol, on the worker's event loop.

Invariants:
- The broker keeps the session, so a message that was not acknowledged goes to the next connection.
- Messages are acknowledged in the order of their arrival, as MQTT demands.
- It never connects again. After any failure `keep` raises, and the job starts anew.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from paho.mqtt import client as paho
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions

from holdfast_worker.destinations import Broker
from holdfast_worker.mqtt.expiries import note_broker
from holdfast_worker.run import RetryError

ANSWER_S: Final = 10
"""For each step of the start, and the keepalive."""
TAKEN_S: Final = 60
"""For the acknowledgement of a message. An overloaded broker may drop it."""
SESSION_S: Final = 24 * 3600
"""How long the broker keeps requests for a bridge that is down."""
UNACKNOWLEDGED_MAX: Final = 4000
"""In each direction."""
BACKLOG_MAX, BACKLOG_BYTES_MAX = 1000, 8 << 20
"""Of messages that wait to be sent, and of all that the broker has not taken."""
IDLE_MAX: Final = 10
"""With fewer unacknowledged messages, those of `publish_if_idle` are sent."""
TURN_S: Final = 0.002
"""After a longer read, other work gets this time. Paho reads as many packets at once as are unacknowledged,
and an event of the cluster needs many passes of the event loop.
"""
PACKET_BYTES_MAX: Final = 16 << 20
"""The broker drops larger messages instead of sending them here."""
HEADER_BYTES: Final = 16
_CLOSED_AT_ONCE: Final = (
    "has closed the connection at once: check mqtt:// or mqtts://, tls_cert, and that it speaks MQTT 5"
)

log = logging.getLogger(__name__)


@dataclass(slots=True)
class Message:
    """One that has arrived. `number`: 0 if it needs no acknowledgement. `is_duplicate`: MQTT's DUP."""

    topic: str
    payload: bytes
    number: int
    is_duplicate: bool = False
    is_done: bool = False


class _Sent(NamedTuple):
    topic: str
    bytes: int
    at: float
    taken: asyncio.Future[bool] | None


class Connection:
    """See the module docstring.

    Attributes:
        has_session: the broker has kept the session of an earlier connection.
    """

    def __init__(self, broker: Broker, client_id: str) -> None:
        self.has_session = False
        self._broker, self._loop = broker, asyncio.get_running_loop()
        self._paho = paho.Client(
            CallbackAPIVersion.VERSION2, client_id, protocol=paho.MQTTv5, reconnect_on_failure=False,
            manual_ack=True,
        )  # fmt: skip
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
        """Connects and subscribes. `receive` gets each message, and must pass it to `acknowledge` in time.

        hints: a further topic, which the broker may refuse and keeps nothing of.
        """
        self._receive = receive
        client: Any = self._paho  # its types forbid callbacks that return something
        connecting = self._loop.run_in_executor(None, self._connect)
        try:
            link = await asyncio.shield(connecting)
        except (ConnectionResetError, ssl.SSLEOFError):
            raise self._error(_CLOSED_AT_ONCE) from None
        except (OSError, ValueError) as problem:
            advice = ". Check tls_ca, tls_cert and tls_key" * isinstance(problem, ssl.SSLError)
            raise self._error(f"cannot be reached: {problem}{advice}") from None
        finally:
            await asyncio.wait([connecting])  # a late one would take the session from the next worker
        client.on_connect, client.on_disconnect = self._on_connect, self._on_disconnect
        client.on_message, client.on_publish = self._on_message, self._on_publish
        client.on_subscribe = lambda _client, _data, _number, codes, _more: self._answer.set_result(codes)
        client.on_socket_register_write = lambda *_: self._loop.add_writer(link, client.loop_write)
        client.on_socket_unregister_write = lambda *_: self._loop.remove_writer(link)
        client.on_socket_close = lambda *_: self._loop.remove_reader(link)
        self._loop.add_reader(link, self._read)
        await self.expect(self._answer, "does not answer: check its port, and that it speaks MQTT 5")
        self._answer = self._loop.create_future()
        # A retained request would take effect again at each start.
        options = SubscribeOptions(qos=1, retainHandling=SubscribeOptions.RETAIN_DO_NOT_SEND)
        client.subscribe([(each, options) for each in filters] + [(hints, SubscribeOptions(qos=0))])
        await self.expect(self._answer, "does not answer a subscription")
        for each, code in zip(filters, self._answer.result()[:-1], strict=True):
            if code.value != 1:
                raise self._error(f"refuses the subscription to {each} with QoS 1: {code}")

    def _connect(self) -> socket.socket:
        """Blocks."""
        broker, client = self._broker, self._paho
        if broker.tls is not None:
            context = ssl.create_default_context(cafile=broker.tls.ca)
            context.verify_flags &= (
                ~ssl.VERIFY_X509_STRICT
            )  # from Python 3.13; it refuses the CA of mosquitto-tls(7)
            if broker.tls.cert:
                context.load_cert_chain(broker.tls.cert, broker.tls.key, password="")  # never a prompt
            client.tls_set_context(context)
        if broker.user:
            client.username_pw_set(broker.user, broker.password or None)
        client.max_inflight_messages = 0  # the broker's limit is known only later
        wishes: Any = Properties(PacketTypes.CONNECT)  # type: ignore[no-untyped-call]  # in Paho
        wishes.SessionExpiryInterval, wishes.ReceiveMaximum = SESSION_S, UNACKNOWLEDGED_MAX
        wishes.MaximumPacketSize = PACKET_BYTES_MAX
        client.connect(broker.host, broker.port, ANSWER_S, clean_start=False, properties=wishes)
        if not isinstance(link := client.socket(), socket.socket):  # Paho's first write has failed
            raise ConnectionResetError
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        note_broker(broker, link)
        return link

    async def expect(self, answer: asyncio.Future[Any], otherwise: str) -> None:
        """Waits for something from the broker. otherwise: what to say of the broker if it does not come."""
        await asyncio.wait([answer, self._failure], timeout=ANSWER_S, return_when=asyncio.FIRST_COMPLETED)
        if self._failure.done() or not answer.done():
            raise self._error(self._failure.result() if self._failure.done() else otherwise)

    async def keep(self) -> None:
        """Sends pings until the connection fails."""
        while not self._failure.done():
            self._paho.loop_misc()
            if self._sent and self._loop.time() >= next(iter(self._sent.values())).at + TAKEN_S:
                self._fail(f"has not acknowledged a message for {TAKEN_S} s: it is overloaded")
            await asyncio.wait([self._failure], timeout=1)
        raise self._error(self._failure.result())

    def close(self) -> None:
        """Sends the acknowledgements that are due, if the socket takes them."""
        self._paho.disconnect()
        self._paho.loop_write()
        if isinstance(link := self._paho.socket(), socket.socket):
            self._loop.remove_reader(link)
            self._loop.remove_writer(link)
            self._paho.on_socket_close = self._paho.on_socket_unregister_write = None
            link.close()

    def _error(self, what: str) -> RetryError:
        return RetryError(f"the broker {self._broker.address} {what}")

    def _fail(self, what: str) -> None:
        if not self._failure.done():
            self._failure.set_result(what)

    def _on_connect(self, _client: object, _data: object, flags: Any, code: Any, limits: Any) -> None:
        if code.is_failure:
            is_old = code == "Unsupported protocol version"
            advice = "The bridge needs MQTT 5" if is_old else "Check the destination's user and its secret"
            self._fail(f"refuses the connection: {code}. {advice}")
            return
        self.has_session = flags.session_present
        self._sent_max = min(UNACKNOWLEDGED_MAX, getattr(limits, "ReceiveMaximum", UNACKNOWLEDGED_MAX))
        self._bytes_max = getattr(limits, "MaximumPacketSize", PACKET_BYTES_MAX)
        self._answer.set_result(None)

    def _on_disconnect(self, _client: object, _data: object, flags: Any, code: Any, _more: object) -> None:
        if flags.is_disconnect_packet_from_server or code == "Keep alive timeout":
            self._fail(f"has ended the connection: {code}")
        elif self._sent_max:
            self._fail("has closed the connection: it has stopped, or another bridge has the same user")
        else:
            self._fail(_CLOSED_AT_ONCE)

    # ---- receiving ----

    def _read(self) -> None:
        began = time.monotonic()
        try:
            self._paho.loop_read()
        except Exception as problem:  # noqa: BLE001 - Paho raises many kinds for a packet that is not MQTT
            self._fail(f"has sent what the bridge cannot read: {problem!r}")
            return
        if not isinstance(link := self._paho.socket(), socket.socket):
            return
        is_long = time.monotonic() > began + TURN_S
        # What TLS has decrypted no longer makes the socket readable.
        if is_long or (isinstance(link, ssl.SSLSocket) and link.pending()):
            self._loop.remove_reader(link)
            self._loop.call_later(TURN_S * is_long, self._read_on, link)

    def _read_on(self, link: socket.socket) -> None:
        if link.fileno() >= 0:  # it is still open
            self._loop.add_reader(link, self._read)
            self._read()

    def _on_message(self, _client: object, _data: object, given: paho.MQTTMessage) -> None:
        message = Message(given.topic, bytes(given.payload), given.mid if given.qos else 0, bool(given.dup))
        if message.number:
            self._arrived.append(message)
        if given.retain:
            self.acknowledge(message)
        else:
            self._receive(message)

    def acknowledge(self, message: Message) -> None:
        """The broker may forget the message."""
        message.is_done, message.payload = True, b""
        while self._arrived and self._arrived[0].is_done:
            self._paho.ack(self._arrived.popleft().number, 1)

    # ---- sending ----

    @property
    def is_backlogged(self) -> bool:
        """Whether those who can should wait for their last message before they publish more."""
        return len(self._unsent) > BACKLOG_MAX or self._backlog_bytes > BACKLOG_BYTES_MAX

    def publish(self, topic: str, payload: bytes) -> asyncio.Future[bool]:
        """Sends with QoS 1, in the order of the calls.

        The result is done when the broker has the message. False: nobody has subscribed to it.
        """
        taken: asyncio.Future[bool] = self._loop.create_future()
        if (size := len(topic.encode()) + len(payload) + HEADER_BYTES) > self._bytes_max:
            log.warning("mqtt.too_large topic=%r bytes=%d broker_allows=%d", topic, size, self._bytes_max)
            taken.set_result(False)
        else:
            self._unsent.append((topic, payload, taken))
            self._backlog_bytes += len(payload)
            self._send()
        return taken

    def publish_if_idle(self, topic: str, payload: bytes) -> None:
        """Sends when no other message waits. Of too many such, the oldest are dropped."""
        if len(topic.encode()) + len(payload) + HEADER_BYTES <= self._bytes_max:
            self._optional.append((topic, payload))
            self._send()

    def _send(self) -> None:
        while self._unsent and len(self._sent) < self._sent_max:
            self._send_one(*self._unsent.popleft())
        # The broker's acknowledgements queue behind a flood, so most of its window must stay free.
        while self._optional and len(self._sent) < min(IDLE_MAX, self._sent_max / 2):
            self._send_one(*self._optional.popleft(), None)

    def _send_one(self, topic: str, payload: bytes, taken: asyncio.Future[bool] | None) -> None:
        number = self._paho.publish(topic, payload, qos=1).mid
        self._sent[number] = _Sent(topic, len(payload) if taken else 0, self._loop.time(), taken)

    def _on_publish(self, _client: object, _data: object, number: int, code: Any, _more: object) -> None:
        topic, size, _, taken = self._sent.pop(number)
        self._backlog_bytes -= size
        if code.is_failure:
            self._fail(f"refuses a message to {topic[:200]}: {code}. Check the rights of the bridge's user")
            return
        if taken is not None and not taken.cancelled():
            taken.set_result(code != "No matching subscribers")
        self._send()
