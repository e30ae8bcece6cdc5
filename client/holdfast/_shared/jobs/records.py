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
    """The definition of a job. After each write of it, a running job starts again with its saved state.

    Attributes:
        namespace: the one it works on. Only administrators of this namespace can write the job.
        name: unique in the namespace, with the syntax of a namespace's name.
        kind: a name in kinds.py.
        format: the version of `settings`. A worker that knows only older ones leaves the job alone.
        settings: JSON that the kind defines. Never a secret.
        destination: a name in the configuration of workers. Empty: the job needs none.
        consumer: the job's consumer in `namespace`, which is dropped with the job. Empty: it has none.
        id: distinguishes the job from earlier ones of the same name.
        generation: grows with each change, which so starts a job that is stopped or done. Revisions cannot
            serve: restores and recoveries renumber them.
        home: `Namespace.home` of the namespace in which it began. A rollout or bridge does nothing in
            another namespace of the same name. None: it has not stored one.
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
        """The end of its keys, and its name in messages."""
        return f"{self.namespace}/{self.name}"


class Progress(Struct, frozen=True, kw_only=True):
    """What a running job reports about its work. None: it does not apply, or is not known.

    Attributes:
        doing: a few words for people, such as "copying".
        done: steps of a task that ends, such as the keys of a first copy.
        total: how many there are, or an estimate.
        lag_s: the age of the oldest change that has not reached the destination.
        set_aside: items that the destination has refused, and that wait for an operator.
        details: JSON that the kind defines, for its own commands.
    """

    doing: str = ""
    done: int | None = None
    total: int | None = None
    lag_s: float | None = None
    set_aside: int | None = None
    details: dict[str, Any] = {}


class Status(Struct, frozen=True, kw_only=True):
    """What the latest holder of a job has written about it.

    Attributes:
        phase: starting, running, retrying, stopped or done.
        generation: of the definition that was run.
        problem: why it is retrying or stopped.
        since_ms: when the phase began.
    """

    phase: Name
    generation: int
    worker: Name
    since_ms: Time
    updated_ms: Time
    problem: str = ""
    progress: Progress = Progress()


class Offer(Struct, frozen=True, kw_only=True):
    """A destination as others may see it: no address, no secret. Without namespaces, all may use it."""

    type: str
    namespaces: tuple[str, ...] | None = None


class Worker(Struct, frozen=True, kw_only=True):
    """What a worker reports about itself, every second. It deletes this when it ends in order.

    Attributes:
        kinds: kind of job -> the newest format that it knows.
        namespaces: those that it administers. None: all.
        uptime_ms: how long it has run.
        ttl_ms: the time to live of its key. The remainder shows how long it has been silent.
    """

    name: Name
    version: str = ""
    kinds: dict[str, int] = {}
    destinations: dict[str, Offer] = {}
    namespaces: tuple[str, ...] | None = None
    uptime_ms: Time = 0
    ttl_ms: Time = 0
