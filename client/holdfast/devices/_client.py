"""`client.devices`, async and blocking: checks arguments, names results. `_remote.py` or `_fake.py` calls."""

from __future__ import annotations

import base64
import json
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from typing import Any, Literal, Protocol, Self

from holdfast._blocking.adapters import Adapter, WatchAdapter, blocking, iterating, opening
from holdfast._process.home_loop import HomeLoop
from holdfast._session.binding import Binding
from holdfast._shared import system
from holdfast._shared.documents import checks, listing, patches
from holdfast._shared.documents.search import Tally
from holdfast._shared.documents.selection import selection_of, texts_of
from holdfast._shared.protocol.argument_types import flag, invalid, text, whole, wrong_type
from holdfast._shared.protocol.arguments import checked_bound, checked_level, checked_revision
from holdfast.devices._fleet_watch import FleetWatch, Responses, nodes_part
from holdfast.devices._results import (
    Changes,
    Counts,
    Desired,
    Device,
    Doubt,
    FleetChange,
    Updated,
    changes_of,
    counts_of,
    desired_of,
    device_of,
    doubt_of,
    updated_of,
)
from holdfast.errors import ClientUnusableError, MethodNotSupportedError
from holdfast.types import Level
from holdfast.v1 import devices_pb2 as pb

log = logging.getLogger("holdfast.devices")

Patch = Mapping[str, Any]


class Service(Protocol):
    """holdfast.v1.Devices. Methods raise HoldfastError."""

    async def call(self, request: Any, timeout_s: float) -> Any: ...

    def watch(self, request: pb.DevicesWatchRequest) -> AsyncGenerator[pb.DevicesWatchResponse]: ...

    def watch_fleet(self, request: pb.DevicesWatchFleetRequest) -> AsyncGenerator[Any]: ...


class _Client(Protocol):
    """What `Devices` uses of a `Client`."""

    namespace: str
    _home: HomeLoop

    def _timeout(self, timeout_s: float | None) -> float: ...


class DeviceWatch:
    """An async iterator over `Changes`. Close it, as `async with` does. A cancelled wait loses nothing."""

    def __init__(self, responses: AsyncGenerator[pb.DevicesWatchResponse], check: Callable[[], None]) -> None:
        self._responses = Responses(responses, check)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Changes:
        return changes_of(await self._responses.next())

    async def aclose(self) -> None:
        """Ends the watch, also for a task that waits for it."""
        await self._responses.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


