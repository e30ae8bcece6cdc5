"""Describes the worker's configuration and its kinds of job as plain data.

Its metrics and HTTP paths, and the JSON of jobs, need a running worker: see job_output.py.
"""

from __future__ import annotations

from typing import Any


def describe() -> dict[str, Any]:
    """The keys of each type of destination, the default HTTP address, and what each kind of job needs."""
    from holdfast._shared.jobs.kinds import KINDS
    from holdfast_worker import config, main

    return {
        "destinations": {
            "database": list(config._DATABASE_KEYS),
            "cluster": list(config._CLUSTER_KEYS),
            "broker": list(config._BROKER_KEYS),
        },
        "http": "{}:{}".format(*main.DEFAULT_HTTP),
        "kinds": {
            name: {"destination": kind.destination, "formats": list(range(1, kind.format + 1))}
            for name, kind in KINDS.items()
        },
    }
