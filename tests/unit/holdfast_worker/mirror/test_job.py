"""Whom the job of a promoted mirror tells to refuse writes."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
from holdfast.v1.placement_pb2 import Namespace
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

    async def mirrors(method, **fields):
        calls.append((method, fields))

    source = SimpleNamespace(
        cluster_id=cluster_id, peer="", describe=describe, mirrors=mirrors, is_same_cluster=lambda _: False
    )
    asyncio.run(fence_old_primary(source, None, SETTINGS))

    assert calls == [("SetSuccessor", {"peer": "us"})] * is_fenced
