"""Implements the subcommands that change mirrors, and shows the progress of a copy."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import click
from holdfast._shared.jobs.records import DEFAULT_DESTINATION, Job, Progress
from holdfast.client import Client
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast_worker.mirror import deletion, promotion, setup
from holdfast_worker.mirror.clusters import Clusters
from holdfast_worker.mirror.side import KIND, Side
from holdfast_worker.procedures import RequestError, Tracker

from holdfast_cli.commands import CommandError, Options, note
from holdfast_cli.data.client import open_client
from holdfast_cli.jobs import tracking
from holdfast_cli.mirror import replaced
from holdfast_cli.output import (
    Columns,
    Fields,
    bytes_field,
    bytes_text,
    count_text,
    print_notes,
    print_result,
    print_rows,
)
from holdfast_cli.progress_display import ProgressDisplay

POLL_S: Final = 0.25
STALLED_S: Final = 30.0


@asynccontextmanager
async def connected(options: Options) -> AsyncIterator[Clusters]:
    """Connects to this cluster, and to source clusters on demand by context name or endpoints."""
    async with tracking.open_tracker(options, DEFAULT_NAMESPACE) as tracker, AsyncExitStack() as stack:

        async def connect(name: str) -> Client:
            other = Options.of_cluster(name, options.timeout_s)
            try:
                return await stack.enter_async_context(open_client(other, DEFAULT_NAMESPACE))
            except click.UsageError as unknown_context:
                raise RequestError(unknown_context.message) from None

        yield Clusters(tracker, connect)


def complete_until(time_ms: int | None) -> Fields:
    """Returns the JSON fields for the time up to which a mirror has all writes."""
    text = time_ms and datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")
    return {
        "complete_until_ms": time_ms or None,
        "complete_until": text.replace("+00:00", "Z") if text else None,
    }


# ---- create, reverse and delete ----


async def create(
    options: Options, names: tuple[str, ...], source: str, destination: str | None, queue_bytes: int | None,
    fence_after_ms: int | None, folder: Path, *, no_wait: bool, overwrite: bool, reverses: bool = False,
) -> None:  # fmt: skip
    """Creates or reverses mirrors, and waits for the initial copy unless `no_wait` is set.

    Raises click.ClickException or HoldfastError on failure.
    """
    saved = dict.fromkeys(names, replaced.NOTHING)

    async def save(here: Side, source: Side, consumer: str | None, keys: int) -> None:
        saved[here.namespace] = await replaced.save(here, source, consumer, keys, folder)

    async with connected(options) as clusters:
        name = _destination(options, destination, source, names)
        request = setup.MirrorOptions(
            source, name, bool(destination), queue_bytes, fence_after_ms, overwrite, reverses, not no_wait
        )
        jobs = await setup.create(clusters, names, request, save)
        for job in jobs:
            if no_wait:
                note(f"{job.namespace} is a mirror of {source}; `holdfast mirror status` shows its copy")
            else:
                await _wait_for_copy(clusters.tracker, job)
    rows = [
        {"namespace": job.namespace, "source": source, "job": job.path, **saved[job.namespace]}
        for job in jobs
    ]
    print_result(options, rows)


def _destination(options: Options, given: str | None, source: str, names: tuple[str, ...]) -> str:
    try:
        return tracking.destination_name(options, given or source, "cluster", *names)
    except click.UsageError:  # only the worker of `holdfast dev` takes an address
        if given:
            raise
        return DEFAULT_DESTINATION


async def _wait_for_copy(tracker: Tracker, job: Job) -> None:
    """Waits for a mirror's initial copy, and raises CommandError if its job stops or stalls."""
    name, worked_at = job.namespace, time.monotonic()
    stalled_s = max(STALLED_S, tracker.client.timeout_s)
    with ProgressDisplay(f"copying {name}") as display:
        while entry := await tracker.jobs.get(name, KIND):
            progress = entry.progress or Progress()
            if entry.phase != "running":
                why = await tracker.problem_of(entry)
            elif progress.doing == "following":
                display.print(f"{name} is copied, and follows {job.settings['source']}")
                return
            elif not (why := progress.details.get("problem", "")):
                done, total, worked_at = progress.done or 0, progress.total or 0, time.monotonic()
                if total:
                    display.show(done, total, f"{100 * done // total} % of {count_text(total, 'key')}")
            if entry.phase in {"stopped", "done", "paused"} or time.monotonic() > worked_at + stalled_s:
                cause = f"Its job is {entry.phase}" + (f": {why}" if why else "")
                raise CommandError(f"{name} is a mirror, but its copy is not complete. {cause}")
            if why:
                display.show(0, 1, why)
            await asyncio.sleep(POLL_S)
    raise CommandError(f"job {job.path} was deleted while this command was waiting")


async def delete(options: Options, names: tuple[str, ...], source: str | None, *, force: bool) -> None:
    """Deletes mirrors and prints the result, or raises click.ClickException or HoldfastError."""
    async with connected(options) as clusters:
        deleted = await deletion.delete(clusters, names, source, force=force)
    print_result(options, [each._asdict() for each in deleted])


# ---- promote ----


async def promote(
    options: Options, names: tuple[str, ...], source: str | None, *, planned: bool, force: bool
) -> None:
    """Promotes mirrors, and prints the time up to which each key range is complete.

    Raises click.ClickException or HoldfastError on failure.
    """
    async with connected(options) as clusters:
        rows = list(map(_row, await promotion.promote(clusters, names, source, planned=planned, force=force)))
    columns: Columns[Fields] = {
        "NAMESPACE": "namespace",
        "FROM": lambda span: _bound_text(span, "start"),
        "TO": lambda span: _bound_text(span, "end"),
        "KEYS": "keys",
        "COMPLETE UNTIL": lambda span: span["complete_until"] or "not copied",
    }
    spans = [{"namespace": row["namespace"], **span} for row in rows for span in row["ranges"]]
    print_rows(options, spans, columns, document=rows, empty="")
    print_notes(options, *(f"{row['namespace']} accepts writes. {_outcome(row)}" for row in rows))


def _row(mirror: promotion.Mirror) -> Fields:
    def bound(name: str, place: bytes) -> Fields:
        return {name: place.hex()} if mirror.description.hashed else bytes_field(name, place)

    return {
        "namespace": mirror.name,
        **complete_until(min((each.complete_ms for each in mirror.ranges), default=0)),
        "lossless": mirror.is_drained,
        "source_fenced": mirror.is_fenced,
        "ranges": [
            {
                **bound("start", each.places.start),
                **bound("end", each.places.end),
                **complete_until(each.complete_ms),
                "keys": each.keys,
            }
            for each in mirror.ranges
        ],
    }


def _bound_text(span: Fields, name: str) -> str:
    return bytes_text(span[name].encode()) if name in span else f"base64:{span[f'{name}_b64']}"


def _outcome(row: Fields) -> str:
    if not row["ranges"]:
        return "Make sure that the other cluster accepts no writes."
    if row["lossless"]:
        return "No write was lost, and the old primary refuses writes."
    kept = f"It has every write that the source acknowledged before {row['complete_until']}."
    fence = "refuses writes" if row["source_fenced"] else "is NOT fenced yet: keep clients away from it"
    return f"{kept if row['complete_until'] else 'Its first copy was not complete.'} The old primary {fence}."
