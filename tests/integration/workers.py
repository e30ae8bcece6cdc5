"""Starts workers as processes."""

from __future__ import annotations

import os
import sys
from contextlib import contextmanager

from tests import warm

# Otherwise each start of a job waits 1.5 s: for the next look, and for other workers to go first.
EAGER_WORKER = """
import holdfast_cli, holdfast_worker.worker as worker
worker.POLL_S, worker.YIELD_S = 0.1, 0
holdfast_cli.main()
"""


@contextmanager
def worker(cluster):
    words = ["worker", "--endpoints", cluster.endpoints, "--tls-ca", cluster.tls.ca]
    words += ["--tls-cert", cluster.tls.cert, "--tls-key", cluster.tls.key]
    environment = {**os.environ, "HOLDFAST_TOKEN": cluster.owner}
    command = [sys.executable, "-m", "holdfast_cli", *words]
    with warm.Popen(command, imports=warm.WORKER, env=environment) as process:
        try:
            yield
        finally:
            process.kill()
