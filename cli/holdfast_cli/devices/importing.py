"""Imports devices: reads and checks all files, then writes, and reports what it did.

Nothing is written unless every device of every file is valid. Each device is written whole or not at all, and
writing it again changes nothing. If the caller has the read permission, the fields that the import will
delete are counted before the first write.
"""

from __future__ import annotations

import sqlite3
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from itertools import islice
from typing import Any, Final

from holdfast._admin.clients import call_devices
from holdfast._admin.devices import call_many_devices
from holdfast._shared.documents import patches
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.retry import is_transient
from holdfast._shared.row_errors import RowError
from holdfast._shared.text import printable
from holdfast.client import Client
from holdfast.errors import HoldfastError, PermissionDeniedError
from holdfast.types import Outcome
from holdfast.v1 import devices_pb2 as pb

from holdfast_cli.bulk.pipeline import PAGE_BYTES, Page, Pipeline, patient
from holdfast_cli.commands import (
    EXIT_ERROR,
    EXIT_REFUSED,
    EXIT_UNKNOWN,
    CommandError,
    InterruptedCommandError,
    Options,
    note,
    run,
)
from holdfast_cli.data.client import call_cluster, open_client
from holdfast_cli.data.dry_runs import check_if_reachable, check_quota
from holdfast_cli.devices import merging
from holdfast_cli.devices.carried_groups import ImportedGroups
from holdfast_cli.files.devices import effects
from holdfast_cli.files.devices.entries import shown
from holdfast_cli.files.devices.headers import TableOptions
from holdfast_cli.files.devices.sources import Mistake, Sources
from holdfast_cli.files.devices.staging import Staging
from holdfast_cli.files.load_progress import LoadProgress
from holdfast_cli.output import count_text, print_json, print_table

PAGE_DEVICES = 2048
READING_PAGE_DEVICES = 128
"""The most devices in a page. Their stored documents may be far larger than the file's, so fewer are read."""
SHOWN: Final = 10
MISTAKES_MAX: Final = 1000
WARNINGS_MAX: Final = 100
_AZURE_LIST_DEFAULT: Final = 1000

_Requests = list[pb.DevicesImportRequest]
_Work = Callable[[Client, _Requests], Awaitable[list[Any]]]
"""Works on a page of devices, and returns an outcome for each, which may be a HoldfastError."""
_Failures = list[tuple[str, HoldfastError]]


class _StoppedError(Exception):
    """Ends the pipeline after a page in which devices have failed."""


