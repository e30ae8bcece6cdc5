"""The worker: looks for jobs without a holder that it can run, and gives each a `Holder`.

It polls, because that needs no special case for a restore, a recovery or a change of its permissions.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import secrets
import socket
import time
from collections.abc import Callable, Hashable
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakValueDictionary

import holdfast
import msgspec
from holdfast import ClientUnusableError, HoldfastError, InvalidError, UnauthenticatedError
from holdfast._admin.jobs import Jobs
from holdfast._shared.job_keys import WORKERS
from holdfast._shared.jobs.entries import Entry
from holdfast._shared.jobs.kinds import KINDS
from holdfast._shared.jobs.matching import obstacle, permits
from holdfast._shared.jobs.records import Job, Worker
from holdfast._shared.logged_errors import logged_error
from holdfast._shared.rollouts import KIND as ROLLOUT
from holdfast._shared.rollouts import START_MS, awaits_start

from holdfast_worker.backoff import Backoff
from holdfast_worker.config import Config, ConfigError
from holdfast_worker.destinations import Destination
from holdfast_worker.holder import Holder

if TYPE_CHECKING:
    from contextlib import AbstractAsyncContextManager

    from holdfast.client import Client

POLL_S: Final = 0.5
POLL_S_PER_JOB: Final = 0.0001
"""The extra polling interval per stored job.

