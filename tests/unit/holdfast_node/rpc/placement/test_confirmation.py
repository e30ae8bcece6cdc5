"""The warning and the error of a call that waits for the shards, in a simulated cluster."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
from holdfast.errors import UnknownOutcomeError
from holdfast_node.cache.policy import Eviction
from holdfast_node.feature_levels import EVICTION_LEVEL
from holdfast_node.node import placement_agent
from holdfast_node.placement.commands import SetNamespace
from holdfast_node.rpc.placement import confirmation
from holdfast_node.rpc.placement.leader import Leading

from tests.unit.holdfast_node.node.plans import planned_by_hand


@pytest.mark.parametrize(
    ("levels", "program_level", "eviction", "warns"),
    [
        ((EVICTION_LEVEL, EVICTION_LEVEL), 5, Eviction.NOEVICT, False),
        ((EVICTION_LEVEL, EVICTION_LEVEL), 4, Eviction.NOEVICT, True),
        ((3, 3), 5, Eviction.NOEVICT, True),
        ((3, 3), 5, Eviction.CLOCK, False),
        ((3, EVICTION_LEVEL), 5, Eviction.NOEVICT, True),
    ],
)
def test_noevict_warns_unless_all_logs_have_its_epoch(monkeypatch, levels, program_level, eviction, warns):
    """`levels` holds the feature levels at the start and at the end of the call.

    A shard may have confirmed before it learned of the second level.
    """
    monkeypatch.setattr(placement_agent, "LEVEL_MAX", program_level)
    monkeypatch.setattr(confirmation, "POLL_S", 0)
    cluster = planned_by_hand(level=levels[0])
    cluster.ask(SetNamespace("default", eviction=eviction))
    controller = cluster.conducting().core.controller
    state = controller.replica.state

    def now():
        cluster.world.run_for(0.025)
        state.level = levels[1]
        return 0.0

    leading = Leading(controller, state, controller.loads(), 0, SimpleNamespace(began=0, deadline=5))
    notes = asyncio.run(confirmation.confirm_settings(leading, "default", now))

    assert ["cluster upgrade --finalize" in note for note in notes] == [True] * warns


def test_the_error_leaves_a_busy_node_time_to_send_it():
    """A bare DEADLINE would advise to read the settings, which look as if they applied."""
    controller = planned_by_hand().conducting().core.controller
    call = SimpleNamespace(began=0, deadline=5)
    leading = Leading(controller, controller.replica.state, controller.loads(), 0, call)
    clock = iter([4.5])

    with pytest.raises(UnknownOutcomeError, match="shard 2 has not confirmed"):
        asyncio.run(confirmation.confirm_settings(leading, "default", lambda: next(clock)))