class Import:
    """One run of `holdfast device import`."""

    def __init__(
        self,
        options: Options,
        namespace: str,
        pipeline: Pipeline,
        *,
        merge: bool,
        overwrite: bool,
        dry_run: bool,
        groups: bool | None = None,
    ) -> None:
        self._options = options
        self._namespace = namespace
        self._pipeline = pipeline
        self._skipped: int = pipeline.position or 0
        self._merge = merge
        self._overwrite = overwrite
        self._dry_run = dry_run
        self._groups = ImportedGroups(is_wanted=groups, dry_run=dry_run)
        self._sources: Sources
        self._warnings: Counter[str] = Counter()
        self._first_locations: dict[str, str] = {}
        self._counts: Counter[str] = Counter()
        self._names: dict[str, list[str]] = {"kept": [], "created": []}
        self._is_online = True
        self._rules = ""
        self._deletions = effects.Deletions()
        self._compared = 0

    def run(self, paths: Sequence[str], encoding: str | None, table: TableOptions) -> None:
        """Validates the files, imports the devices and prints a summary, or raises CommandError."""
        began = time.monotonic()
        self._sources = Sources(paths, encoding, table, self._warn)
        self._rules = self._schema()
        try:
            with closing(Staging(self._rules, self._warn, as_patches=self._merge)) as staging:
                self._read(staging)
                if self._is_online:
                    self._write(staging)
                if self._dry_run and self._counts["created"]:
                    self._check_quota()
                self._summarize(staging, time.monotonic() - began)
        except sqlite3.Error as exc:
            text = f"cannot keep the devices in a temporary file: {exc}. Set TMPDIR to a folder with room"
            raise CommandError(f"{text}\nNothing was imported") from None

    def _warn(self, text: str) -> None:
        if text not in self._warnings and len(self._warnings) >= WARNINGS_MAX and "the column" not in text:
            text = "left out: further fields"
        self._warnings[text] += 1
        self._first_locations.setdefault(text, self._sources.place)

    def _schema(self) -> str:
        """Fetches the namespace's schema as JSON text, or an empty string if there is none.

        This runs first, so that a wrong namespace is reported before a large export is read.
        """
        try:
            rules = call_cluster(
                self._options, self._namespace, None, lambda client: client.devices.get_schema()
            )
        except CommandError as exc:
            if not (self._dry_run and exc.cause and is_transient(exc.cause.reason)):
                raise
            note(f"only the files are checked, not the schema or which devices exist: {exc.cause}")
            self._is_online = False
            return ""
        if rules is None:
            return ""
        return patches.dumps(rules)

    # ---- reading ----

    def _read(self, staging: Staging) -> None:
        sources = self._sources
        mistakes = []
        try:
            with LoadProgress(sources.size(), lambda: sources.bytes_read, "checking", "devices") as progress:
                for count, entry in enumerate(sources, 1):
                    try:
                        if isinstance(entry, Mistake):
                            mistakes.append((sources.place, entry.text))
                        else:
                            staging.add(entry, sources.place)
                    except RowError as exc:
                        mistakes.append((sources.place, str(exc)))
                    if len(mistakes) == MISTAKES_MAX:
                        break
                    progress.show(count)
        except KeyboardInterrupt:
            raise InterruptedCommandError("interrupted: nothing was imported") from None
        if mistakes:
            text = "\n".join([*_mistake_lines(mistakes), "Nothing was imported"])
            raise CommandError(text, EXIT_REFUSED, invalid("file", ": ".join(mistakes[0])))
        if staging.forms["Azure twin"] == _AZURE_LIST_DEFAULT:
            self._warn(f"exactly {_AZURE_LIST_DEFAULT} twins: az lists no more unless you pass --top -1")

    # ---- comparing ----

    def _compare_all(self, staging: Staging) -> None:
        """Reads the stored devices, validates any merged documents, and prints what will be deleted."""
        try:
            failures = self._for_all(staging, Pipeline(), self._compare, "comparing", lambda: self._compared)
        except InterruptedCommandError:
            raise InterruptedCommandError("interrupted: nothing was imported") from None
        if failures:
            where, cause = failures[0]
            if self._overwrite and isinstance(cause, PermissionDeniedError):  # write permission is enough
                note(
                    "warning: the fields that --overwrite deletes are not counted without the read permission"
                )
                return
            raise CommandError(f"{where}: {cause}\nNothing was imported", EXIT_REFUSED, cause)
        self._check_texts()
        gone = self._deletions
        if gone.fields:
            paths = [f"{path} ({count})" for path, count in gone.paths.most_common(SHOWN)]
            if len(gone.paths) > SHOWN:
                paths.append("...")
            option = "--merge" if self._merge else "--overwrite"
            verb = "would delete" if self._dry_run else "deletes"
            text = (
                f"{option} {verb} {count_text(gone.fields, 'field')} of {count_text(gone.devices, 'device')}:"
                f" {', '.join(paths)}"
            )
            if self._overwrite:
                text += ". --merge keeps the fields that the file lacks"
            note(text)

    def _check_texts(self) -> None:
        """Reports fields that would change from text to a number or boolean.

        A table cell does not say whether 1234 is text, so only JSON or an option may change a field's type.
        """
        for number, (path, count) in enumerate(self._deletions.texts.most_common()):
            change = f"{path} changes from text to a number or boolean on {count_text(count, 'device')}"
            column = self._sources.guessed.get(path)
            if column:
                text = (
                    f"{change}: use {column.as_kind('text')} to keep it text, or {column.as_kind('number')}"
                )
                raise CommandError(f"{text}\nNothing was imported", EXIT_REFUSED, invalid("file", text))
            if number < SHOWN:
                note(f"warning: {change}")

    async def _compare(self, client: Client, requests: _Requests) -> list[Any]:
        outcomes = await merging.read(client, requests)
        for at, (request, stored) in enumerate(zip(requests, outcomes, strict=True)):
            if isinstance(stored, HoldfastError):
                continue
            before = effects.sections_of(stored.document)
            after = effects.sections_of(request.document)
            if self._merge:
                after = merging.sections_after(request, stored)
                try:
                    effects.check(before, after, self._rules)
                except HoldfastError as exc:
                    outcomes[at] = exc
                    continue
            if not merging.is_superseded(request, stored):
                self._deletions.add(before, after)
            self._compared += 1
        return outcomes

    # ---- writing ----

    def _write(self, staging: Staging) -> None:
        total = staging.forms.total() - self._skipped
        names = staging.outer_names()
        if self._skipped:
            note(f"continuing after {count_text(self._skipped, 'device')}")
        call_cluster(
            self._options,
            self._namespace,
            None,
            lambda client: self._check_permissions(client, names),
        )
        if self._merge or self._overwrite:
            self._compare_all(staging)
        self._create_groups(staging.inherited)
        try:
            failures = self._for_all(staging, self._pipeline, self._store, "importing", self._counts.total)
        except InterruptedCommandError:
            text = f"interrupted after at least {self._counts.total()} of {total} devices. Run it again"
            raise InterruptedCommandError(text, EXIT_ERROR if self._dry_run else EXIT_UNKNOWN) from None
        if not failures:
            return
        where, cause = failures[0]
        if any(each.outcome is not Outcome.REFUSED for _, each in failures) and not self._dry_run:
            code = EXIT_UNKNOWN
        elif self._dry_run or not any(self._counts[name] for name in ("created", "replaced", "merged")):
            raise CommandError(f"{where}: {cause}\nNothing was imported", EXIT_REFUSED, cause)
        else:
            code = EXIT_ERROR
        done = (
            f"Stopped after {self._counts.total()} of {total} devices, each of which was imported completely"
        )
        raise CommandError(
            f"{where}: {cause}\n{done}. Fix the cause, then run the command again to continue", code, cause
        )

    def _create_groups(self, inherited: set[str]) -> None:
        """Creates the groups before their members, so that no device has to be written twice."""
        if self._sources.groups or inherited:
            create = partial(self._groups.create, given=self._sources.groups.values(), inherited=inherited)
            call_cluster(self._options, self._namespace, None, create, writes=not self._dry_run)
        for text in self._groups.notes():
            note(text)

    def _check_quota(self) -> None:
        """Warns if the new devices exceed the quota of keys. Only a node knows their size in bytes."""
        check = partial(check_quota, self._options, keys=self._counts["created"], size_bytes=0)
        check_if_reachable(self._options, self._namespace, partial(check, are_distinct=False))

    async def _check_permissions(self, client: Client, outer_names: set[str]) -> None:
        """Dry-runs an import of the lowest and highest device names, to check permissions up front.

        A prefix that covers these names covers all the others, so the import will not be refused midway.
        """
        for name in sorted(outer_names):
            request = pb.DevicesImportRequest(device=name, dry_run=True)
            with patient(client, self._options):
                await call_devices(client, request)

    async def _store(self, client: Client, requests: _Requests) -> list[Any]:
        if self._merge:
            outcomes = await merging.merge(client, requests, dry_run=self._dry_run)
        else:
            for request in requests:
                request.overwrite = self._overwrite
                request.dry_run = self._dry_run
            outcomes = [*map(merging.outcome_of, await call_many_devices(client, requests))]
        for request, outcome in zip(requests, outcomes, strict=True):
            if type(outcome) is str:
                self._counts[outcome] += 1
                if outcome in self._names and len(self._names[outcome]) <= SHOWN:
                    self._names[outcome].append(request.device)
        return outcomes

    # ---- calling ----

    def _for_all(
        self, staging: Staging, pipeline: Pipeline, work: _Work, title: str, done: Callable[[], int]
    ) -> _Failures:
        """Runs `work` for the devices that no earlier run has imported, and returns the failures."""
        failures: _Failures = []

        async def work_on(client: Client, page: list[tuple[str, pb.DevicesImportRequest]]) -> bool:
            outcomes = await work(client, [request for _, request in page])
            failures.extend(
                (f"{location}: device {shown(request.device)}", outcome)
                for (location, request), outcome in zip(page, outcomes, strict=True)
                if isinstance(outcome, HoldfastError)
            )
            if failures:
                raise _StoppedError
            return True

        async def send() -> None:
            async with open_client(self._options, self._namespace) as client:
                with patient(client, self._options), suppress(_StoppedError):
                    await pipeline.bind(client)
                    is_reading = self._merge or pipeline is not self._pipeline
                    most = READING_PAGE_DEVICES if is_reading else PAGE_DEVICES
                    pages = _pages(staging, self._skipped, partial(pipeline.page_size, most))
                    await pipeline.run(pages, partial(work_on, client), lambda: progress.show(done()))

        with LoadProgress(staging.forms.total() - self._skipped, done, title, "devices") as progress:
            run(send())
        return failures

    # ---- reporting ----

    def _summarize(self, staging: Staging, seconds: float) -> None:
        counts = {
            name: self._counts[name] if self._is_online else None
            for name in (*merging.OUTCOMES.values(), "merged")
        }
        if self._options.is_json:
            notes = [
                {"note": text, "count": count, "first": self._first_locations[text]}
                for text, count in self._warnings.items()
            ]
            read = {"devices": staging.forms.total(), "formats": staging.forms}
            has_compared_all = self._skipped + self._compared == staging.forms.total()
            is_counted = has_compared_all or not (self._merge or self._overwrite)
            counts["deleted_fields"] = self._deletions.fields if is_counted else None
            groups = {"created_groups": self._groups.created, "group_warnings": self._groups.warnings}
            ending = {"notes": notes, "dry_run": self._dry_run, "seconds": round(seconds, 3)}
            print_json(read | counts | groups | ending)
            return
        if self._dry_run:
            rows = (_preview(request) for _, request in islice(staging, SHOWN))
            print_table(("DEVICE", "VERSION", "DESIRED", "REPORTED", "LABELS"), rows)
        read_text = ", ".join(count_text(count, form) for form, count in staging.forms.items())
        done = ", ".join(f"{count} {name}" for name, count in counts.items() if count)
        if not staging.forms:
            note("the input has no devices")
        elif not self._is_online:
            note(f"read {read_text}: all are valid. Nothing was written")
        elif self._dry_run:
            note(f"read {read_text}. An import would give: {done}. Nothing was written")
        else:
            note(f"read {read_text}: {done}, in {seconds:.1f} s")
        self._print_remarks()

    def _print_remarks(self) -> None:
        if self._names["created"] and (self._merge or self._overwrite):  # its name may be mistyped
            note(f"  created, because no device has the name: {_some(self._names['created'], SHOWN)}")
        if self._names["kept"]:
            names = _some(self._names["kept"], 3)
            if self._merge or self._overwrite:
                note(f"  kept, because they have a newer row version: {names}")
            else:
                note(
                    f"  kept, because they exist with other values: {names}. --merge sets the fields of the"
                    " file; --overwrite also deletes the others"
                )
        for text, count in self._warnings.items():
            where = f"in {self._first_locations[text]}"
            if count > 1:
                where = f"{count} times, first {where}"
            note(f"  {text} ({where})")


