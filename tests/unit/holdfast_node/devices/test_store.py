"""Calls that check settings against a costly schema take turns."""

import asyncio
import json
from collections import Counter
from types import SimpleNamespace

from holdfast._shared.device_rules import DeviceRules
from holdfast._shared.documents import schema
from holdfast._shared.documents.home import Home
from holdfast._shared.documents.inputs import Inputs
from holdfast_node.devices.store import ClusterStore, Shared

RULES = json.dumps({"properties": {"a": {"items": {"allOf": [{"minimum": 0}] * 999}}}})


def test_costly_checks_do_not_share_a_pass_of_the_loop():
    """Their requests are small, so their size does not make them wait."""
    passes = []

    async def update(shared, call):
        inputs = Inputs(ClusterStore(shared, "fleet", call, Home(0), DeviceRules(RULES, is_adopted=True)))
        await inputs.supply(lambda: schema.check(inputs.schema(), {"a": [1] * 100}))
        passes.append("check")
        asyncio.get_running_loop().call_soon(passes.append, "other work")

    async def batch():
        context = SimpleNamespace(now=lambda: 0.0)
        shared = Shared(context, None, None, None, asyncio.Lock(), Counter(), {}, {})
        caller = SimpleNamespace(cleared=lambda namespace, _clearance: namespace)
        call = SimpleNamespace(caller=caller, clearance=None, is_admitted=False, began=0.0, deadline=600.0)
        await asyncio.gather(*(update(shared, call) for _ in range(3)))

    asyncio.run(batch())
    assert passes == ["check", "other work"] * 3
