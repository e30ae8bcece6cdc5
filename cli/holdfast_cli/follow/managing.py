"""Implements the `holdfast follow` subcommands."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import click
import msgspec
from holdfast._admin.clients import admin_of, client_of, learn_namespace
from holdfast._shared.jobs import entries
from holdfast._shared.jobs.entries import Entry
from holdfast._shared.jobs.records import DEFAULT_DESTINATION, Job, now_ms
from holdfast._shared.jobs.tables import KIND, Comparison, Order, Settings, State, kept_keys_text
from holdfast._shared.network.endpoints import parse_endpoints
from holdfast._shared.protocol.arguments import TIMEOUT_S_MAX
from holdfast.client import Client
from holdfast.errors import ConditionFailedError, DeadlineError, HoldfastError
from holdfast.v1.placement_pb2 import DeleteNamespaceRequest
from holdfast_worker.follow import setup
from holdfast_worker.procedures import ProcedureError, Tracker

from holdfast_cli.commands import EXIT_ERROR, CommandError, Options, note
from holdfast_cli.follow import trying
from holdfast_cli.follow.settings import CreateOptions, settings_of
from holdfast_cli.jobs import tracking
from holdfast_cli.namespace.command import parse_creation
from holdfast_cli.output import age_text, count_text, one_line, print_json, print_line, time_text
from holdfast_cli.tools.dev import worker as dev_worker


async def create(options: Options, asked: CreateOptions) -> None:
    entries.check(job := Job(namespace=asked.namespace, name=asked.name, kind=KIND))
    replaced = await _existing(options, job) if asked.replace else None
    settings = settings_of(asked, setup.settings_of(replaced) if replaced else None)
    destination = replaced.destination if replaced else DEFAULT_DESTINATION
    if asked.destination is not None:
        destination = tracking.destination_name(options, asked.destination, "database", job.namespace)
    if folder := dev_worker.folder_of(parse_endpoints(options.endpoints)):
        for table in settings.tables:
            dev_worker.permit_following(folder, destination, job.namespace, table)
    job = msgspec.structs.replace(job, destination=destination)
    if asked.dry_run:
        await trying.dry_run(options, job, settings, replaced)
        return
    options.announce_cluster()
    async with tracking.open_tracker(options, job.namespace) as tracker:
        try:
            async with _namespace_for(tracker, job, for_devices=settings.devices):
                entry = await setup.create(
                    tracker, job, settings, replace=asked.replace, waits=not asked.no_wait
                )
        except setup.MissingTriggerError as missing:
            print_line(options, {"sql": missing.sql}, missing.sql.rstrip("\n"))
            raise
        await _end_with_comparison(options, tracker, entry, waits=not asked.no_wait)


async def _existing(options: Options, job: Job) -> Job | None:
    async with tracking.open_tracker(options, job.namespace) as tracker:
        return await tracker.predecessor(job, replace=True)


@asynccontextmanager
async def _namespace_for(tracker: Tracker, job: Job, *, for_devices: bool) -> AsyncIterator[None]:
    """Creates a missing namespace for devices, and deletes it again if it gets neither the job nor a key."""
    name, admin = job.namespace, admin_of(tracker.client)
    if await tracker.jobs.home_of(name) is not None:
        yield
        return
    if not for_devices:
        raise CommandError(f"there is no namespace {name}: create it, or name the cache's with -n")
    await admin.create_namespace(parse_creation([name, "--hashed", "--noevict", "--shards", "auto"]))
    await learn_namespace(tracker.client, name)
    try:
        yield
    except ProcedureError:
        with suppress(HoldfastError):  # the nodes refuse it if the job exists
            if not [each async for each in tracker.client.scan(limit=1, keys_only=True)]:
                await admin.delete_namespace(DeleteNamespaceRequest(name=name, confirm=name))
        raise
    note(f"namespace {name} is created")


async def compare(
    options: Options, name: str, *, install: bool, take_over: bool, confirm: str | None, no_wait: bool
) -> None:
    async with tracking.open_tracker(options) as tracker:
        job = (await tracker.find(name, kind=KIND)).job
        if confirm not in (None, job.name, job.path):
            raise click.UsageError(f"{confirm!r} is not {job.name!r}: nothing was changed")
        options.announce_cluster()
        confirmed = (await setup.state_of(tracker, job)).unconfirmed if confirm else 0
        order = Order(installs=install, takes_over=take_over, confirmed=confirmed)
        await _end_with_comparison(
            options, tracker, await setup.give_order(tracker, job, order), waits=not no_wait
        )


async def _end_with_comparison(options: Options, tracker: Tracker, entry: Entry, *, waits: bool) -> None:
    job, settings = entry.job, setup.settings_of(entry.job)
    if not waits:
        print_line(options, _fields(entry, "", State()), f"job {job.path} is {entry.phase}")
        return
    state = await setup.compared(tracker, job, lambda it: _comparison_text(it.comparison, settings))
    outcome = _comparison_text(state.last_comparison, settings)
    print_line(
        options, _fields(entry, "", state), one_line(f"job {job.path} follows {settings.table}: {outcome}")
    )
    if state.unconfirmed:
        note(f"the job is not current: {kept_keys_text(job.path, state.unconfirmed)}")
        click.get_current_context().exit(EXIT_ERROR)
    if state.refused:
        note(f"{count_text(state.refused, 'row')} cannot be stored: see `holdfast follow status {job.path}`")
        click.get_current_context().exit(EXIT_ERROR)


async def status(options: Options, name: str, *, only_sql: bool) -> None:
    async with tracking.open_tracker(options) as tracker:
        entry = await tracker.find(name, kind=KIND)
        problem, state = await tracker.problem_of(entry), await setup.state_of(tracker, entry.job)
    if only_sql:
        if not state.install_sql:
            raise CommandError(f"job {entry.job.path} has not found its trigger missing")
        print_line(options, {"sql": state.install_sql}, state.install_sql.rstrip("\n"))
        return
    fields, settings = _fields(entry, problem, state), setup.settings_of(entry.job)
    if options.is_json:
        print_json(fields)
        return
    running, last, current_ms = state.comparison, state.last_comparison, state.current_ms
    age = age_text(max(0, now_ms() - current_ms) / 1000)
    lines = {
        "job": entry.job.path,
        "table": settings.table,
        "joins": "; ".join(trying.join_lines(settings)),
        "where": " and ".join(settings.where),
        "phase": entry.phase,
        "problem": fields["problem"],
        "current": f"up to {time_text(current_ms)}, {age} ago" if current_ms else "not yet",
        "backlog": count_text(state.backlog, "change") if entry.phase == "running" else "not known",
        "spreading": state.sweeps and f"the changes of {count_text(len(state.sweeps), 'joined row')}",
        "columns": ", ".join(f"{column}={field}" for column, field in fields["fields"].items()),
        "comparing": running and f"{_comparison_text(running, settings)}, because {running.reason}",
        "compared": last and f"{time_text(last.ended_ms)}: {_comparison_text(last, settings)}",
        "refused": state.refused and count_text(state.refused, "row"),
    }
    for label, text in (
        *lines.items(),
        *(("", f"{key}: {why}") for key, why in fields["refused_rows"].items()),
    ):
        if text:
            click.echo(f"{label:<10} {one_line(str(text))}")


def _fields(entry: Entry, problem: str, state: State) -> dict[str, Any]:
    details = entry.progress.details if entry.progress else {}
    is_running = entry.phase == "running"
    return tracking.fields_of(entry, problem or (details.get("problem", "") if is_running else "")) | {
        "current_ms": state.current_ms or None,
        "backlog": state.backlog if is_running else None,
        "spreading": len(state.sweeps),
        "fields": details.get("fields", {}),
        "refused": state.refused,
        "refused_rows": details.get("refused", {}) if state.refused else {},
        "comparison": _comparison_fields(state.comparison),
        "last_comparison": _comparison_fields(state.last_comparison),
    }


def _comparison_fields(comparison: Comparison | None) -> dict[str, Any] | None:
    names = ("reason", "rows", "repaired", "gone", "ended_ms")
    return {name: getattr(comparison, name) for name in names} if comparison else None


def _comparison_text(comparison: Comparison | None, settings: Settings) -> str:
    if comparison is None:
        return ""
    if not settings.devices:
        return f"{count_text(comparison.repaired, 'cached key')} invalidated"
    if comparison.step == "count":
        return f"{count_text(comparison.devices, 'device')} checked for a row"
    stored = f"{count_text(comparison.rows, 'row')} compared, {comparison.repaired} stored"
    if comparison.gone:
        stored += f", {count_text(comparison.gone, 'device')} without a row deleted"
    return stored


async def wait(options: Options, name: str, wait_s: float) -> None:
    async with tracking.open_tracker(options) as tracker:
        if "/" not in name and await tracker.jobs.namespaces(to_read=True) == ():
            raise click.UsageError("you may not list jobs, so name this one's namespace with -n")
        path = name if "/" in name else (await tracker.find(name, kind=KIND)).job.path
        namespace, _, name = path.partition("/")
        try:
            current_ms = await _waited(client_of(tracker.client, namespace), name, wait_s)
        except ConditionFailedError, DeadlineError:
            with suppress(HoldfastError):  # only the namespace's admins may see its jobs
                if (entry := await tracker.jobs.get(namespace, name)) and (
                    problem := await tracker.problem_of(entry)
                ):
                    note(f"job {path} is {entry.phase}: {problem}")
            raise
    text = f"all commits up to {time_text(current_ms)} have arrived"
    print_line(options, {"namespace": namespace, "name": name, "current_ms": current_ms}, text)


async def _waited(client: Client, name: str, wait_s: float) -> int:
    while wait_s > TIMEOUT_S_MAX:
        with suppress(DeadlineError):
            return await client.wait_for_table(name, timeout_s=TIMEOUT_S_MAX)
        wait_s -= TIMEOUT_S_MAX
    return await client.wait_for_table(name, timeout_s=wait_s)


async def delete(options: Options, name: str, *, uninstall: bool) -> None:
    """A restored namespace can have an owner without a job, so the job need not exist."""
    async with tracking.open_tracker(options) as tracker:
        namespace, _, short = name.rpartition("/")
        entry, sql = await tracker.jobs.get(namespace, short), ""
        if entry or uninstall:
            entry = await tracker.find(name, kind=KIND)
            sql = str((await tracker.jobs.state(entry.job)).get("removal_sql", ""))
        options.announce_cluster()
        if entry and uninstall and entry.phase != "done":
            await setup.uninstall(tracker, entry.job)
        if not await setup.delete(tracker, namespace, short):
            hint = await tracker.elsewhere(short, KIND)
            raise CommandError(f"namespace {namespace} has no job {short} that follows a table{hint}")
    sql = "" if uninstall else sql
    document = {"namespace": namespace, "name": short, "deleted": True, "sql": sql or None}
    if sql:
        note(
            f"job {namespace}/{short} is deleted. Unless another cluster follows it now, remove the trigger:"
        )
    print_line(options, document, sql.rstrip("\n") or f"job {namespace}/{short} is deleted")
