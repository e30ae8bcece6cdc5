"""The layout of the keys that store jobs.

Nodes derive permissions from this layout; see docs/internals/formats.md#jobs.
"""

from __future__ import annotations

from typing import Final

JOBS_NAMESPACE: Final = "holdfast.jobs"
# All keys begin with the same unit, so the namespace has one shard and any transaction is possible.
DEFINITIONS: Final = "v1/jobs/"
LEASES: Final = "v1/leases/"
STATUSES: Final = "v1/status/"
STATES: Final = "v1/state/"
PARTS: Final = (DEFINITIONS, LEASES, STATUSES, STATES)
"""The prefixes of a job's keys. Each is followed by NAMESPACE/NAME."""
WORKERS: Final = "v1/workers/"