async def _pages(staging: Staging, skipped: int, page_size: Callable[[], int]) -> AsyncIterator[Page]:
    """Yields the staged devices after the first ones. A position is the number of devices before it."""
    items = []
    size = 0
    count = page_size()
    total = staging.forms.total()
    for position, item in enumerate(islice(staging, skipped, None), skipped + 1):
        items.append(item)
        size += item[1].ByteSize()
        if len(items) == count or size >= PAGE_BYTES or position == total:
            yield Page(items, position)
            items = []
            size = 0
            count = page_size()


def _some(names: list[str], count: int) -> str:
    text = ", ".join(map(shown, names[:count]))
    if len(names) > count:
        text += ", ..."
    return text


def _mistake_lines(mistakes: list[tuple[str, str]]) -> list[str]:
    """Formats (location, message) pairs as the lines of an error message.

    Each message is shown once, so that a wrong column does not hide other mistakes.
    """
    locations: dict[str, list[str]] = {}
    for location, text in mistakes:
        locations.setdefault(text, []).append(location)
    least = ""
    if len(mistakes) == MISTAKES_MAX:
        least = "at least "
    lines = []
    more = len(mistakes)
    for text, (first, *others) in islice(locations.items(), SHOWN):
        line = f"{first}: {text}"
        if others:
            line += f" (and in {least}{count_text(len(others), 'more place')})"
        lines.append(line)
        more -= 1 + len(others)
    if more > 0:
        lines.append(f"and {least}{more} more")
    return lines


def _preview(request: pb.DevicesImportRequest) -> list[object]:
    document = request.document
    texts = [printable(each.json) for each in (document.desired, document.reported, document.labels)]
    return [printable(request.device), document.version or 1, *map(_shortened, texts)]


def _shortened(text: str) -> str:
    if len(text) > 60:
        return text[:60] + "..."
    return text