class Devices:
    """The device documents in the client's namespace, which must not evict.

    A patch is a dict: inner dicts are merged, None deletes, and all else replaces. Errors are those of
    `Client`; `InvalidError.field` is a path such as "desired/net/mtu".
    """

    def __init__(self, client: _Client, service: Service) -> None:
        self._client, self._service = client, service

    async def update(
        self,
        device: str,
        desired: Patch | None = None,
        *,
        reported: Patch | None = None,
        labels: Mapping[str, str | None] | None = None,
        replace: bool | Sequence[str] = False,
        resend: bool = False,
        if_revision: int | None = None,
        if_version: int | None = None,
        row_version: int | None = None,
        timeout_s: float | None = None,
    ) -> Updated:
        """Patches the given sections, all or none, and returns what has changed. Creates a missing document.

        Args:
            device: its name.
            desired: a patch. A field that keeps its value is sent again if the device reports another.
            reported: a patch.
            labels: a patch.
            replace: True deletes the other fields of these sections. A list such as ["desired/wifi"] does
                that for these inner objects.
            resend: the device gets all fields of `desired` again, whatever it reports.
            if_revision: raises ConditionFailedError unless this is the highest revision of these sections.
            if_version: the same for the document's version; 0: there must be no document.
            row_version: `desired` is this version of a database row. It replaces the whole section, unless
                the document has a newer version. Give {} for a deleted row. Needs feature level 7.
            timeout_s: for the call.
        """
        paths = replace if isinstance(replace, list | tuple) else None
        request = pb.DevicesUpdateRequest(
            device=text(device, "device"),
            desired=_json(desired, "desired"),
            reported=_json(reported, "reported"),
            labels=_json(labels, "labels"),
            replace=paths is None and flag(replace, "replace"),
            replace_paths=[text(path, "replace") for path in paths or ()],
            resend=flag(resend, "resend"),
            if_revision=_revision(if_revision),
            if_version=_version(if_version),
            first_attempt=True,
            request_id=_new_request_id(),
        )
        if row_version is not None:
            _make_row(request, row_version)
        return updated_of(await self._call(request, timeout_s))

    async def get(
        self,
        device: str,
        *,
        level: Level | None = None,
        bound_ms: int | None = None,
        fetch: bool = False,
        timeout_s: float | None = None,
    ) -> Device | None:
        """The document; None if there is none.

        Args:
            device: its name.
            level: how fresh it must be; see `Level`. Default: LINEARIZABLE, whatever the client's level, or
                BOUNDED if bound_ms is given.
            bound_ms: the greatest age it may have, for BOUNDED reads: 1 to 3 600 000.
            fetch: the caller passes the settings on to the device, so rollouts count them as fetched.
            timeout_s: for the call.
        """
        found = await self._call(_get_request(device, level, bound_ms, fetch), timeout_s)
        return device_of(found.document, found.age_ms) if found.HasField("document") else None

    async def get_desired(
        self,
        device: str,
        *,
        level: Level | None = None,
        bound_ms: int | None = None,
        fetch: bool = False,
        timeout_s: float | None = None,
    ) -> Desired | None:
        """Only the desired settings; None if there is no document. As `get`, but faster."""
        request = _get_request(device, level, bound_ms, fetch)
        request.view = pb.DevicesGetRequest.VIEW_DESIRED
        found = await self._call(request, timeout_s)
        return desired_of(found.document, found.age_ms) if found.HasField("document") else None

    async def sync(
        self,
        device: str,
        since: str | None = None,
        reported: Patch | None = None,
        *,
        replace: bool = False,
        sequence: int = 0,
        timeout_s: float | None = None,
    ) -> Changes:
        """The call of a device: stores its report, and returns the desired fields changed since a point.

        `since` is `point` of the last changes that it has applied. With `replace`, the report is its whole
        state. After BusyError, wait for its `retry_after_ms`. It is safe to retry after any error.

        `sequence` orders reports: give the device's clock or a counter. A report with a lower one than a
        report of the last 10 minutes is late, and raises ConditionFailedError, whose `revision` is the higher
        one.
        """
        request = pb.DevicesSyncRequest(
            device=text(device, "device"),
            since=_point(since),
            reported=_json(reported, "reported"),
            replace=flag(replace, "replace"),
            request_id="" if reported is None else _new_request_id(),
            first_attempt=reported is not None,
            sequence=sequence and checked_revision("sequence", sequence),
        )
        return changes_of(await self._call(request, timeout_s))

    def watch(
        self,
        device: str,
        since: str | None = None,
        *,
        section: Literal["desired", "reported", "labels"] = "desired",
    ) -> DeviceWatch:
        """What was missed since a point, if anything, and then each change. It outlasts outages."""
        request = pb.DevicesWatchRequest(
            device=text(device, "device"), since=_point(since), section=text(section, "section")
        )
        return DeviceWatch(self._service.watch(self._completed(request)), self._check_usable)

    def watch_fleet(self, prefix: str = "", since: str | None = None) -> FleetWatch:
        """Which fields of which devices change, from now or since its earlier `point`. It outlasts outages.

        A device that is only heard has not changed. Fails with COMPACTED if the changes since the point are
        no longer kept.
        """
        request = pb.DevicesWatchFleetRequest(prefix=text(prefix, "prefix"), point=nodes_part(_point(since)))
        responses = Responses(self._service.watch_fleet(self._completed(request)), self._check_usable)
        return FleetWatch(responses, since or "", self._client._timeout(None))

    async def list(
        self,
        prefix: str = "",
        *,
        labels: Mapping[str, str] | None = None,
        where: str | Iterable[str] = (),
        differs: bool = False,
        silent_for: float | timedelta = 0,
        stamps: bool = False,
        on_doubt: Callable[[Doubt], object] | None = None,
        timeout_s: float | None = None,
    ) -> AsyncIterator[Device]:
        """The devices that meet all conditions. The shards examine every document with the prefix.

        Args:
            prefix: of their names.
            labels: that they have.
            where: one or more conditions such as "reported/firmware < 1.2".
            differs: their delta is not empty, or they have an `unconfirmed` field.
            silent_for: they were not heard for so many seconds, or never. One may show 30 s late.
            stamps: also fetch the revision and time of each field, as `get` does.
            on_doubt: hears at the end of the devices for which a condition has no clear answer. Default:
                they are logged as a warning; those without the field only if no device is found.
            timeout_s: for each page.
        """
        chosen = selection_of(prefix, labels=labels, where=where, differs=differs, silent_for=silent_for)
        if not (on_doubt is None or callable(on_doubt)):
            raise wrong_type("on_doubt", "a function", on_doubt)
        request: Any = pb.DevicesFindRequest(selection=chosen) if chosen.where else _list_request(chosen)
        request.limit, request.with_fields, tally = listing.PAGE_MAX, flag(stamps, "stamps"), Tally()
        has_found = False
        async for page in self._pages(request, timeout_s):
            tally.add_doubts(getattr(page, "doubts", ()))
            has_found |= bool(page.documents)
            for document in page.documents:
                yield device_of(document, page.age_ms)
        if not has_found:
            _warn_of_patterns(chosen)
        for doubt in map(doubt_of, tally.message().doubts):
            if on_doubt is not None:
                on_doubt(doubt)
            elif doubt.kind != "missing" or not has_found:
                log.warning("%s", doubt)

    async def count(
        self,
        prefix: str = "",
        *,
        by: str | Iterable[str] = (),
        labels: Mapping[str, str] | None = None,
        where: str | Iterable[str] = (),
        differs: bool = False,
        silent_for: float | timedelta = 0,
        timeout_s: float | None = None,
    ) -> Counts:
        """How many devices `list` would give. The shards count them, so no document travels.

        by: a path such as "reported/firmware", or up to 4 of them: how many have each value. More than 1000
        different ones raise InvalidError.
        """
        chosen = selection_of(prefix, labels=labels, where=where, differs=differs, silent_for=silent_for)
        request = pb.DevicesCountRequest(selection=chosen, by=texts_of(by, "by"), paged=True)
        tally, age_ms = Tally(), 0
        try:
            async for page in self._pages(request, timeout_s):
                tally.add(page)
                age_ms = max(age_ms, page.age_ms)
        except MethodNotSupportedError:
            if request.by or chosen.where:
                raise
            pages = self._pages(_list_request(chosen), timeout_s)
            tally.total = sum([len(page.documents) async for page in pages])
        if not tally.total:
            _warn_of_patterns(chosen)
        return counts_of(tally.message(), age_ms, by_one=isinstance(by, str))

    async def delete(
        self,
        device: str,
        *,
        if_revision: int | None = None,
        if_version: int | None = None,
        timeout_s: float | None = None,
    ) -> bool:
        """Removes the document, and its row of write-behind. False: there was no document.

        Without a condition, a device that is not cached loses its settings and its row too.

        if_revision: that of `desired`. if_version: that of the document.
        """
        request = pb.DevicesDeleteRequest(
            device=text(device, "device"), if_revision=_revision(if_revision), if_version=_version(if_version)
        )
        limit_s, began = self._client._timeout(timeout_s), system.monotonic()
        if (found := await self.get(device, timeout_s=limit_s)) is not None:
            request.created_ms = found.created_ms  # an attempt that arrives late must spare its successor
        elif if_revision is None and if_version is None:
            request.uncached, request.created_ms = True, 1  # with this time, an older node deletes nothing
        else:
            return False
        await self._call(request, max(0.01, began + limit_s - system.monotonic()))
        return found is not None

    async def get_schema(self, *, timeout_s: float | None = None) -> dict[str, Any] | None:
        """The JSON Schema of the namespace, if it has one."""
        found = await self._call(pb.DevicesGetSchemaRequest(), timeout_s)
        return json.loads(found.schema) if found.schema else None

    async def set_schema(self, schema: Mapping[str, Any] | None, *, timeout_s: float | None = None) -> None:
        """Sets the JSON Schema that `desired` must satisfy after each later update. None removes it."""
        await self._call(pb.DevicesSetSchemaRequest(schema=_json(schema, "schema")), timeout_s)

    def _check_usable(self) -> None:
        """A watch holds this method, which keeps the client alive."""
        self._client._home.check()

    async def _pages(self, request: Any, timeout_s: float | None) -> AsyncIterator[Any]:
        binding = Binding()
        while True:
            with binding.applied():
                page = await self._call(request, timeout_s)
            yield page
            if not page.next:
                return
            request.page = page.next

    def _completed(self, request: Any) -> Any:
        self._client._home.check()
        checks.check_request(request)
        request.namespace = self._client.namespace
        return request

    async def _call(self, request: Any, timeout_s: float | None) -> Any:
        return await self._service.call(self._completed(request), self._client._timeout(timeout_s))


