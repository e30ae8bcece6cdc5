"""A session that fills a near cache and invalidates the entries whose keys change.

Invariants:

- Values are read at level LINEARIZABLE, so they include every change that the watch reported earlier.
- A value is kept only if, since its read was sent, the watch has reported no change to the key and this
  client has started no write to it.
- While this client is writing a key, the key is neither served from the cache nor added to it.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import lru_cache
from typing import Any, Final, NamedTuple

from holdfast._bulk.many import reading
from holdfast._near.entries import ENTRY_BYTES, Entries, Entry, Form
from holdfast._session.call import WRITE, Answer, Call
from holdfast._session.session import Session
from holdfast._session.streams.stream import NodeStream
from holdfast._shared.network.channels import Channels
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.argument_types import invalid, octets, whole, wrong_type
from holdfast._shared.protocol.arguments import key_range
from holdfast._shared.retry import MIRROR
from holdfast._shared.system import elapsed_ms
from holdfast._watch_streams import WatchSubscriptions
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Event, Level, NearCache, Reading, Served, WatchPoint
from holdfast.v1.cache_pb2 import SameSettings
from holdfast.v1.devices_pb2 import DevicesGetResponse
from holdfast.watch import Watch, WatchPart

PREFIXES_MAX: Final = 100
BYTES_MIN: Final = 4096
PROBES_PER_BOUND: Final = 4
PROBE_MS_MIN, PROBE_MS_MAX = 50, 1000
UNPROVEN_MS: Final = 3000  # a watch moves to another replica after this long without a proof
HOT_KEYS_MAX: Final = 1024
HOT_MS: Final = 10_000  # how long a key stays hot after its last hint or hit
MAINTENANCE_INTERVAL_S: Final = 2.0
TOUCH_BYTES: Final = (
    256 << 10
)  # how much is re-read in each maintenance round, so that nodes do not evict cached keys as unused
TOUCH_S: Final = 0.2
"""The timeout of those re-reads. It is too short to allow a retry after a namespace limit refuses one."""
TOUCH_CUT, TOUCH_GROWTH = 8, 1.25
"""The factors by which the re-read budget shrinks after a failed read, and grows in every other round."""
_ALL: Final = b""  # represents all keys while a range is being deleted


class _Load(NamedTuple):
    sent_ms: float
    deadline_ms: float
    waiting: list[tuple[asyncio.Future[Answer], int, int]]  # (future, age of the read when it joined, bound)


class _Report(Event):
    """A write of a device that has left its settings alone."""

    same_settings: SameSettings


class _InvalidationWatch(Watch):
    """A watch that applies each change to the near cache immediately instead of buffering its event.

    The key is therefore gone before a later response can prove the watch to be up to date.
    """

    shows_events = False

    def __init__(
        self, driver: WatchSubscriptions, namespace: str, prefix: bytes, forget: Callable[[bytes], None],
        follow_report: Callable[[bytes, SameSettings], None],
    ) -> None:  # fmt: skip
        self._forget, self._follow_report = forget, follow_report
        super().__init__(driver, namespace, key_range(prefix), keys_only=True)

    def events_in(self, response: Any) -> list[Event]:
        events = super().events_in(response)
        for at, message in enumerate(response.events):
            if message.HasField("same_settings"):
                events[at] = report = _Report(*events[at])
                report.same_settings = message.same_settings
        return events

    def feed(
        self, part: WatchPart, events: Iterable[Event], point: WatchPoint | None, *, caught_up: bool = False
    ) -> None:
        for event in events:
            if type(event) is _Report:
                self._follow_report(event.key, event.same_settings)
            else:
                self._forget(event.key)
        super().feed(part, (), point, caught_up=caught_up)
        self._items.clear()

    def fail(self, failure: HoldfastError) -> None:
        super().fail(failure)
        if any(part.point for part in self.parts):
            self._forget(_ALL)


class NearSession(Session):
    def __init__(self, name: str, channels: Channels, namespace: str, settings: NearCache) -> None:
        self.prefixes = checked_prefixes(settings)
        super().__init__(name, channels=channels)
        self.entries = Entries(settings.max_bytes)
        self._namespace = namespace
        self._watches: dict[bytes, _InvalidationWatch] = {}
        self._loads: dict[bytes, _Load] = {}
        self._writing: Counter[bytes] = Counter()
        self._hot_until: dict[bytes, float] = {}
        self._touch_bytes: float = TOUCH_BYTES
        self._is_throttled = False

    def start(self, endpoints: Sequence[str], source: str = "") -> None:
        super().start(endpoints, source)
        self.spawn(self._follow_changes(WatchSubscriptions(self)))

    def on_answers(self, stream: NodeStream, answers: Any) -> Served:
        for key in answers.hot_keys:
            if len(self._hot_until) < HOT_KEYS_MAX:
                self._hot_until[key] = elapsed_ms() + HOT_MS
        return super().on_answers(stream, answers)

    def _follow(self, welcome: Any) -> None:
        super()._follow(welcome)
        self.forget(_ALL)

    def forget(self, key: bytes) -> None:
        """Removes the key's entry, or all entries for `_ALL`, and keeps reads in flight out of the cache."""
        if key == _ALL:
            self.entries.clear()
            self._loads.clear()
        else:
            self.entries.remove(key)
            self._loads.pop(key, None)

    def _follow_report(self, key: bytes, same: SameSettings) -> None:
        """Keeps only the settings of a device, and gives them the document's new version."""
        entry = self.entries.by_key.get(key)
        self._loads.pop(key, None)
        if entry is None:
            return
        response = (
            DevicesGetResponse.FromString(entry.reading.value or b"") if entry.form & Form.DESIRED else None
        )
        if response is None or response.document.created_ms != same.created_ms:
            self.entries.remove(key)
            return
        response.document.version = max(response.document.version, same.version)  # the read may be newer
        current = entry.reading._replace(value=response.SerializeToString())
        kept = Entry(key, current, entry.read_ms, entry.part, Form.DESIRED)
        kept.is_used = entry.is_used
        self.entries.add(key, kept)

    # ---- calls ----

    def prepare(
        self, namespace: str, where: bytes, key: bytes, kind: wire.Kind, level: int, timeout_s: float
    ) -> tuple[Call, NodeStream] | None:
        if level in (WRITE, Level.BOUNDED):
            return None
        return super().prepare(namespace, where, key, kind, level, timeout_s)

    def submit(
        self,
        namespace: str,
        where: bytes,
        key: bytes,
        kind: wire.Kind,
        level: int,
        timeout_s: float,
        *,
        make: type[Call] = Call,
        **options: bool,
    ) -> asyncio.Future[Answer]:
        is_bounded_get = level == Level.BOUNDED and key and make is Call
        if is_bounded_get and (key.startswith(self.prefixes) or key in self._hot_until):
            return self._get(key, _bound_of(kind), timeout_s, options)
        call = super().submit(namespace, where, key, kind, level, timeout_s, make=make, **options)
        if level == WRITE:
            keys = [key] if key else _written_by(kind)
            self._writing.update(keys)
            for each in keys:
                self.forget(each)
            call.add_done_callback(lambda _: self._written(keys))
        return call

    def _written(self, keys: list[bytes]) -> None:
        for key in keys:
            self._writing[key] -= 1
            if not self._writing[key]:
                del self._writing[key]

    def _get(
        self, key: bytes, bound_ms: int, timeout_s: float, options: dict[str, Any]
    ) -> asyncio.Future[Answer]:
        answer: asyncio.Future[Answer] = self._loop.create_future()
        if (cached := self.entries.hit(key, bound_ms)) is not None:
            answer.set_result((cached, cached.served))
            return answer
        now, load = elapsed_ms(), self._loads.get(key)
        timeout_ms = 1000 * timeout_s
        # Callers share a read if it is recent enough, and ends at about their own deadline.
        if load and now - load.sent_ms < bound_ms and 0.9 * timeout_ms < load.deadline_ms - now <= timeout_ms:
            load.waiting.append((answer, int(now - load.sent_ms) + 1, bound_ms))
            return answer
        load, part = _Load(now, now + timeout_ms, [(answer, 0, bound_ms)]), self._part_of(key)
        level = Level.LINEARIZABLE
        call = super().submit(self._namespace, key, key, wire.get(level), level, timeout_s, **options)
        if key not in self._writing and _ALL not in self._writing:
            self._loads[key] = load
        call.add_done_callback(lambda _: self._loaded(key, load, part, call))
        return answer

    @contextmanager
    def reading_device(self, key: bytes, form: int) -> Iterator[Callable[[Reading], None]]:
        """Yields a function that adds the result of a linearizable device read to the near cache.

        The function does nothing if the key has changed since the block began.
        """
        load, part = _Load(elapsed_ms(), 0, []), self._part_of(key)  # Without a deadline, no get shares it.
        if part is not None and key not in self._writing and _ALL not in self._writing:
            self._loads.setdefault(key, load)

        def keep(result: Reading) -> None:
            if self._loads.get(key) is load:
                self.entries.add(key, Entry(key, result, load.sent_ms, part, form))

        try:
            yield keep
        finally:
            if self._loads.get(key) is load:
                del self._loads[key]

    def _part_of(self, key: bytes) -> WatchPart | None:
        """Returns the watch part that will report every change to the key from now on, if there is one."""
        for prefix, watch in self._watches.items():
            if key.startswith(prefix) and not watch.over:
                place = watch.units.placed(key)
                return next((part for part in watch.parts if part.point and place in part.keys), None)
        return None

    def _loaded(self, key: bytes, load: _Load, part: WatchPart | None, call: asyncio.Future[Answer]) -> None:
        result = call.exception() or reading(call.result())
        behind_ms = 0 if isinstance(result, BaseException) else result.served.age_ms
        if self._loads.get(key) is load:
            del self._loads[key]
            if not isinstance(result, BaseException) and behind_ms is not None:
                # The watch of a mirror proves nothing about its primary.
                self.entries.add(
                    key, Entry(key, result, load.sent_ms - behind_ms, None if behind_ms else part)
                )
        for answer, age_ms, bound_ms in load.waiting:
            if answer.done():
                continue
            if isinstance(result, BaseException):
                answer.set_exception(result)
            elif behind_ms is None or (behind_ms and behind_ms + age_ms > bound_ms):
                behind = "any time" if behind_ms is None else f"{behind_ms + age_ms} ms"
                message = f"this cluster may be {behind} behind the key's primary; the bound is {bound_ms} ms"
                answer.set_exception(error(Reason.LAGGING, message, field=MIRROR))
            else:
                served = result.served._replace(level=Level.BOUNDED, age_ms=behind_ms + age_ms)
                answer.set_result((result._replace(served=served), served))

    # ---- in the background ----

    async def _follow_changes(self, driver: WatchSubscriptions) -> None:
        entries, maintenance_at, probed_ms, bound_ms = self.entries, 0.0, 0.0, float("inf")
        try:
            await self._failures.first_connection.wait()
            while True:
                if self._loop.time() >= maintenance_at:
                    maintenance_at = self._loop.time() + MAINTENANCE_INTERVAL_S
                    bound_ms, entries.tightest_ms = min(entries.tightest_ms, 1.2 * bound_ms), float("inf")
                    self._restart_watches(driver)
                    self._touch()
                now = elapsed_ms()
                if now - probed_ms >= min(
                    min(bound_ms, entries.tightest_ms) / PROBES_PER_BOUND, PROBE_MS_MAX
                ):
                    probed_ms = now
                    driver.ask_for_proofs(now, UNPROVEN_MS)
                await asyncio.sleep(PROBE_MS_MIN / 1000 if self.prefixes else MAINTENANCE_INTERVAL_S)
        finally:
            driver.close()
            self._watches.clear()
            self.forget(_ALL)

    def _restart_watches(self, driver: WatchSubscriptions) -> None:
        for prefix in self.prefixes:
            known = self._watches.get(prefix)
            if known is None or known.over:
                if known is not None:
                    self.log.near_cache_unwatched(prefix, str(known._failure))
                self._watches[prefix] = _InvalidationWatch(
                    driver, self._namespace, prefix, self.forget, self._follow_report
                )

    def _touch(self) -> None:
        now, served = elapsed_ms(), self.entries.served
        hot = self._hot_until.items()
        self._hot_until = {key: now + HOT_MS if key in served else until for key, until in hot if until > now}
        budget = self._touch_bytes / TOUCH_CUT if self._is_throttled else self._touch_bytes * TOUCH_GROWTH
        budget = self._touch_bytes = min(max(budget, ENTRY_BYTES), TOUCH_BYTES)
        self._is_throttled = False
        while served and budget > 0:
            key = served.pop()
            if (entry := self.entries.by_key.get(key)) and entry.form == Form.VALUE:
                budget -= entry.size
                call = super().submit(self._namespace, key, key, wire.get(Level.ANY), Level.ANY, TOUCH_S)
                call.add_done_callback(self._touched)

    def _touched(self, call: asyncio.Future[Answer]) -> None:
        """Throttles the background re-reads of near-cached keys if this re-read failed.

        Re-reads count against the application's rate limits.
        """
        self._is_throttled |= call.exception() is not None


