"""Queues the requests of devices, and responds to them.

Invariants:
- The requests of one device are carried out one at a time, in the order of their arrival.
- A request is acknowledged only after the cluster has responded and the broker has accepted our response.
"""

from __future__ import annotations

import asyncio
import secrets
import zlib
from collections import deque
from typing import Final, NamedTuple

from holdfast._shared.text import printable

from holdfast_worker.mqtt import shadows
from holdfast_worker.mqtt.actions import Actions
from holdfast_worker.mqtt.backlog import Backlog
from holdfast_worker.mqtt.connection import UNACKNOWLEDGED_MAX, Connection, Message
from holdfast_worker.mqtt.fetches import Fetches
from holdfast_worker.mqtt.presence import Presence
from holdfast_worker.mqtt.revocations import Revocations
from holdfast_worker.mqtt.shadows import Rejected
from holdfast_worker.mqtt.topics import NOBODY, Address, Settings
from holdfast_worker.run import Run

QUEUE_MAX, QUEUE_BYTES_MAX = 1000, 1 << 20
"""The limits on the number and size of one device's waiting requests."""
WAITING_MAX: Final = 2 * UNACKNOWLEDGED_MAX
"""The limit on all waiting requests. The broker holds back QoS 1 requests before it is reached."""
WAITING_BYTES_MAX: Final = 64 << 20
TIMEOUT_S: Final = 45.0
"""How long a request is retried while the cluster is unavailable.

A document recognizes a retry for a minute.
"""
LEVEL_CHARS_MAX: Final = 4000
"""The length limit for the names in a topic, which no valid name exceeds.

With longer names, the response's topic might exceed MQTT's limit.
"""
ALONE_S: Final = 15.0
"""How long after the start a request with another prefix is left for another bridge.

Two bridges with the same user may share a session, which they take from each other within this time.
"""
NOT_FOUND: Final = 404


class _Waiting(NamedTuple):
    message: Message
    address: Address
    give_up_at: float
    sent_at: float
    is_after_loss: bool


class _Queue(deque[_Waiting]):
    bytes = 0
    """The total size of the payloads, including the request that is being carried out."""


