"""The jobs that no worker holds, and the rollouts that have aborted by themselves.

A node reports them, because no worker may be left to do so.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
from holdfast._shared.job_keys import DEFINITIONS, LEASES, STATES, STATUSES, is_path, phase_of
from holdfast._shared.rollouts import KIND, Goal
from holdfast.keys import KeyRange

from holdfast_node.cache.keyspace.bucket import HEADER_BYTES
from holdfast_node.cache.keyspace.buckets import Buckets


class _Settings(msgspec.Struct):
    goal: Any = ""


class _Fields(msgspec.Struct):
    """Of a definition, a status or a state. The decoder skips the others."""

    generation: Any = 1
    paused: Any = False
    phase: str = ""
    kind: Any = ""
    settings: _Settings = msgspec.field(default_factory=_Settings)
    reason: Any = ""


def unheld_jobs(keys: Buckets) -> Iterator[tuple[str, str, str]]:
    """Namespace, name and phase of each that is not done, given the keys of the namespace of jobs."""
    for key, record in keys.items(*KeyRange.of_prefix(DEFINITIONS.encode())):
        path = key[len(DEFINITIONS) :]
        if keys.get(LEASES.encode() + path) is not None or not is_path(path.decode(errors="replace")):
            continue
        job, status = _fields(record), _fields(keys.get(STATUSES.encode() + path) or b"")
        latest = status.phase if status.generation == job.generation else ""
        if (phase := phase_of(latest, is_paused=job.paused is True, is_held=False)) != "done":
            namespace, _, name = path.decode().partition("/")
            yield namespace, name, phase


def aborted_rollouts(keys: Buckets) -> Iterator[tuple[str, str]]:
    """Namespace and name of each on which no operator has acted since, by `abort` or `undo`."""
    for key, record in keys.items(*KeyRange.of_prefix(STATES.encode())):
        path = key[len(STATES) :]
        if _fields(record).reason and is_path(path.decode(errors="replace")):
            job = _fields(keys.get(DEFINITIONS.encode() + path) or b"")
            if (job.kind, job.settings.goal) == (KIND, Goal.RUN):
                namespace, _, name = path.decode().partition("/")
                yield namespace, name


def _fields(record: bytes) -> _Fields:
    try:
        return msgspec.json.decode(memoryview(record)[HEADER_BYTES:], type=_Fields)
    except (msgspec.DecodeError, ValueError, RecursionError):
        return _Fields()