def _get_request(device: str, level: Level | None, bound_ms: int | None, fetch: bool) -> pb.DevicesGetRequest:
    request = pb.DevicesGetRequest(device=text(device, "device"), fetch=flag(fetch, "fetch"))
    if level is not None or bound_ms is not None:
        level = Level.BOUNDED if level is None else checked_level(level)
        request.level = pb.DevicesGetRequest.Level.ValueType(level)
        request.bound_ms = checked_bound(level, bound_ms, or_linearizable=False)
    return request


def _make_row(request: pb.DevicesUpdateRequest, version: int) -> None:
    """Moves `desired` into `row`. No patch may remain: an older node would apply it and ignore the row."""
    if request.reported or request.labels or request.replace_paths:
        raise invalid("row_version", "cannot be combined with reported, labels or paths to replace")
    if not request.desired:
        raise invalid("desired", "is required with row_version: for a deleted row, give {}")
    if not 0 <= (number := whole(version, "row_version")) < 1 << 64:
        raise invalid("row_version", f"must be 0 to 2^64 - 1, not {number}")
    request.row.version, request.row.desired, request.desired = number, request.desired, ""


def _list_request(chosen: pb.DeviceSelection) -> pb.DevicesListRequest:
    """For a selection without `where`. Nodes of earlier releases have neither Find nor Count."""
    fields: Any = {field.name: value for field, value in chosen.ListFields()}
    return pb.DevicesListRequest(**fields, limit=listing.PAGE_MAX)


