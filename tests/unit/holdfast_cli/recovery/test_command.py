"""holdfast_cli.recovery.command: what the plan tells a person."""

from __future__ import annotations

from holdfast.v1.recovery_pb2 import GetRecoveryPlanResponse, RecoveryPlan

from tests.unit.holdfast_cli.console import Console, shard


def test_ranges_that_start_empty_are_counted_below_the_table(monkeypatch):
    """Among hundreds of rows nobody would see them."""
    plan = RecoveryPlan(id="4f1c9a2e", lost=[{"node": 2}])
    plan.ranges.add(source=shard(2, b"", b"m"), complete_until_ms=1000)
    plan.ranges.add(source=shard(0, b"m"))

    async def found(*_, **__):
        return GetRecoveryPlanResponse(plan=plan)

    monkeypatch.setattr("holdfast._admin.connection.Connection.call", found)
    remarks = Console().run("recover", "plan").stderr

    assert "ALL KEYS of 1 range will be lost, in: default" in remarks
    assert "0 shards" not in remarks
