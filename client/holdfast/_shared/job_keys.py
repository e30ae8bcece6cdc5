"""Where jobs are stored. Nodes derive rights from this layout; docs/design/jobs.md has the values."""

from __future__ import annotations

from typing import Final

from holdfast.keys import NAMESPACE

JOBS_NAMESPACE: Final = "holdfast.jobs"
# All keys begin with the same unit, so the namespace has one shard and any transaction is possible.
DEFINITIONS: Final = "v1/jobs/"
LEASES: Final = "v1/leases/"
STATUSES: Final = "v1/status/"
STATES: Final = "v1/state/"
PARTS: Final = (DEFINITIONS, LEASES, STATUSES, STATES)
"""Each is followed by NAMESPACE/NAME."""
WORKERS: Final = "v1/workers/"


def is_path(path: str) -> bool:
    """Whether it is NAMESPACE/NAME. A key with another end is no job: no command could name it."""
    namespace, _, name = path.partition("/")
    return bool(NAMESPACE.match(namespace) and NAMESPACE.match(name))


def phase_of(latest: str, *, is_paused: bool, is_held: bool) -> str:
    """A job's phase. latest: the one in its status, if that is of the present definition."""
    if is_paused:
        return "pausing" if is_held else "paused"
    if latest in {"stopped", "done"}:
        return latest
    return (latest or "starting") if is_held else "waiting"
