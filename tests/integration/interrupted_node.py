"""A node that dies right after the step of a recovery that the file `die-after` beside its data names.

It also dies if it rebuilds a shard while the promises of a closed replica may still give a leader its lease.
"""

from __future__ import annotations

import os
import runpy
import time

from holdfast_node.node.local_replicas import LocalReplicas
from holdfast_node.placement.policies import planner
from holdfast_node.recovery.survivor import Survivor
from holdfast_node.v1.recovery_pb2 import RecoveryStep
from holdfast_raft.consensus.reads.leases import PROMISE_S


def _die_after(survivor, step):
    wanted = survivor._directory.path.parent / "die-after"
    if wanted.exists() and wanted.read_text() == step:
        wanted.unlink()
        os._exit(9)


def _wrap(name, step_of):
    method = getattr(Survivor, name)

    async def wrapped(survivor, *arguments):
        result = await method(survivor, *arguments)
        _die_after(survivor, step_of(*arguments))
        return result

    setattr(Survivor, name, wrapped)


def _step_name(step):
    return RecoveryStep.Kind.Name(step.kind).removeprefix("KIND_") + (
        "-SHARDS" if step.kind == step.KIND_CLOSE and step.attempt.closed else ""
    )


def _watch_promises():
    close, rebuild, promised_until = LocalReplicas.close, Survivor._rebuild, [0.0]

    def closing(replicas, group):
        promised_until[0] = time.monotonic() + PROMISE_S
        return close(replicas, group)

    def rebuilding(survivor, *arguments):
        if time.monotonic() < promised_until[0]:
            os._exit(10)
        return rebuild(survivor, *arguments)

    LocalReplicas.close, Survivor._rebuild = closing, rebuilding


if __name__ == "__main__":
    planner._POLICIES = ()  # or a shard could move before the test has paused them
    _watch_promises()
    _wrap("run_step", _step_name)
    _wrap("_on_file_thread", lambda job: "SNAPSHOT" if job.__name__ == "finish" else "")
    _wrap("start_placement", lambda *_: "START")
    runpy.run_module("holdfast_node", run_name="__main__")
