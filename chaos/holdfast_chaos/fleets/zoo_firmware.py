"""Simulates a device's firmware as its test plan describes, using only MQTT and AWS's payloads."""

from __future__ import annotations

import asyncio
import itertools
import json
import random
import socket
import time
from contextlib import suppress
from typing import Any, Final, cast

from holdfast_cli.tools.fleet.firmware import REPEAT_S, TOPICS
from paho.mqtt.client import Client, MQTTMessage
from paho.mqtt.enums import CallbackAPIVersion

from holdfast_chaos.fleets.zoo_judge import Truth
from holdfast_chaos.fleets.zoo_plan import FIELD, LATE_HARMS, SOAK_S, Device, Plan, Value

TICK_S: Final = 0.25
BEAT_S: Final = 1.5
"""The interval at which a device may go to sleep, or sends a heartbeat if the rollout needs one."""
NOTICED_S: Final = SOAK_S + 1
"""The time until the broker notices a lost network, chosen so that the will follows the soak time."""
CRASH_S: Final = 0.4
"""The time between applying a harmful value and crashing or rebooting."""
DOZE_S: Final = 30.0
"""The length of a dozing device's long first sleep, which begins with the rollout."""
CONFLICT: Final = 409


class SimulatedDevice:
    """A simulated MQTT device.

    It repeats each request until it gets a response, and ignores messages with a lower version than it
    already knows.

    Attributes:
        is_busy: Whether the rollout has begun, which makes the device sleep, poll and send heartbeats.
        is_off: Whether the device stays disconnected.
        accepted: The field in the device's last report, once that report has been accepted.
        refusals: The rejected requests that AWS would have accepted.
    """

    def __init__(self, broker: tuple[str, int], plan: Plan, device: Device) -> None:
        self._broker, self._plan, self.device, self._kinds = broker, plan, device, device.kinds
        self._rng = random.Random(device.thing)
        self._topic = f"$aws/things/{device.thing}/shadow/" + "name/settings/" * ("named" in device.kinds)
        self._client: Client | None = None
        self._open: dict[str, tuple[dict[str, Any], float]] = {}
        self._tokens = {"get": itertools.count(), "update": itertools.count()}
        self._runs: Value = device.earlier
        self._got_at: float | None = None
        self._beat_at = self._wake_at = self._dead_at = self._crash_at = 0.0
        self._abandoned: socket.socket | None = None
        self._clock = int(time.time()) + 10**8
        self._is_subscribed = self._has_booted = self._has_slept = self.is_busy = self.is_off = False
        self.version = 0
        self.accepted: dict[str, Value] = {}
        self.refusals: list[str] = []

    @property
    def truth(self) -> Truth:
        return Truth(self._runs, self._got_at)

    @property
    def is_settled(self) -> bool:
        """Whether the device has nothing left to do."""
        if self.is_off:
            return self._client is None
        return bool(self._dead_at) or (self._is_subscribed and not self._open)

    @property
    def _is_harmed(self) -> bool:
        return bool(self.device.harm) and self._runs == self._plan.value

    async def run(self) -> None:
        """Runs the device until the task is cancelled."""
        try:
            while True:
                self._tick(time.monotonic())
                await asyncio.sleep(TICK_S)
        finally:
            self._drop()
            if self._abandoned is not None:
                self._abandoned.close()

    def wake(self) -> None:
        self.is_off, self._wake_at = False, 0

    def _tick(self, now: float) -> None:
        if self._client is None:
            if not (self.is_off or self._dead_at) and now >= self._wake_at:
                self._connect()
        elif self._dead_at:
            if self.device.harm == "cut" and now > self._dead_at + NOTICED_S:
                self._drop()
        elif self.is_off:
            self._client.disconnect()
        elif self._is_harmed and self.device.harm in LATE_HARMS:
            if now > self._crash_at + (2 * CRASH_S if self._open else 0):
                self._drop()
                self._dead_at = now if self.device.harm == "crashes" else 0
        elif self._is_subscribed:
            self._work(self._client, now)

    def _work(self, client: Client, now: float) -> None:
        client.loop_misc()
        for verb, (body, sent) in list(self._open.items()):
            if now > sent + REPEAT_S:
                self._send(verb, body)
        if self._client is client and self.is_busy and not self._open and now > self._beat_at:
            self._beat_at = now + BEAT_S
            self._beat(client, now)

    def _beat(self, client: Client, now: float) -> None:
        may_sleep, self._has_slept = not (self._has_slept and self._plan.heard_again), False
        if "dozes" in self._kinds and may_sleep:
            self._doze(client, now)
        elif "sleeps" in self._kinds and may_sleep and self._rng.random() < 0.5:
            self._wake_at, self._has_slept = now + self._rng.uniform(0.5, 4), True
            client.disconnect()
        elif self._plan.value is None:  # deltas do not include deletions
            self.fetch()
        elif self._plan.heard_again and not self._is_harmed:
            self._report({"uptime": int(now)})

    def _doze(self, client: Client, now: float) -> None:
        """Goes to sleep without the broker noticing, by keeping a duplicate of the socket open."""
        earlier, self._abandoned = self._abandoned, cast("socket.socket", client.socket()).dup()
        is_long = earlier is None and self._got_at is None and self._rng.random() < 0.5
        self._wake_at, self._has_slept = now + (DOZE_S if is_long else self._rng.uniform(1, 8)), True
        self._drop()
        if earlier is not None:
            earlier.close()

    # ---- the connection ----

    def _connect(self) -> None:
        is_clean = "sleeps" not in self._kinds
        client = Client(CallbackAPIVersion.VERSION2, self.device.thing, clean_session=is_clean)
        if "will" in self._kinds:
            client.will_set(self._topic + "update", '{"state": {"reported": {"connected": false}}}', qos=1)
        try:
            client.connect(*self._broker, keepalive=2 if "dozes" in self._kinds else 3600)
        except OSError:
            return
        link = cast("socket.socket", client.socket())
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

        def read() -> None:
            client.loop_read()
            if client.want_write():
                client.loop_write()

        client.on_message, client.on_subscribe = self._received, self._subscribed
        client.on_socket_close = lambda *_: self._drop(link)
        self._client, self._crash_at = client, time.monotonic() + CRASH_S
        asyncio.get_running_loop().add_reader(link.fileno(), read)
        client.subscribe([(self._topic + each, 1) for each in TOPICS])

    def _drop(self, link: socket.socket | None = None) -> None:
        """Closes the socket without sending an MQTT DISCONNECT."""
        if (client := self._client) is not None:
            link = link or cast("socket.socket", client.socket())
            asyncio.get_running_loop().remove_reader(link.fileno())
            client.on_socket_close = self._client = None
            self._is_subscribed = False
            with suppress(OSError):
                link.close()

    def _subscribed(self, *_: object) -> None:
        is_quiet = ("sleeps" if self._has_booted else "early") in self._kinds
        self._is_subscribed = self._has_booted = True
        if not is_quiet:
            self.fetch()

    # ---- requests ----

    def fetch(self) -> None:
        """Requests the device's shadow."""
        self._send_request("get", {})

    def _report(self, fields: dict[str, Value]) -> None:
        state: dict[str, Any] = {"reported": fields}
        body: dict[str, Any] = {"state": state}
        if FIELD in fields:
            self.accepted = {}
            if "clears" in self._kinds:
                state["desired"] = None if self.device.earlier % 2 else {FIELD: None}
            if "tokens" in self._kinds and fields[FIELD] == self.device.earlier:
                self._tokens["update"] = itertools.count()
        if "versions" in self._kinds and self.version:
            body["version"] = self.version
        if "clock" in self._kinds:
            body["timestamp"] = self._clock = self._clock - 3600
        self._send_request("update", body)

    def _send_request(self, verb: str, body: dict[str, Any]) -> None:
        self._send(verb, body | {"clientToken": f"{verb}-{next(self._tokens[verb])}"})

    def _send(self, verb: str, body: dict[str, Any]) -> None:
        if not self._dead_at:
            self._open[verb] = body, time.monotonic()
            if self._client is not None:
                self._client.publish(self._topic + verb, json.dumps(body), qos=1)

    # ---- answers ----

    def _received(self, _client: Client, _data: object, message: MQTTMessage) -> None:
        verb, _, kind = message.topic.removeprefix(self._topic).partition("/")
        body, request = json.loads(message.payload), self._open.get(verb, ({}, 0))[0]
        if self._dead_at:
            return
        if kind == "delta":
            if self._is_news(body) and FIELD in body["state"]:
                self._apply(body["state"][FIELD], differs=True)
        elif request and body.get("clientToken") == request["clientToken"]:
            if kind == "rejected":
                self._rejected(request, body)
            elif verb == "get":
                del self._open[verb]
                self._fetched(body)
            elif body["state"].get("reported") == (fields := request["state"]["reported"]):
                del self._open[verb]
                self._is_news(body)
                self.accepted |= {FIELD: fields[FIELD]} if FIELD in fields else {}

    def _rejected(self, request: dict[str, Any], response: dict[str, Any]) -> None:
        if response["code"] == CONFLICT and "version" in request:
            if "get" not in self._open:
                self.fetch()
        elif response["code"] not in {429, 500}:
            self.refusals.append(f"{request} got {response}")
            del self._open["update" if "state" in request else "get"]

    def _is_news(self, body: dict[str, Any]) -> bool:
        self.version = max(self.version, body["version"])
        return bool(self.version == body["version"])

    def _fetched(self, body: dict[str, Any]) -> None:
        state, unanswered = body["state"], self._open.get("update")
        if self._is_news(body):
            desired = state.get("desired", {}).get(FIELD)
            if desired is None and self._plan.value is None:
                self._got_at = self._got_at or time.monotonic()
            if desired is not None or self.device.forgets:
                # A device that restarts its tokens also reports after each boot.
                is_boot = "tokens" in self._kinds and not self.is_busy
                self._apply(desired, differs=is_boot or FIELD in state.get("delta", {}))
        if unanswered and unanswered is self._open.get("update") and "versions" in self._kinds:
            self._report(unanswered[0]["state"]["reported"])

    def _apply(self, value: Value, *, differs: bool) -> None:
        has_changed, self._runs = value != self._runs, value
        if value == self._plan.value:
            self._got_at = self._got_at or time.monotonic()
        if self._is_harmed and self.device.harm in LATE_HARMS:
            if has_changed:
                self._crash_at = time.monotonic() + CRASH_S
            if has_changed or (differs and "update" not in self._open):
                self._report({FIELD: value})
        elif self._is_harmed:
            self._open.clear()
            if self.device.harm == "cut":
                self._report({FIELD: value})
            if self.device.harm != "loops":
                self._dead_at = time.monotonic()
        elif has_changed or (
            differs and self._kinds.isdisjoint(("changes", "early")) and "update" not in self._open
        ):
            self._report({FIELD: value})
