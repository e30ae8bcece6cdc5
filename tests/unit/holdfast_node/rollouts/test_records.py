"""holdfast_node.rollouts.records: the list of rollouts, and what is stored."""

from __future__ import annotations

import asyncio
import json
from collections import Counter

import msgspec
import pytest
from holdfast._shared.jobs.entries import DEFINITION_BYTES_MAX, entry_of
from holdfast._shared.jobs.records import Worker
from holdfast.errors import InvalidError
from holdfast.v1 import cache_pb2
from holdfast.v1 import rollouts_pb2 as pb
from holdfast_node.rollouts import plans
from holdfast_node.rollouts.records import Records, listed, new_record


def record_of(name, created_ms=7):
    plan = {"desired": '{"mtu": 1}'}
    request = pb.RolloutsStartRequest(namespace="fleet", name=name, plan=plan)
    plans.complete(request.plan)
    return new_record(request, created_ms)


class Keys(dict):
    """The namespace of jobs. Every comparison holds."""

    async def read(self, key):
        return self.get(key, b""), int(key in self)

    async def ask(self, operation):
        self.update({step.key: step.put.value for step in operation.txn.then if step.HasField("put")})
        return cache_pb2.Result(txn={"succeeded": True})


@pytest.mark.parametrize(("limit", "names"), [(0, "running old new"), (2, "running new"), (1, "running")])
def test_a_limit_keeps_what_has_not_ended_and_then_the_newest(limit, names):
    """A damaged rollout takes no place. The list begins with the oldest."""
    entries = []
    for created_ms, name in enumerate(("running", "old", "new", "damaged")):
        record = record_of(name, created_ms)
        record.set_devices(Counter(waiting=1), Counter())
        if name == "damaged":
            record.job.settings["plan"] = {"desired": 1}
        entry = entry_of(record.job.path, 1, msgspec.json.encode(record.job), None, None)
        entries.append(entry._replace(state=b'{"ended": "done"}' if name in {"old", "new"} else b""))

    assert [each.name for each in asyncio.run(listed(entries, [], limit))] == names.split()


@pytest.mark.parametrize(
    ("kinds", "problem"),
    [
        (None, "no worker is running"),
        ({}, "no worker can run it: `holdfast job show fleet/a`"),
        ({"rollout": 1}, None),
    ],
)
def test_a_rollout_that_a_worker_is_about_to_take_has_no_problem(kinds, problem):
    """That is so for a moment after each start, abort and undo."""
    record = record_of("a")
    record.set_devices(Counter(waiting=1), Counter())
    entry = entry_of(record.job.path, 1, msgspec.json.encode(record.job), None, None)
    workers = [] if kinds is None else [Worker(name="w", kinds=kinds)]

    (rollout,) = asyncio.run(listed([entry], workers, 0))

    assert rollout.problem.startswith(problem) if problem else rollout.problem == ""


def test_a_change_keeps_the_fields_of_newer_releases():
    """Those of the definition and of its settings. The fields have the order of 0.3.0."""
    keys, record, key = Keys(), record_of("a"), b"v1/jobs/fleet/a"
    record.set_devices(Counter(waiting=1), Counter())
    records = Records(keys, "fleet")
    asyncio.run(records.create([record], 0))
    begin = (
        '{"namespace": "fleet", "name": "a", "kind": "rollout", "format": 1, "id": "%s", "generation": 1, '
    )
    assert (
        keys[key].decode().startswith(begin % record.job.id + '"paused": false, "created_ms": 7, "settings"')
    )
    newer = json.loads(keys[key]) | {"newer": [1]}
    newer["settings"]["newer"] = 2
    keys[key] = json.dumps(newer).encode()

    asyncio.run(records.change(asyncio.run(records.get("a")), "abort", is_paused=True))

    newer["settings"]["goal"] = "abort"
    assert keys[key].decode() == json.dumps(newer | {"paused": True, "generation": 2})


def test_a_plan_is_refused_if_the_counts_make_its_job_too_large():
    """No worker would run that job."""
    record = record_of("a")
    record.job.settings["request_id"] = "x" * (DEFINITION_BYTES_MAX - len(json.dumps(record.job.settings)))

    with pytest.raises(InvalidError, match="give the devices a label"):
        record.set_devices(Counter(waiting=1), Counter())
