"""Decodes and checks the stored keys of a job. Any administrator may have written anything there."""

from __future__ import annotations

import json
import math
from collections.abc import Container, Iterable, Iterator
from functools import lru_cache
from typing import Any, Final, NamedTuple

import msgspec

from holdfast._shared.job_keys import DEFINITIONS, JOBS_NAMESPACE, LEASES, STATES, STATUSES, WORKERS
from holdfast._shared.jobs.records import Job, Progress, Status, Worker
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.protocol.arguments import check_name, checked_namespace
from holdfast.errors import InvalidError
from holdfast.keys import NAMESPACE

CACHED_BYTES_MAX: Final = 4096
"""The size up to which a decoded definition is kept for the next reader."""
DEFINITION_BYTES_MAX: Final = 256 << 10
SILENT_MS_MAX: Final = 5000
"""The silence after which a worker no longer counts as running. By then its leases have expired."""


class Entry(NamedTuple):
    """A job and everything that is stored about it.

    Attributes:
        revision: The revision of the definition.
        status: The latest status, which may belong to an earlier definition, or None if no worker has held
            the job.
        holder: The worker that has the lease, or "" if none has.
        flaw: Why the definition cannot be read. If it is set, `job` has only a namespace and a name.
        definition: The stored definition, including the fields of newer releases.
        state: The stored state. It is empty if there is none, or if its key was not read.
    """

    job: Job
    revision: int
    status: Status | None = None
    holder: str = ""
    flaw: str = ""
    definition: bytes = b""
    state: bytes = b""

    @property
    def latest(self) -> Status | None:
        """The status if it belongs to the current definition, or else None."""
        return self.status if self.status and self.status.generation == self.job.generation else None

    @property
    def phase(self) -> str:
        """The job's phase: one of the phases of `Status`, or waiting (for a worker), pausing or paused."""
        latest = self.latest.phase if self.latest else ""
        if self.job.paused:
            return "pausing" if self.holder else "paused"
        if latest in {"stopped", "done"}:
            return latest
        return (latest or "starting") if self.holder else "waiting"

    @property
    def progress(self) -> Progress | None:
        """The latest progress report, if any. Lag and "connected" are cleared unless the job is running."""
        if self.status is None or self.phase == "running":
            return self.status.progress if self.status else None
        last = self.status.progress
        details = {name: None if name == "lag_keys" else value for name, value in last.details.items()}
        doing = "" if last.doing == "connected" else last.doing
        return msgspec.structs.replace(last, doing=doing, lag_s=None, details=details)

    @property
    def risks(self) -> list[str]:
        """The risks that the job's worker has reported and that have not been accepted."""
        unsafe = self.latest.progress.details.get("unsafe") if self.latest else None
        return list(map(str, unsafe)) if isinstance(unsafe, list) else []

    def changed(self, **fields: Any) -> dict[str, Any]:
        """Returns the job's definition with `fields` changed and its generation incremented.

        The result is a dict, so that it keeps the fields of newer releases.
        """
        stored = msgspec.json.decode(self.definition, type=dict[str, Any])
        return stored | fields | {"generation": self.job.generation + 1}


def entries_in(items: Iterable[Any]) -> Iterator[Entry]:
    """Yields the jobs in a scan of the jobs namespace, decoding each one lazily.

    Each item needs a key, a value and a revision. Read the statuses after the leases, because a holder writes
    its last status as it releases the lease.
    """
    by_key = {item.key.decode(errors="replace"): item for item in items}
    for key, item in by_key.items():
        namespace, _, name = (path := key.removeprefix(DEFINITIONS)).partition("/")
        # A key with any other suffix is not a job, because no command could name it.
        if key.startswith(DEFINITIONS) and NAMESPACE.match(namespace) and NAMESPACE.match(name):
            status, lease, state = (
                by_key[part + path].value if part + path in by_key else None
                for part in (STATUSES, LEASES, STATES)
            )
            yield entry_of(path, item.revision, item.value or b"", status, lease)._replace(state=state or b"")


def entry_of(path: str, revision: int, definition: bytes, status: bytes | None, lease: bytes | None) -> Entry:
    """Builds a job's `Entry` from its stored definition, status and lease."""
    job, flaw = (_job_in if len(definition) <= CACHED_BYTES_MAX else _job_in.__wrapped__)(path, definition)
    holder = "" if lease is None else (decoded(lease, Worker) or Worker(name="unknown")).name
    return Entry(job, revision, decoded(status, Status), holder, flaw, definition)


@lru_cache(maxsize=4096)
def _job_in(path: str, definition: bytes) -> tuple[Job, str]:
    """Returns a job and its flaw. It is cached, because workers keep reading all definitions."""
    namespace, _, name = path.partition("/")
    try:
        job = msgspec.json.decode(definition, type=Job)
        flaw = _flaw(job, path, msgspec.json.decode(definition, type=dict[str, msgspec.Raw]))
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        flaw = str(error)
    return Job(namespace=namespace, name=name, kind="", id="", created_ms=0) if flaw else job, flaw


def _flaw(job: Job, path: str, fields: Container[str]) -> str:
    if job.path != path:  # permissions are checked on the key
        return f"it calls itself {job.path[:140]!r}"
    try:
        check(job)
    except InvalidError as error:
        return error.message
    return "" if "id" in fields else "it has no id"


class Workers(NamedTuple):
    """The running and the lost workers.

    A worker is lost if it fell silent and no running worker has started since. Each lost worker is listed
    with its silence in ms.
    """

    running: list[Worker]
    lost: list[tuple[Worker, int]]


def workers_of(items: Iterable[Any]) -> Workers:
    """Returns the workers in a scan of the jobs namespace."""
    items = (item for item in items if item.key.startswith(WORKERS.encode()))
    heard = [(each, each.ttl_ms - item.ttl_ms) for item in items if (each := decoded(item.value, Worker))]
    running = [(worker, silent_ms) for worker, silent_ms in heard if silent_ms <= SILENT_MS_MAX]
    youngest_ms = min((worker.uptime_ms + silent_ms for worker, silent_ms in running), default=math.inf)
    lost = [(worker, silent_ms) for worker, silent_ms in heard if SILENT_MS_MAX < silent_ms < youngest_ms]
    return Workers([worker for worker, _ in running], lost)


def decoded[Record](value: bytes | None, form: type[Record]) -> Record | None:
    """Decodes a JSON record, or returns None if the value is missing or has another form."""
    try:
        return None if value is None else msgspec.json.decode(value, type=form)
    except msgspec.DecodeError, ValueError, RecursionError:
        return None


def check(job: Job) -> None:
    """Validates a job before it is stored, or raises InvalidError.

    Call this before creating the job's consumer.
    """
    checked_namespace(job.namespace)
    if job.namespace == JOBS_NAMESPACE:
        raise invalid("namespace", f"{JOBS_NAMESPACE} stores the jobs, and cannot have one")
    check_name(job.name, "name")
    check_name(job.destination or "none", "destination")
    settings = json.dumps(job.settings)
    if len(settings) > DEFINITION_BYTES_MAX:
        raise invalid("settings", f"have {len(settings)} bytes; the limit is {DEFINITION_BYTES_MAX}")
