"""When a source's revocations are copied again, and who says that they are not."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from holdfast.errors import Reason, error
from holdfast.v1.mirrors_pb2 import (
    MirrorsReadAccessResponse,
    MirrorsReadGroupsResponse,
    MirrorsStatusResponse,
)
from holdfast.v1.placement_pb2 import Namespace
from holdfast_cli.mirror import status
from holdfast_worker.destinations import Cluster
from holdfast_worker.mirror import job, promotion
from holdfast_worker.mirror.access import Versions, copy_access
from holdfast_worker.mirror.groups import Revisions, copy_groups
from holdfast_worker.mirror.side import Role, Settings

SETTINGS = Settings("eu", "eu", consumer="mirror-us", consumer_id=7, incarnation=1, successor="us")
OURS = Namespace(name="shop", mirror={"role": Role.ROLE_FOLLOWING, "incarnation": 1, "consumer_id": 7})
THEIRS = Namespace(consumers=[{"name": "mirror-us", "id": 7}])


def side(description, version=1):
    found = AsyncMock(namespace="shop", cluster_id="eu", incarnation=1, at_least=float)
    found.describe.return_value = description
    found.status.return_value = MirrorsStatusResponse(ranges=[{"is_copied": True}])
    found.admin.mirrors_read_access.return_value = MirrorsReadAccessResponse(version=version)
    found.admin.mirrors_read_groups.return_value = MirrorsReadGroupsResponse(revision=version)
    return found


@pytest.mark.parametrize(("theirs", "ours", "copies"), [(1, 1, 0), (2, 1, 1), (1, 2, 1)])
def test_a_change_on_either_side_is_copied_over(theirs, ours, copies):
    mirror = side(OURS, ours)

    assert asyncio.run(copy_access(side(THEIRS, theirs), mirror, Versions(1, 1))) == (theirs, ours)
    assert mirror.admin.mirrors_copy_access.await_count == copies
    assert asyncio.run(copy_groups(side(THEIRS, theirs), mirror, Revisions(1, 1))).source == theirs
    assert mirror.admin.mirrors_copy_groups.await_count == copies


def test_a_source_from_before_groups_has_none():
    source, mirror = side(THEIRS), side(OURS)
    source.admin.mirrors_read_groups.side_effect = error(Reason.INVALID, "unknown", field="method")

    asyncio.run(copy_groups(source, mirror))

    assert not mirror.admin.mirrors_copy_groups.await_args.args[0].groups.ByteSize()


def reported(monkeypatch, failure):
    """The details that a job reports after a good copy, and another that meets this failure."""
    source, run = side(THEIRS), Mock(destination=Mock(Cluster), settings=lambda _: SETTINGS)
    monkeypatch.setattr(job, "Side", lambda _: side(OURS))
    running = job._Job(run)
    for source.admin.mirrors_read_access.side_effect in (None, failure):
        asyncio.run(running._check(source, SimpleNamespace(problems={})))
    return run.report.call_args.kwargs["details"]


@pytest.mark.parametrize(
    ("failure", "warns", "is_healthy"),
    [
        pytest.param(None, False, True, id="copied"),
        pytest.param(error(Reason.INVALID, "not yet", field="method"), True, True, id="during an upgrade"),
        pytest.param("old worker", True, True, id="a worker of 0.7.0"),
        pytest.param(error(Reason.CONDITION_FAILED, "full"), True, False, id="no room"),
        pytest.param(error(Reason.NO_QUORUM, "down"), False, False, id="the source goes down"),
    ],
)
def test_status_and_a_failover_say_that_revocations_are_missing(monkeypatch, failure, warns, is_healthy):
    details = {"lag_keys": 0} if failure == "old worker" else reported(monkeypatch, failure)
    progress = SimpleNamespace(doing="following", details=details)
    entry = Mock(phase="running", status=SimpleNamespace(progress=progress))
    stored, here, notes = SimpleNamespace(entry=entry, settings=SETTINGS), side(OURS), []
    clusters = AsyncMock(here=lambda _: here, note=notes.append)
    clusters.job.return_value, clusters.tracker.problem_of.return_value = stored, ""

    row = asyncio.run(status._row(clusters, OURS, max_lag_s=10))
    asyncio.run(promotion._promote(clusters, promotion.Mirror(here, OURS, stored), force=False))

    assert (bool(row["warning"]), row["healthy"]) == (warns, is_healthy)
    assert ["may lack its source's revocations" in note for note in notes] == [True] * warns
