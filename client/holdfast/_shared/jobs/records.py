"""The records of jobs and workers, as JSON. Other programs read them, so fields are only ever added.

Times are ms since 1970, by the clock of the process that wrote them.
"""

from __future__ import annotations

from typing import Annotated, Any, Final

from msgspec import Meta, Struct, field

from holdfast._shared import system

DEFAULT_DESTINATION: Final = "default"

# Checked when a record is decoded, because any administrator of a namespace can write one.
Name = Annotated[str, Meta(max_length=255)]
Time = Annotated[int, Meta(ge=0, le=1 << 53)]


def now_ms() -> int:
    return system.wall_ms()


class Job(Struct, frozen=True, kw_only=True):
    """The definition of a job. Whenever it is written, a running job restarts from its saved state.

    Attributes:
        namespace: The namespace that the job works on. Only its administrators can write the job.
        name: A name that is unique in the namespace, with the same syntax as a namespace's name.
        kind: One of the kinds in kinds.py.
        format: The version of `settings`. A worker that knows only older versions leaves the job alone.
        settings: JSON that the kind defines. It must never contain a secret.
        destination: The name of a destination in the workers' configuration, or "" if the job needs none.
        consumer: The job's consumer in `namespace`, which is dropped with the job, or "" if it has none.
        id: Distinguishes the job from earlier jobs of the same name.
        generation: A counter that grows with each change, so that a change restarts a job that is stopped or
            done. Revisions would not work, because restores and recoveries renumber them.
        home: The `Namespace.home` of the namespace in which the job began, or None if none was stored. A
            rollout or bridge does nothing in another namespace of the same name.
    """

    namespace: str
    name: str
    kind: Name
    format: int = 1
    settings: dict[str, Any] = {}
    destination: str = ""
    consumer: str = ""
    paused: bool = False
    generation: int = 1
    id: str = field(default_factory=lambda: system.random_bytes(8).hex())
    created_ms: Time = field(default_factory=now_ms)
    home: int | None = None

    @property
    def path(self) -> str:
        """The job's NAMESPACE/NAME, which ends each of its keys and identifies it in messages."""
        return f"{self.namespace}/{self.name}"


class Progress(Struct, frozen=True, kw_only=True):
    """What a running job reports about its work. A number is None if it is unknown or does not apply.

    Attributes:
        doing: A few words for people, such as "copying".
        done: The completed steps of a finite task, such as the keys of a first copy.
        total: The total number of steps, or an estimate.
        lag_s: The age of the oldest change that has not reached the destination.
        set_aside: The number of items that the destination has refused and that wait for an operator.
        details: JSON that the kind defines for its own commands.
    """

    doing: str = ""
    done: int | None = None
    total: int | None = None
    lag_s: float | None = None
    set_aside: int | None = None
    details: dict[str, Any] = {}


class Status(Struct, frozen=True, kw_only=True):
    """The status of a job, as written by the worker that ran it last.

    Attributes:
        phase: One of starting, running, retrying, stopped or done.
        generation: The generation of the definition that was run.
        problem: Why the job is retrying or stopped.
        since_ms: When the phase began.
    """

    phase: Name
    generation: int
    worker: Name
    since_ms: Time
    updated_ms: Time
    problem: str = ""
    progress: Progress = Progress()


class Offer(Struct, frozen=True, kw_only=True):
    """The public description of a worker's destination, without its address or secrets.

    Attributes:
        namespaces: The namespaces that may use the destination, or None if all may.
        follow: The tables that each namespace may follow.
        only_follow: Those of `namespaces` that may do nothing but follow their tables.
    """

    type: str
    namespaces: tuple[str, ...] | None = None
    follow: dict[str, tuple[str, ...]] = {}
    only_follow: tuple[str, ...] = ()


class Worker(Struct, frozen=True, kw_only=True):
    """What a worker reports about itself every second. It deletes the record on a clean shutdown.

    Attributes:
        kinds: The newest format that the worker knows for each kind of job.
        namespaces: The namespaces that the worker administers, or None for all of them.
        uptime_ms: How long the worker has been running.
        ttl_ms: The TTL of the worker's key. The remaining TTL shows how long the worker has been silent.
    """

    name: Name
    version: str = ""
    kinds: dict[str, int] = {}
    destinations: dict[str, Offer] = {}
    namespaces: tuple[str, ...] | None = None
    uptime_ms: Time = 0
    ttl_ms: Time = 0
