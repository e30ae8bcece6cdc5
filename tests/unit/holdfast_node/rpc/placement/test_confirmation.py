"""The error of a call that waits for the shards, in a simulated cluster."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
from holdfast.errors import UnknownOutcomeError
from holdfast_node.rpc.placement import confirmation
from holdfast_node.rpc.placement.leader import Leading

from tests.unit.holdfast_node.node.plans import planned_by_hand


def test_the_error_leaves_a_busy_node_time_to_send_it():
    """A bare DEADLINE would advise to read the settings, which look as if they applied."""
    controller = planned_by_hand().conducting().core.controller
    call = SimpleNamespace(began=0, deadline=5)
    leading = Leading(controller, controller.replica.state, controller.loads(), 0, call)
    clock = iter([4.5])

    with pytest.raises(UnknownOutcomeError, match="shard 2 has not confirmed"):
        asyncio.run(confirmation.confirm_settings(leading, "default", lambda: next(clock)))