def checked_prefixes(settings: NearCache) -> tuple[bytes, ...]:
    """Validates the near cache settings and returns their key prefixes. Raises InvalidError."""
    if not isinstance(settings, NearCache):
        raise wrong_type("near_cache", 'holdfast.NearCache(prefixes=["device/"])', settings)
    if whole(settings.max_bytes, "near_cache.max_bytes") < BYTES_MIN:
        raise invalid("near_cache.max_bytes", f"must be at least {BYTES_MIN}, not {settings.max_bytes}")
    given = settings.prefixes
    listed = [given] if isinstance(given, str | bytes) or not isinstance(given, Iterable) else given
    prefixes = tuple(key_range(octets(prefix, "near_cache.prefixes")).start for prefix in listed)
    if len(prefixes) > PREFIXES_MAX:
        raise invalid("near_cache.prefixes", f"may be {PREFIXES_MAX}, not {len(prefixes)}")
    return prefixes


@lru_cache(maxsize=64)
def _bound_of(get: wire.Kind) -> int:
    return wire.OperationMessage.FromString(wire.encoded(get)).get.bound_ms


def _written_by(kind: wire.Kind) -> list[bytes]:
    """Returns the keys that a transaction may write, or `_ALL` for a range delete."""
    message = wire.OperationMessage.FromString(wire.encoded(kind))
    steps = (*message.txn.then, *message.txn.otherwise)
    return [step.key for step in steps if not step.HasField("get")] if message.HasField("txn") else [_ALL]