It is about five times what a job adds to a scan, so that thousands of finished jobs do not keep a worker
busy.
"""
ANNOUNCE_S: Final = 1.0
"""How often the worker reloads its configuration and permissions, and announces that it is running."""
REMEMBERED_MS: Final = 15 * 60_000
"""How long the cluster reports a worker as lost after it has died."""
YIELD_S, YIELD_S_MAX = 0.3, 1.0
"""The delay before a claim for each job already held, and its cap, so that idle workers go first."""
FAILED_HERE_S: Final = 2.5
"""The delay before claiming a job that last failed here, so that all other workers go first."""
RECONNECT_S: Final = 30.0

log = logging.getLogger(__name__)


class WorkerProcess:
    """Polls the cluster for jobs, and runs the ones that it can claim.

    Attributes:
        holders: The holder of each job, by the job's path.
        problem: Why the worker cannot take jobs, or an empty string if it can.
        config_error: Why the worker still uses an earlier configuration, or an empty string.
    """

    def __init__(self, config: Config, connect: Callable[..., AbstractAsyncContextManager[Client]]) -> None:
        """Creates a worker.

        `connect` is `holdfast.connect`, bound to the endpoints and credentials of its cluster.
        """
        self.name = f"{socket.gethostname()}:{os.getpid()}"
        self.holders: dict[str, Holder] = {}
        self.problem, self.config_error = "it is starting", ""
        self._stranded = ""
        self._config, self._connect = config, connect
        self._key = WORKERS + secrets.token_hex(8)
        self._me = Worker(name=self.name, version=holdfast.__version__, ttl_ms=REMEMBERED_MS)
        self._started_at = time.monotonic()
        self._tasks: set[asyncio.Task[None]] = set()
        self._left_alone: dict[str, str] = {}
        self._look_again = asyncio.Event()
        self._backoff = Backoff()
        self._shared: WeakValueDictionary[Hashable, Any] = WeakValueDictionary()

    @property
    def why_not_ready(self) -> str:
        """Its `problem`, or else which jobs it cannot continue because a destination names no namespaces.

        In the second case it runs all other jobs. Not being ready halts a rolling upgrade of the workers.
        """
        return self.problem or self._stranded

    async def run(self) -> None:
        """Runs jobs until it is cancelled, and then releases them.

        Raises HoldfastError if its settings or credentials are wrong from the start. All other cluster errors
        are retried.
        """
        has_connected = False
        while True:
            try:
                async with self._connect(name=f"worker {self.name}") as client:
                    has_connected = True
                    await self._serve(Jobs(client))
            except HoldfastError as error:
                if isinstance(error, InvalidError | UnauthenticatedError) and not has_connected:
                    raise
                self._set_problem(str(error))
            await asyncio.sleep(POLL_S)

    async def _serve(self, jobs: Jobs) -> None:
        """Polls for jobs with one client, and raises HoldfastError when it is time to reconnect."""
        answered_at, announce_at = time.monotonic(), 0.0
        try:
            while True:
                entries: list[Entry] = []
                try:
                    if time.monotonic() >= announce_at:
                        await self._announce(jobs)
                        announce_at = time.monotonic() + ANNOUNCE_S
                    entries = await jobs.entries_of(self._me.namespaces)
                    self._follow(jobs, entries)
                    answered_at = time.monotonic()
                except HoldfastError as error:
                    if isinstance(error, ClientUnusableError) or time.monotonic() > answered_at + RECONNECT_S:
                        raise
                    self._set_problem(str(error))
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(POLL_S + POLL_S_PER_JOB * len(entries)):
                        await self._look_again.wait()
                self._look_again.clear()
        finally:
            for holder in self.holders.values():
                holder.leave("the worker stops or connects again")
            await asyncio.gather(*self._tasks)
            with contextlib.suppress(HoldfastError):
                await jobs.client.delete(self._key, timeout_s=1)

    async def _announce(self, jobs: Jobs) -> None:
        self._reload()
        bindings = self._config.bindings
        needs_own = any(binding.namespaces is None for binding in bindings.values())
        own = await jobs.own_namespace() if needs_own else None
        self._me = msgspec.structs.replace(
            self._me,
            kinds={name: kind.format for name, kind in KINDS.items()},
            destinations={name: binding.offer(own) for name, binding in bindings.items()},
            namespaces=await jobs.namespaces(),
            uptime_ms=int(1000 * (time.monotonic() - self._started_at)),
        )
        if self._me.namespaces == ():
            self._set_problem("its user lacks the admin permission on any namespace, so it can run no job")
            return
        if self.problem:
            await jobs.create_namespace()
            self._check_named(await jobs.entries_of(self._me.namespaces))  # before it first seems ready
        try:
            await jobs.client.put(self._key, msgspec.json.encode(self._me), ttl_ms=REMEMBERED_MS)
            self._set_problem("")
        except HoldfastError as error:  # the jobs that it holds continue, and may free space
            self._set_problem(str(error))

    def _reload(self) -> None:
        try:
            self._config.reload()
            self.config_error = ""
        except ConfigError as error:
            if str(error) != self.config_error:
                log.warning("worker.keeps_earlier_configuration problem=%r", str(error))
            self.config_error = str(error)

    def _set_problem(self, problem: str) -> None:
        if problem and problem != self.problem:
            log.warning("worker.not_ready problem=%r", problem)
        elif problem != self.problem:
            log.info(
                "worker.ready name=%s destinations=%s", self.name, ",".join(self._me.destinations) or "none"
            )
        self.problem = problem

    def _follow(self, jobs: Jobs, entries: list[Entry]) -> None:
        """Releases the jobs that have changed, and tries to claim the jobs that are waiting."""
        by_path = {entry.job.path: entry for entry in entries}
        for path, holder in self.holders.items():
            if (stored := by_path.get(path)) is None or stored.revision != holder.revision:
                holder.leave("it was paused, changed or deleted")
            elif not holder.phase and stored.phase != "waiting" and stored.holder != self.name:
                holder.leave("another worker has taken it")
            elif obstacle(holder.job, self._me) or self._destination(holder.job) != holder.destination:
                holder.leave("its destination was changed")
        left_alone = {}
        for entry in entries:
            path = entry.job.path
            if entry.phase != "waiting" or path in self.holders:
                continue
            why = f"cannot read it: {entry.flaw}" if entry.flaw else obstacle(entry.job, self._me)
            if not why:
                self._start(jobs, entry)
                continue
            left_alone[path] = why
            if self._left_alone.get(path) != why:
                log.warning("job.left_alone job=%r why=%r", path, f"this worker {why}")
        self._left_alone = left_alone
        self._check_named(entries)

    def _check_named(self, entries: list[Entry]) -> None:
        """Reports the jobs that have run before, and that lack only a list of namespaces to run here."""
        stranded: dict[str, set[str]] = {}
        for entry in entries:
            job = entry.job
            binding = self._config.bindings.get(job.destination)
            if binding is None or binding.namespaces is not None or not entry.status or entry.phase == "done":
                continue
            if (offer := self._me.destinations.get(job.destination)) and not permits(offer, job):
                stranded.setdefault(job.destination, set()).add(job.namespace)
        text = "; ".join(
            f"destination {name!r} names no namespaces, so the jobs of {json.dumps(sorted(users))} do not run"
            " here: list all that may use it in its `namespaces`, or with -n"
            for name, users in sorted(stranded.items())
        )
        if text and text != self._stranded:
            log.warning("worker.not_ready problem=%r", text)
        self._stranded = text

    def _destination(self, job: Job) -> Destination | None:
        binding = self._config.bindings.get(job.destination)
        return binding.destination if binding else None

    def _start(self, jobs: Jobs, entry: Entry) -> None:
        holder = Holder(
            jobs, entry, self._destination(entry.job), worker=self.name, connect=self._connect,
            hide=self._config.hide, shared=self._shared,
        )  # fmt: skip
        after_s = min(YIELD_S * len(self.holders), YIELD_S_MAX)
        if (last := entry.latest) and (last.phase, last.worker) == ("retrying", self.name):
            after_s = FAILED_HERE_S
        if entry.job.kind == ROLLOUT and awaits_start(entry.job.settings):
            after_s = START_MS / 1000  # it would only disturb that call, unless the call has died
        after_s += self._backoff.delay_s(time.monotonic())
        self.holders[entry.job.path] = holder
        task = asyncio.create_task(self._hold(holder, after_s))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _hold(self, holder: Holder, after_s: float) -> None:
        try:
            await holder.hold(after_s, self._backoff)
        except HoldfastError as error:
            log.warning("job.not_taken job=%s problem=%r", holder.job.path, logged_error(error))
        except Exception:
            log.exception("job.failed job=%s", holder.job.path)
        else:
            if holder.has_lost_lease:
                self._backoff.record_loss(holder.claimed_at, time.monotonic())
            if holder.phase not in ("", "done"):
                self._look_again.set()
        finally:
            del self.holders[holder.job.path]
