"""The asyncio and blocking forms of `client.devices`.

They validate arguments and convert results. `_remote.py` or `_fake.py` makes the calls.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from decimal import Decimal
from functools import partial
from typing import Any, Literal, Protocol, Self

from holdfast._blocking.adapters import Adapter, WatchAdapter, blocking, iterating, opening
from holdfast._process.home_loop import HomeLoop
from holdfast._session.binding import Binding
from holdfast._shared import system
from holdfast._shared.documents import checks, patches, rows
from holdfast._shared.documents.search import Tally
from holdfast._shared.documents.selection import selection_of, texts_of
from holdfast._shared.documents.walk import visit_all
from holdfast._shared.protocol.argument_types import flag, invalid, text, wrong_type
from holdfast._shared.protocol.arguments import checked_bound, checked_level, checked_revision
from holdfast.devices._fleet_watch import FleetWatch, Responses, nodes_part
from holdfast.devices._listing import Listing, log_scan, pages_of, warn_of_patterns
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
    updated_of,
)
from holdfast.errors import ClientUnusableError, InvalidError
from holdfast.keys import KeyRange
from holdfast.types import Level
from holdfast.v1 import devices_pb2 as pb

Patch = Mapping[str, Any]


class Service(Protocol):
    """The interface to the `holdfast.v1.Devices` service. Its methods raise HoldfastError."""

    async def call(self, request: Any, timeout_s: float) -> Any: ...

    async def call_many(self, namespace: str, requests: Sequence[Any], timeout_s: float) -> list[Any]:
        """Sends writes, or else gets, to all their shards at once. Returns each response or error.

        The timeout begins again with each response.
        """

    async def counts_once(self, request: Any, timeout_s: float) -> bool:
        """Returns whether a retry of this write is recognised without help from its document."""

    async def listable_ranges(self, namespace: str, prefix: str, timeout_s: float) -> list[KeyRange]:
        """Returns ranges of places, in order, whose devices with this prefix can be searched at once."""

    def watch(self, request: pb.DevicesWatchRequest) -> AsyncGenerator[pb.DevicesWatchResponse]: ...

    def watch_fleet(self, request: pb.DevicesWatchFleetRequest) -> AsyncGenerator[Any]: ...


class _Client(Protocol):
    """The part of `Client` that `Devices` needs."""

    namespace: str
    _home: HomeLoop

    def _timeout(self, timeout_s: float | None) -> float: ...


class DeviceWatch:
    """An async iterator over the `Changes` of one device, returned by `Devices.watch`.

    Close it, or use it in `async with`. Cancelling a wait for the next item loses no changes.
    """

    def __init__(self, responses: AsyncGenerator[pb.DevicesWatchResponse], check: Callable[[], None]) -> None:
        self._responses = Responses(responses, check)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Changes:
        return changes_of(await self._responses.next())

    async def aclose(self) -> None:
        """Closes the watch and wakes any task that is waiting on it."""
        await self._responses.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


class Devices:
    """Reads and updates device documents. Available as `client.devices`.

    ```python
    await client.devices.update("sensor-7", {"interval_s": 30})
    device = await client.devices.get("sensor-7")
    print(device.desired, device.reported, device.delta)
    ```

    A document has three sections: `desired`, `reported` and `labels`. You change a section with a patch,
    which is a dict. Nested dicts are merged, None deletes a field, and any other value replaces it. A
    `Decimal` is stored as a number, and is refused if that would round it.

    The client's namespace must not evict keys. The methods raise the same errors as `Client`, and
    `InvalidError.field` is a path such as `"desired/net/mtu"`.
    """

    def __init__(self, client: _Client, service: Service) -> None:
        self._client = client
        self._service = service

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
        row_version: str | float | Decimal | None = None,
        live: bool = False,
        timeout_s: float | None = None,
    ) -> Updated:
        """Atomically patches sections of a device's document, and creates the document if necessary.

        Args:
            device: The device's name.
            desired: A patch for the desired settings. A field whose value does not change is sent again if
                the device reports a different value.
            reported: A patch for the reported state.
            labels: A patch for the labels.
            replace: If True, replace the given sections instead of merging into them. A list of paths, such
                as `["desired/wifi"]`, replaces only those nested objects.
            resend: Send all fields in `desired` to the device again, whatever it reports.
            if_revision: Update only if this is the highest revision of the given sections.
            if_version: Update only if the document has this version. Pass 0 if the document must not exist.
            row_version: Declares that `desired` is this version of a database row. It replaces the device's
                own values, and `labels`, if given, replace all labels, unless the document has a newer row
                version. For a deleted row, pass `{}` and no labels.
            live: With `row_version`: the row exists although it has neither settings nor labels, so the
                device gets the defaults of its groups.
            timeout_s: Overrides the client's timeout.

        Returns:
            The revision of the given sections, with attributes that describe what changed.

        Raises:
            ConditionFailedError: `if_revision` or `if_version` did not match.
            InvalidError: A patch is invalid, or the new settings would violate the namespace's schema.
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
        )
        if row_version is not None:
            _make_row(request, row_version, flag(live, "live"))
        elif live:
            raise invalid("live", "describes a row: give row_version too")
        return updated_of(await self._call(request, timeout_s))

    async def reset(
        self,
        device: str,
        paths: str | Iterable[str],
        *,
        if_revision: int | None = None,
        if_version: int | None = None,
        timeout_s: float | None = None,
    ) -> Updated:
        """Removes a device's own values, so that each field has its group's default, or disappears.

        It also ends an unset, which keeps a default away.

        Args:
            device: The device's name.
            paths: One or more fields or objects of `desired`, such as `"net/mtu"`.
            if_revision: Reset only if the `desired` section has this revision.
            if_version: Reset only if the document has this version.
            timeout_s: Overrides the client's timeout.

        Raises:
            ConditionFailedError: The device has no document, or `if_revision` or `if_version` did not match.
            InvalidError: The new settings would violate the namespace's schema.
        """
        names = texts_of(paths, "paths")
        if not names:
            raise invalid("paths", "is empty: name a field, such as net/mtu")
        request = pb.DevicesUpdateRequest(
            device=text(device, "device"),
            reset_paths=names,
            if_revision=_revision(if_revision),
            if_version=_version(if_version),
            first_attempt=True,
        )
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
        """Returns a device's document, or None if it has none.

        Args:
            device: The device's name.
            level: How fresh the document must be. Defaults to `LINEARIZABLE` regardless of the client's
                level, or to `BOUNDED` if `bound_ms` is given.
            bound_ms: How stale a `BOUNDED` read may be, from 1 to 3,600,000 milliseconds.
            fetch: Set this if you pass the settings on to the device, so that rollouts count them as fetched.
            timeout_s: Overrides the client's timeout.
        """
        response = await self._call(_get_request(device, level, bound_ms, fetch), timeout_s)
        if not response.HasField("document"):
            return None
        return device_of(response.document, response.age_ms)

    async def get_desired(
        self,
        device: str,
        *,
        level: Level | None = None,
        bound_ms: int | None = None,
        fetch: bool = False,
        timeout_s: float | None = None,
    ) -> Desired | None:
        """Returns only a device's desired settings, or None if it has no document.

        It is faster than `get` and takes the same arguments. The result's `partial` says whether the device
        may have further settings, as after a patch of a document that the cluster had lost.
        """
        request = _get_request(device, level, bound_ms, fetch)
        request.view = pb.DevicesGetRequest.VIEW_DESIRED
        response = await self._call(request, timeout_s)
        if not response.HasField("document"):
            return None
        return desired_of(response.document, response.age_ms)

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
        """Stores a device's report, and returns the desired fields that changed since its last sync.

        This is the call that a device makes. It is safe to retry after any error.

        ```python
        changes = await client.devices.sync("sensor-7", since=point, reported=settings)
        settings, point = changes.applied_to(settings), changes.point
        ```

        Args:
            device: The device's name.
            since: The `point` of the last changes that the device applied. Omit it to get all settings.
            reported: A patch for the reported state.
            replace: Treat `reported` as the device's whole state instead of a patch.
            sequence: A number that orders reports, such as the device's clock or a counter.
            timeout_s: Overrides the client's timeout.

        Raises:
            BusyError: The cluster is busy. Wait for the error's `retry_after_ms` before retrying.
            ConditionFailedError: A report in the last 10 minutes had a higher `sequence`, which is given in
                the error's `revision`.
        """
        request = pb.DevicesSyncRequest(
            device=text(device, "device"),
            since=_point(since),
            reported=_json(reported, "reported"),
            replace=flag(replace, "replace"),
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
        """Returns an iterator over the changes to one section of a device's document.

        It first yields anything that changed after `since`, then each new change, and resumes by itself after
        an outage.

        ```python
        async with client.devices.watch("sensor-7") as watch:
            async for changes in watch:
                settings = changes.applied_to(settings)
        ```

        Args:
            device: The device's name.
            since: The `point` of the last changes that you applied. Omit it to begin with the whole section.
            section: The section to watch.
        """
        request = pb.DevicesWatchRequest(
            device=text(device, "device"), since=_point(since), section=text(section, "section")
        )
        return DeviceWatch(self._service.watch(self._completed(request)), self._check_usable)

    def watch_fleet(self, prefix: str = "", since: str | None = None) -> FleetWatch:
        """Returns an iterator over the changes to many devices, which resumes by itself after an outage.

        A device that makes contact without changing a field produces no change.

        Args:
            prefix: Watch the devices whose names have this prefix.
            since: The `point` of an earlier fleet watch to resume from. By default the watch starts now. If
                the changes after the point are no longer kept, the watch fails with reason `COMPACTED`.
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
        default_problems: bool = False,
        deleted_rows: Literal["include", "only"] | None = None,
        stamps: bool = False,
        on_doubt: Callable[[Doubt], object] | None = None,
        timeout_s: float | None = None,
    ) -> AsyncIterator[Device]:
        """Iterates over the devices that meet all the given conditions.

        A label, or a condition on an indexed path, narrows the search. Otherwise the shards examine every
        document under the prefix.

        ```python
        async for device in client.devices.list(where="reported/firmware < 1.2"):
            print(device.name)
        ```

        Args:
            prefix: Select devices whose names have this prefix.
            labels: Select devices that have all these labels.
            where: One or more conditions, each between a field and a value or another field.
            differs: Select devices that have a non-empty `delta`, an `unconfirmed` field or a `refused_row`.
            silent_for: Select devices that have not been heard from for this many seconds, or ever. A device
                may appear up to 30 seconds late.
            default_problems: Select devices that had a `Default` with a `problem` at their last write.
            deleted_rows: Devices whose database row is deleted are left out by default. `"include"` selects
                them like others, and `"only"` selects no others.
            stamps: Also fetch the revision, time and source of each field, as `get` does.
            on_doubt: Called at the end with a `Doubt` for each set of devices for which a condition has no
                clear answer. By default doubts are logged as warnings, but missing fields only if no device
                matched.
            timeout_s: The timeout for each page. Defaults to the client's timeout.
        """
        chosen = selection_of(
            prefix, labels=labels, where=where, differs=differs, silent_for=silent_for,
            default_problems=default_problems, deleted_rows=deleted_rows,
        )  # fmt: skip
        if not (on_doubt is None or callable(on_doubt)):
            raise wrong_type("on_doubt", "a function", on_doubt)
        ask = partial(self._call, timeout_s=timeout_s)
        listing = Listing(ask, chosen, with_fields=flag(stamps, "stamps"))
        async for page in listing.pages():
            for document in page.documents:
                yield device_of(document, page.age_ms, with_sources=stamps)
        listing.finish(on_doubt)

    async def count(
        self,
        prefix: str = "",
        *,
        by: str | Iterable[str] = (),
        labels: Mapping[str, str] | None = None,
        where: str | Iterable[str] = (),
        differs: bool = False,
        silent_for: float | timedelta = 0,
        default_problems: bool = False,
        deleted_rows: Literal["include", "only"] | None = None,
        timeout_s: float | None = None,
    ) -> Counts:
        """Counts the devices that `list` would return, without transferring their documents.

        To count the devices with each value of a field, pass its path as `by`, such as `"reported/firmware"`,
        or a list of up to 4 paths. The other arguments are the same as for `list`.

        Raises:
            InvalidError: `by` produces more than 1000 groups.
        """
        chosen = selection_of(
            prefix, labels=labels, where=where, differs=differs, silent_for=silent_for,
            default_problems=default_problems, deleted_rows=deleted_rows,
        )  # fmt: skip
        paths = texts_of(by, "by")
        ask = partial(self._call, timeout_s=timeout_s)
        tally = Tally()
        binding = Binding()
        age_ms = 0

        async def count_in(places: KeyRange) -> None:
            nonlocal age_ms
            request = pb.DevicesCountRequest(selection=chosen, by=paths, paged=True)
            request.page, request.until = places
            async for page in pages_of(ask, request, binding):
                tally.add(page)
                age_ms = max(age_ms, page.age_ms)

        ranges = await self._service.listable_ranges(
            self._client.namespace, prefix, self._client._timeout(timeout_s)
        )
        await visit_all(ranges, count_in)
        log_scan(tally)
        if not tally.total:
            warn_of_patterns(chosen)
        return counts_of(tally.message(), age_ms, by_one=isinstance(by, str))

    async def delete(
        self,
        device: str,
        *,
        if_revision: int | None = None,
        if_version: int | None = None,
        timeout_s: float | None = None,
    ) -> bool:
        """Deletes a device's document and its write-behind row, and returns whether the document existed.

        Without a condition, the device loses its settings and its row even if it is not cached.

        Args:
            device: The device's name.
            if_revision: Delete only if the `desired` section has this revision.
            if_version: Delete only if the document has this version.
            timeout_s: Overrides the client's timeout.

        Raises:
            ConditionFailedError: The document exists, but the condition did not hold.
        """
        request = pb.DevicesDeleteRequest(
            device=text(device, "device"), if_revision=_revision(if_revision), if_version=_version(if_version)
        )
        limit_s = self._client._timeout(timeout_s)
        began = system.monotonic()
        if await self._service.counts_once(self._completed(request), limit_s):
            return bool((await self._call(request, max(0.01, began + limit_s - system.monotonic()))).deleted)
        document = await self.get(device, timeout_s=limit_s)
        if document is not None:
            # A delayed attempt must not delete a newer document with the same name.
            request.created_ms = document.created_ms
        elif if_revision is None and if_version is None:
            request.uncached = True
            request.created_ms = 1  # any time marks it as safe to retry
        else:
            return False
        await self._call(request, max(0.01, began + limit_s - system.monotonic()))
        return document is not None

    async def get_schema(self, *, timeout_s: float | None = None) -> dict[str, Any] | None:
        """Returns the namespace's JSON Schema for desired settings, or None if it has none."""
        response = await self._call(pb.DevicesGetSchemaRequest(), timeout_s)
        try:
            if not response.schema:
                return None
            return patches.parsed(response.schema, "schema")
        except InvalidError as fault:  # earlier releases stored any value of its key
            advice = "replace it with `holdfast device schema -n NAMESPACE --file`, or use --remove"
            raise invalid("schema", f"the stored one is damaged ({fault.message}): {advice}") from None

    async def set_schema(self, schema: Mapping[str, Any] | None, *, timeout_s: float | None = None) -> None:
        """Sets the JSON Schema that `desired` must satisfy after each later update. None removes it."""
        await self._call(pb.DevicesSetSchemaRequest(schema=_json(schema, "schema")), timeout_s)

    def _check_usable(self) -> None:
        """Raises if the client is unusable. Watches hold this bound method, which keeps the client alive."""
        self._client._home.check()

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


def _make_row(request: pb.DevicesUpdateRequest, version: object, is_live: bool) -> None:
    """Turns an update request into a versioned row update, by moving `desired` into `row`."""
    if request.reported or request.replace_paths:
        raise invalid("row_version", "cannot be combined with reported or paths to replace")
    if not request.desired:
        raise invalid("desired", "is required with row_version: for a deleted row, give {}")
    row = request.row
    row.version = rows.version_of(version)
    row.desired = request.desired
    row.live = is_live
    request.desired = ""


def _json(given: object, section: str) -> str:
    if given is None:
        return ""
    return patches.within_size(patches.dumps(patches.checked(given, section)), section)


def _point(given: object) -> str:
    if not isinstance(given, str | None):
        raise wrong_type("since", "`point` of earlier changes (str)", given)
    return text(given or "", "since")


def _version(given: int | None) -> int | None:
    if given is not None and checked_revision("if_version", given) >= 1 << 32:
        raise invalid("if_version", f"must be the `version` of a document, not {given}")
    return given


def _revision(given: int | None) -> int | None:
    if given is None:
        return None
    return checked_revision("if_revision", given)


class BlockingDeviceWatch(WatchAdapter[Changes]):
    """A blocking iterator over the changes to one device. Close it, or use it in a `with` statement."""

    def __init__(self, client: Adapter[Any], watch: DeviceWatch) -> None:
        super().__init__(client._thread, watch, client)


class BlockingFleetWatch(WatchAdapter[FleetChange]):
    """A blocking iterator over the changes to many devices. Close it, or use it in a `with` statement."""

    def __init__(self, client: Adapter[Any], watch: FleetWatch) -> None:
        super().__init__(client._thread, watch, client)
        self._thread.run(watch.__aenter__())

    @property
    def point(self) -> str:
        """The position after the last change read. Pass it as `since` to a later watch to resume there."""
        try:
            return str(self._call(lambda: self._inner.point))
        except ClientUnusableError:  # its loop has ended
            return str(self._inner.point)


class BlockingDevices(Adapter[Devices]):
    """The blocking form of `Devices`, with the same methods."""

    def __init__(self, client: Adapter[Any]) -> None:
        super().__init__(client._thread, client._inner.devices, client)

    update = blocking(Devices.update)
    reset = blocking(Devices.reset)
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
