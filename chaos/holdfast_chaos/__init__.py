"""The chaos harness: it injects faults into a real cluster and checks what the clients observed.

A run writes a *record*: the history of all operations as JSON Lines (`history/record.py`). Checkers judge it
afterwards, so a saved record can be checked again, also by other tools: `python -m holdfast_chaos check
FILE`. `record_check.py` lists the checkers of each workload. How to run the harness:
docs/internals/testing.md.

`plan/`, `history/`, `checkers/`, `linearizability/` and `reporting/` are pure: they have no clock and no
network, and they receive randomness as a seeded generator. The other parts act on the world: `cluster/` (node
processes and the network between them), `workloads/` (clients), `nemesis/` (faults), `node/` (a node on a
disk that the harness controls), `runner.py` and the command line. Five folders have runs of other kinds,
with their own judges: `recovery/` (a majority is lost for good), `write_behind/`, `following/`, `regions/`
and `fleets/`.
"""
