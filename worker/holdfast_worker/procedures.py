"""Shared code for the procedures that create or change a job in the caller's own process.

A procedure takes a `Tracker`, and raises ProcedureError or HoldfastError. It needs none of the packages of
the extra `worker`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

import msgspec
from holdfast._admin.clients import client_of
from holdfast._admin.jobs import POLL_S, Jobs
from holdfast._shared.jobs.entries import Entry
from holdfast._shared.jobs.matching import explain, why_unheld
from holdfast._shared.jobs.records import Job, now_ms
from holdfast.client import Client
from holdfast.errors import HoldfastError

START_S: Final = 30.0
NOTICE_S: Final = 2.5
"""The time that a worker needs to load and announce a new destination."""
FAILING: Final = ("retrying", "stopped")
_UNTRIED: Final = ("waiting", "starting")


class ProcedureError(Exception):
    """A procedure has failed. The message says what state it left behind, and what to do next."""

    def __init__(self, message: str, cause: HoldfastError | None = None) -> None:
        super().__init__(message)
        self.cause = cause


class RequestError(ProcedureError):
    """The request is invalid or ambiguous."""


class ObstacleError(ProcedureError):
    """The state of a cluster prevents the procedure. Nothing was changed."""


class UnfinishedError(ProcedureError):
    """Raised when a procedure fails and it is unknown how much of it has taken effect."""


class Tracker:
    """Finds a job, waits for its start, and explains why it does not work.

    Attributes:
        note: A callback that receives progress messages and warnings.
    """

    def __init__(
        self, client: Client, note: Callable[[str], None], starts_worker: Callable[[], object] = bool
    ) -> None:
        """Creates a tracker for the client's cluster.

        `starts_worker` returns whether the cluster starts a worker for its first job, as `holdfast dev` does.
        """
        self.client, self.jobs, self.note, self._starts_worker = client, Jobs(client), note, starts_worker

    def client_for(self, job: Job) -> Client:
        """Returns a client for the job's namespace."""
        return client_of(self.client, job.namespace)

    async def find(self, name: str, *, kind: str = "") -> Entry:
        """Returns the job NAMESPACE/NAME, or the only one called NAME."""
        namespace, _, short = name.rpartition("/")
        known = [each for each in await self.jobs.entries(namespace or None) if kind in {"", each.job.kind}]
        matches = [entry for entry in known if entry.job.name == short]
        if len(matches) > 1:
            raise RequestError(f"name the job you mean: {', '.join(entry.job.path for entry in matches)}")
        if not matches:
            names = ", ".join(entry.job.path for entry in known[:8]) or "none"
            hint = await self.elsewhere(short, kind) or f"; there are: {names}"
            raise ProcedureError(f"there is no {kind + ' ' if kind else ''}job {name!r}{hint}")
        return matches[0]

    async def elsewhere(self, name: str, kind: str) -> str:
        """Returns the end of an error that lists the visible jobs of this name, or "" if there are none."""
        jobs = [entry.job for entry in await self.jobs.entries() if kind in {"", entry.job.kind}]
        paths = " or ".join(job.path for job in jobs if job.name == name)
        return f"; if you mean {paths}, name it so" if paths else ""

    async def predecessor(self, job: Job, *, replace: bool) -> Job | None:
        """Returns the job that this one replaces, or None if the name is free.

        Raises ObstacleError if the existing job may not be replaced.
        """
        existing = await self.jobs.get(job.namespace, job.name)
        if existing and not (replace and existing.job.kind == job.kind):
            advice = "choose another name"
            if existing.job.kind == job.kind:
                advice += ", or change it with --replace"
            raise ObstacleError(f"job {job.path} already exists: {advice}")
        return existing.job if existing else None

    async def check_can_run(
        self, job: Job, advice: str = ". If its worker starts later, add --no-wait"
    ) -> None:
        """Raises ObstacleError if workers run and none could take the job, whose queue would only fill."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + (START_S / 3 if self._starts_worker() else NOTICE_S)
        while workers := await self.jobs.workers():
            # Permissions can be granted only on a namespace that exists, and a mirror may not exist yet.
            if not (
                why := why_unheld(job, [msgspec.structs.replace(each, namespaces=None) for each in workers])
            ):
                return
            if clock() >= deadline:
                raise ObstacleError(f"job {job.path}: {why}{advice}; nothing was changed")
            await asyncio.sleep(POLL_S)

    async def settled(self, job: Job) -> Entry:
        """Waits for a limited time until a worker has tried the job, or it is clear that none can."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + max(START_S, self.client.timeout_s)
        while True:
            entry = await self.jobs.wait(job, lambda entry: entry.phase not in _UNTRIED, NOTICE_S)
            if entry is None:
                raise ProcedureError(f"job {job.path} was deleted in the meantime")
            if entry.phase not in _UNTRIED or clock() >= deadline or await self.problem_of(entry):
                return entry

    async def restarted(self, job: Job) -> Entry:
        """Waits until a changed job has been tried again, and raises ProcedureError if it fails."""
        if (entry := await self.settled(job)).phase in FAILING:
            reason = await self.problem_of(entry)
            raise ProcedureError(f"the change is saved, but job {job.path} is {entry.phase}: {reason}")
        return entry

    async def pause(self, job: Job, wait_s: float) -> Entry:
        """Pauses the job and waits until no worker runs it.

        After a timeout, the returned entry still has a holder.
        """
        if not job.paused:
            await self.jobs.change(job, paused=True)
        entry = await self.jobs.wait(job, lambda entry: entry.phase != "pausing", wait_s)
        if entry is None or not entry.job.paused:
            raise ProcedureError(f"job {job.path} was {'resumed' if entry else 'deleted'} in the meantime")
        return entry

    @asynccontextmanager
    async def at_rest(self, job: Job, wait_s: float) -> AsyncIterator[Entry]:
        """Keeps the job paused during the block, and yields its entry as `pause` returns it.

        A job that was already paused or stopped is not resumed afterwards.
        """
        if (entry := await self.jobs.get(job.namespace, job.name)) is None:
            raise ProcedureError(f"job {job.path} was deleted in the meantime")
        if entry.phase == "stopped":
            yield entry._replace(holder="")  # a stopped job no longer runs
        elif entry.job.paused:
            yield await self.pause(entry.job, wait_s)
        else:
            self.note(f"pausing the job; if this command is killed, run `holdfast job resume {job.path}`")
            try:
                yield await self.pause(entry.job, wait_s)
            finally:
                await self._resume(job)

    async def _resume(self, job: Job) -> None:
        """Resumes the job, and completes that even if it is cancelled once, as by Ctrl-C."""
        resuming = asyncio.ensure_future(self.jobs.change(job, paused=False))
        try:
            try:
                await asyncio.shield(resuming)
            finally:
                await resuming
        except HoldfastError as error:
            advice = f"The job may still be paused: run `holdfast job resume {job.path}`"
            raise UnfinishedError(f"{error}. {advice}", error) from None

    async def problem_of(self, entry: Entry) -> str:
        """Returns why the job is not running, or an empty string if nothing is wrong.

        A cluster that starts its own worker is given time to do so.
        """
        workers = await self.jobs.workers() if entry.phase == "waiting" else []
        is_new = now_ms() < entry.job.created_ms + 1000 * START_S
        if entry.phase == "waiting" and not workers and is_new and self._starts_worker():
            return ""
        return explain(entry, workers)