def _warn_of_patterns(chosen: pb.DeviceSelection) -> None:
    """For a selection that has found no device. It cannot be refused, because a name may have a *."""
    for given in (chosen.prefix, *chosen.labels.values()):
        if "*" in given:
            log.warning("no device was found. %r is not a pattern: its * matches only a literal *", given)


def _json(given: object, section: str) -> str:
    return (
        "" if given is None else patches.within_size(patches.dumps(patches.checked(given, section)), section)
    )


def _point(given: object) -> str:
    if not isinstance(given, str | None):
        raise wrong_type("since", "`point` of earlier changes (str)", given)
    return text(given or "", "since")


def _version(given: int | None) -> int | None:
    if given is not None and checked_revision("if_version", given) >= 1 << 32:
        raise invalid("if_version", f"must be the `version` of a document, not {given}")
    return given


def _revision(given: int | None) -> int | None:
    return None if given is None else checked_revision("if_revision", given)


class BlockingDeviceWatch(WatchAdapter[Changes]):
    """Iterates over `Changes`. Close it, or use it in a `with` statement."""

    def __init__(self, client: Adapter[Any], watch: DeviceWatch) -> None:
        super().__init__(client._thread, watch, client)


class BlockingFleetWatch(WatchAdapter[FleetChange]):
    """Iterates over `FleetChange`. Close it, or use it in a `with` statement."""

    def __init__(self, client: Adapter[Any], watch: FleetWatch) -> None:
        super().__init__(client._thread, watch, client)
        self._thread.run(watch.__aenter__())

    @property
    def point(self) -> str:
        """As `FleetWatch.point`."""
        try:
            return str(self._call(lambda: self._inner.point))
        except ClientUnusableError:  # its loop has ended
            return str(self._inner.point)


class BlockingDevices(Adapter[Devices]):
    """The blocking form of `Devices`, with the same methods."""

    def __init__(self, client: Adapter[Any]) -> None:
        super().__init__(client._thread, client._inner.devices, client)

    update = blocking(Devices.update)
    get = blocking(Devices.get)
    get_desired = blocking(Devices.get_desired)
    sync = blocking(Devices.sync)
    watch = opening(Devices.watch, BlockingDeviceWatch)
    watch_fleet = opening(Devices.watch_fleet, BlockingFleetWatch)
    list = iterating(Devices.list)
    count = blocking(Devices.count)
    delete = blocking(Devices.delete)
    get_schema = blocking(Devices.get_schema)
    set_schema = blocking(Devices.set_schema)


def _new_request_id() -> str:
    return base64.urlsafe_b64encode(system.random_bytes(6)).decode()
