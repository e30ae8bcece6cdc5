"""What the job of a mirror reports, and whom it tells to refuse writes after a promotion."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from holdfast.v1.mirrors_pb2 import MirrorsStatusResponse
from holdfast.v1.placement_pb2 import Namespace
from holdfast_worker.destinations import Cluster
from holdfast_worker.mirror import job
from holdfast_worker.mirror.job import fence_old_primary
from holdfast_worker.mirror.side import Role, Settings

SETTINGS = Settings("eu", "eu", consumer="mirror-us", consumer_id=7, incarnation=1, successor="us")
OURS = [{"name": "mirror-us", "id": 7}]


@pytest.mark.parametrize(
    ("cluster_id", "found", "is_fenced"),
    [
        pytest.param("eu", Namespace(consumers=OURS), True, id="as it was"),
        pytest.param("eu", Namespace(), True, id="restored"),
        pytest.param(
            "eu", Namespace(consumers=OURS, mirror={"role": Role.ROLE_PROMOTED}), True, id="once promoted"
        ),
        pytest.param("eu", Namespace(mirror={"role": Role.ROLE_FOLLOWING}), False, id="on the way back"),
        pytest.param("eu", Namespace(mirror={"role": Role.ROLE_PROMOTED}), False, id="the primary again"),
        pytest.param("other", Namespace(), False, id="another cluster"),
    ],
)
def test_only_the_old_primary_is_fenced(cluster_id, found, is_fenced):
    """A job that comes late must not stop the cluster that has taken over again."""
    calls = []

    async def describe():
        return found

    async def set_successor(peer):
        calls.append(peer)

    source = SimpleNamespace(
        cluster_id=cluster_id,
        peer="",
        describe=describe,
        set_successor=set_successor,
        is_same_cluster=lambda _: False,
    )
    asyncio.run(fence_old_primary(source, None, SETTINGS))

    assert calls == ["us"] * is_fenced


@pytest.mark.parametrize("was_copied", [False, True])
def test_a_copy_that_starts_over_names_the_queue_size(was_copied, monkeypatch):
    """Under enough load it never ends, and its progress stays at nothing."""
    monkeypatch.setattr(job, "STATS_S", 0)
    monkeypatch.setattr(job, "copy_access", AsyncMock(return_value=1))
    monkeypatch.setattr(job, "copy_groups", AsyncMock(return_value=1))
    reports = []
    theirs = Namespace(consumers=[OURS[0] | {"figures": {"copying_shards": 1}}])
    ours = Namespace(mirror={"role": Role.ROLE_FOLLOWING, "incarnation": 1, "consumer_id": 7})
    status = MirrorsStatusResponse(ranges=[{"is_copied": was_copied}])
    mirror = SimpleNamespace(
        namespace="shop", describe=AsyncMock(return_value=ours), status=AsyncMock(return_value=status)
    )
    monkeypatch.setattr(job, "Side", lambda _: mirror)
    run = Mock(destination=Mock(Cluster), settings=lambda _: SETTINGS, report=lambda **r: reports.append(r))
    source = SimpleNamespace(cluster_id="eu", incarnation=1, describe=AsyncMock(return_value=theirs))
    asyncio.run(job._Job(run)._check(source, SimpleNamespace(problems={})))

    assert ("--queue-size" in reports[0]["details"]["problem"]) == was_copied
