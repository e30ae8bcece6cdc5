"""A simulated device that speaks MQTT, as firmware for AWS's shadows does.

It subscribes and asks for its shadow after each connect, drops messages with a lower version, and retries a
request until it is accepted. It asks for nothing while it stays connected, so a lost delta is not repaired.
paho runs on the event loop: its own thread for each device would not scale to thousands.
"""

from __future__ import annotations

import asyncio
import json
import random
import re
import secrets
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, NamedTuple, cast

from holdfast.devices import Changes
from holdfast_raft.platform import operating_system
from paho.mqtt.client import Client, MQTTMessage
from paho.mqtt.enums import CallbackAPIVersion

REPEAT_S: Final = 4.0
RECONNECT_S: Final = (0.5, 3.0)
TOPICS: Final = ("update/delta", "get/accepted", "get/rejected", "update/accepted", "update/rejected")
NOT_FOUND: Final = 404


class _Request(NamedTuple):
    token: str
    body: dict[str, Any]
    sent: float


class Firmware:
    """The MQTT client of one simulated device.

    Attributes:
        settled: Set while the device is connected, has its shadow, and its last report was accepted.
        unsettled_reason: The reason why the device is not settled.
    """

    def __init__(
        self,
        broker: tuple[str, int],
        name: str,
        on_changes: Callable[[Changes], dict[str, Any] | None],
        *,
        resumes: bool = False,
    ) -> None:
        """Prepares the device without connecting.

        Args:
            broker: The broker's host and port.
            name: The name of the device.
            on_changes: Applies a delta or all desired fields, and returns what to report, if anything.
            resumes: Whether to use a persistent session and fetch the shadow only once, as AWS's samples do.
        """
        self.settled, self.unsettled_reason = asyncio.Event(), "it is not connected"
        self._broker, self._name, self._on_changes, self._resumes = broker, name, on_changes, resumes
        level = re.sub("[%/+#]", lambda match: f"%{ord(match[0]):02X}", name)
        self._topic = f"$aws/things/{level}/shadow/"
        self._client: Client | None = None
        self._open: dict[str, _Request] = {}
        self._version = 0

    async def run(self) -> None:
        """Connects to the MQTT broker, and reconnects whenever necessary, until it is cancelled."""
        while True:
            client = Client(CallbackAPIVersion.VERSION2, self._name, clean_session=not self._resumes)
            try:
                await asyncio.to_thread(client.connect, *self._broker)
            except OSError as error:
                self.unsettled_reason = f"it cannot connect: {error}"
            else:
                await self._serve(client)
            await asyncio.sleep(random.uniform(*RECONNECT_S))

    def fetch(self) -> None:
        """Requests the device's shadow, as after a reboot."""
        self._send_request("get", {})

    def report(self, fields: dict[str, Any]) -> None:
        """Publishes the fields as reported state, together with any report not yet accepted.

        Does nothing while the device is offline.
        """
        earlier = self._open["update"].body["state"]["reported"] if "update" in self._open else {}
        self._send_request("update", {"state": {"reported": earlier | fields}})

    async def _serve(self, client: Client) -> None:
        """Drives the MQTT client until the connection is lost."""
        loop, lost, link = asyncio.get_running_loop(), asyncio.Event(), cast("socket.socket", client.socket())
        operating_system.send_without_delay(link)

        def read() -> None:
            client.loop_read()
            if client.want_write():
                client.loop_write()

        def forget(*_: object) -> None:
            loop.remove_reader(link.fileno())
            client.on_socket_close = self._client = None
            self.settled.clear()
            lost.set()

        client.on_connect, client.on_message, client.on_socket_close = self._connected, self._received, forget
        client.on_subscribe = self._subscribed
        self._client, self.unsettled_reason = client, "the broker does not answer"
        if not self._resumes:
            self._open, self._version = {}, 0
        loop.add_reader(link.fileno(), read)
        try:
            while not lost.is_set():
                client.loop_misc()
                self._repeat()
                with suppress(TimeoutError):
                    async with asyncio.timeout(REPEAT_S / 2):
                        await lost.wait()
        finally:
            if not lost.is_set():
                forget()
                link.close()

    def _connected(self, client: Client, _data: object, _flags: object, reason: Any, _more: object) -> None:
        if reason.is_failure:
            self.unsettled_reason = f"the broker refuses it: {reason}"
        else:
            client.subscribe([(self._topic + each, 1) for each in TOPICS])

    def _subscribed(self, *_: object) -> None:
        if not (self._resumes and self._version):
            self.fetch()
        elif not self._open:
            self.settled.set()

    def _send_request(self, verb: str, body: dict[str, Any], token: str = "") -> None:
        if self._client is None:
            return
        if not token:
            token, self.unsettled_reason = secrets.token_hex(8), f"no bridge answers {self._topic}{verb}"
        self._open[verb] = _Request(token, body, time.monotonic())
        self.settled.clear()
        self._client.publish(self._topic + verb, json.dumps(body | {"clientToken": token}), qos=1)

    def _repeat(self) -> None:
        for verb, (token, body, sent) in list(self._open.items()):
            if time.monotonic() > sent + REPEAT_S:
                self._send_request(verb, body, token)

    def _received(self, _client: Client, _data: object, message: MQTTMessage) -> None:
        verb, _, kind = message.topic.removeprefix(self._topic).partition("/")
        body = json.loads(message.payload)
        if kind == "delta":
            self._apply(body["version"], Changes(body["state"], ""), differs=True)
        elif verb in self._open and body.get("clientToken") == self._open[verb].token:
            if kind == "rejected" and body["code"] != NOT_FOUND:
                self.unsettled_reason = f"its {verb} is rejected: {body['message']}"
                return
            del self._open[verb]
            if verb == "get":
                state = body.get("state", {})
                everything = Changes(state.get("desired", {}), "", full="desired" in state)
                self._apply(body.get("version", 0), everything, differs="delta" in state)
            if not self._open:
                self.settled.set()

    def _apply(self, version: int, changes: Changes, *, differs: bool) -> None:
        if version >= self._version:
            self._version = version
            if (fields := self._on_changes(changes)) is not None and differs:
                self.report(fields)
