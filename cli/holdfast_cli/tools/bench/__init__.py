"""`holdfast bench`: puts load on a cluster from several processes, and measures rates and latencies.

command.py runs a bench, options.py makes its plan. workers.py starts the processes (worker.py), each of which
runs a Generator in the loops of loops.py. They report Counts for every second; timeline.py combines them,
screen.py shows them while the bench runs and summary.py when it has ended.
"""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "command", "screen", "workers")
