"""holdfast_node.rollouts.records: the list of rollouts."""

from __future__ import annotations

import asyncio
import json
from collections import Counter

import pytest
from holdfast import Item
from holdfast._shared.job_keys import DEFINITIONS, PARTS, STATES
from holdfast.v1 import rollouts_pb2 as pb
from holdfast_node.rollouts import plans
from holdfast_node.rollouts.records import listed, new_record


@pytest.mark.parametrize(("limit", "names"), [(0, "running old new"), (2, "running new"), (1, "running")])
def test_a_limit_keeps_what_has_not_ended_and_then_the_newest(limit, names):
    """A damaged rollout takes no place. The list begins with the oldest."""
    parts = {part: {} for part in PARTS}
    for created_ms, name in enumerate(("running", "old", "new", "damaged")):
        request = pb.RolloutsStartRequest(namespace="fleet", name=name, plan={"desired": '{"mtu": 1}'})
        plans.complete(request.plan)
        record = new_record(request, created_ms)
        record.set_devices(Counter(waiting=1), Counter())
        if name == "damaged":
            record.job["settings"]["plan"] = {"desired": 1}
        parts[DEFINITIONS][name] = Item(b"", json.dumps(record.job).encode(), 1, 0)
    parts[STATES] = dict.fromkeys(("old", "new"), Item(b"", b'{"ended": "done"}', 1, 0))

    assert [each.name for each in asyncio.run(listed(parts, parts[DEFINITIONS], limit))] == names.split()