class Requests:
    """Keeps a queue of requests for each thing, and serves each queue in order.

    Attributes:
        has_received: A future that completes once the broker has delivered any message.
    """

    def __init__(
        self,
        run: Run,
        settings: Settings,
        connection: Connection,
        actions: Actions,
        tasks: asyncio.TaskGroup,
        revocations: Revocations,
        presence: Presence,
        fetches: Fetches,
        backlog: Backlog,
    ) -> None:
        self._backlog = backlog
        self._revocations, self._presence, self._fetches = revocations, presence, fetches
        self._run, self._settings, self._connection, self._actions = run, settings, connection, actions
        self._tasks, self._now = tasks, asyncio.get_running_loop().time
        self._alone_at = self._now() + ALONE_S
        self._queues: dict[str, _Queue] = {}
        self._count = self._bytes = self._rejected = 0
        self._last_rejected: tuple[Address, Rejected] | None = None
        self.has_received: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def rejections(self) -> str:
        """Summarizes the rejections for the job's status, because most firmware does not show them.

        Returns an empty string if there were none.
        """
        if self._last_rejected is None:
            return ""
        address, rejection = self._last_rejected
        body, cause = rejection.body, rejection.cause
        last = printable(f"{address.action} of {address.device[:80]}: {body['code']} {cause[:160]}")
        return f"{self._rejected} of {self._run.items} requests rejected, last {last}"

    def receive(self, message: Message) -> None:
        """Adds a message to its device's queue, unless a limit is reached."""
        if not self.has_received.done():
            self.has_received.set_result(None)
        address = self._settings.address_of(message.topic)
        if address is None and self._now() < self._alone_at:
            self._tasks.create_task(self._drop_when_alone(message))
        elif address is not None and address.level == NOBODY:
            self._backlog.receive(message.payload)
            self._connection.acknowledge(message)
        elif (
            address is None
            or len(address.level + (address.shadow or "")) > LEVEL_CHARS_MAX
            or self._revocations.has(address.thing)
        ):
            self._connection.acknowledge(message)
        elif (size := len(message.payload)) > shadows.PAYLOAD_BYTES_MAX:
            detail = f"it has {size} bytes, at most {shadows.PAYLOAD_BYTES_MAX} are allowed"
            self._reject_now(message, address, Rejected(413, shadows.TOO_LARGE, detail))
        elif self._count >= WAITING_MAX or self._bytes >= WAITING_BYTES_MAX:
            self._reject_now(message, address, Rejected(429, "Too Many Requests", "the bridge is overloaded"))
        else:
            self._fetches.record_request(address.thing)
            sent_at = self._backlog.earliest_sending()
            is_after_loss = self._fetches.is_lost(address.thing)
            self._enqueue(_Waiting(message, address, self._now() + TIMEOUT_S, sent_at, is_after_loss))

    async def _drop_when_alone(self, message: Message) -> None:
        message.payload = b""
        await asyncio.sleep(self._alone_at - self._now())
        self._connection.acknowledge(message)

    def _enqueue(self, waiting: _Waiting) -> None:
        if (level := waiting.address.level) not in self._queues:
            self._queues[level] = _Queue()
            self._tasks.create_task(self._serve(level))
        queue = self._queues[level]
        queue.append(waiting)
        self._account(queue, waiting, 1)
        # The oldest request is dropped, so that the device's latest state is stored.
        while len(queue) > QUEUE_MAX or queue.bytes > QUEUE_BYTES_MAX:
            self._account(queue, oldest := queue.popleft(), -1)
            detail = "too many later requests of this device are waiting"
            self._reject_now(oldest.message, oldest.address, Rejected(429, "Too Many Requests", detail))

    def _account(self, queue: _Queue, waiting: _Waiting, change: int) -> None:
        """Updates the request and byte counts when a request joins (+1) or leaves (-1) a queue."""
        size = change * len(waiting.message.payload)
        self._count += change
        self._bytes += size
        queue.bytes += size
        self._backlog.record_load(is_full=self._count >= UNACKNOWLEDGED_MAX // 2)

    def _reject_now(self, message: Message, address: Address, rejection: Rejected) -> None:
        self._connection.publish_if_idle(*self._rejection(message, address, rejection))
        self._connection.acknowledge(message)
        self._run.count(1)

    async def _serve(self, level: str) -> None:
        queue = self._queues[level]
        while queue:
            waiting = queue.popleft()
            thing, device = waiting.address.thing, waiting.address.device
            response = None if self._revocations.has(thing) else await self._respond(waiting)
            if response and not self._revocations.has(thing):
                self._fetches.record_delivery(
                    device, had_subscriber=await self._connection.publish(*response)
                )
                self._fetches.release(thing, but=device if response[0].endswith("/accepted") else "")
            self._account(queue, waiting, -1)
            self._connection.acknowledge(waiting.message)
            self._run.count(1)
        del self._queues[level]

    async def _respond(self, waiting: _Waiting) -> tuple[str, bytes]:
        """Carries out a request, and returns the topic and payload of the response."""
        message, address, request = waiting.message, waiting.address, None
        try:
            request = shadows.request_of(address.action, message.payload)
            request.identity, request.is_replay = _identity(message), message.is_duplicate
            request.sent_at = waiting.sent_at
            request.is_after_loss = waiting.is_after_loss
            body = await self._actions.carry_out(address, request, waiting.give_up_at)
        except Rejected as rejection:
            return self._rejection(message, address, rejection, request.token if request else None)
        self._presence.record_request(address.device, "")
        return message.topic + "/accepted", shadows.encoded(body, request.token)

    def _rejection(
        self, message: Message, address: Address, rejection: Rejected, token: str | None = None
    ) -> tuple[str, bytes]:
        if rejection.body["code"] != NOT_FOUND:  # every new device gets a 404, so it is not counted
            self._rejected, self._last_rejected = self._rejected + 1, (address, rejection)
            self._presence.record_request(address.device, f"{rejection.body['code']} {rejection.cause}")
        token = shadows.guess_token(message.payload) if token is None else token
        return message.topic + "/rejected", shadows.encoded(shadows.members(rejection.body), token)


def _identity(message: Message) -> str:
    """Returns a request id that stays the same if the broker redelivers the message.

    The client token would not do, because firmware reuses its tokens.
    """
    return (
        f"mqtt {message.number} {zlib.crc32(message.payload)}" if message.number else secrets.token_urlsafe(9)
    )
