"""Which consumers count as those of jobs."""

from types import SimpleNamespace

import pytest
from holdfast._shared.jobs.kinds import job_kind_of
from holdfast_worker.mirror.setup import _consumer_name


@pytest.mark.parametrize("cluster", ["us", "US east/1", "x" * 80])
@pytest.mark.parametrize("incarnation", [1, 2**64 - 1])
def test_the_consumer_of_any_mirror_is_known(cluster, incarnation):
    """Whatever its cluster is called."""
    mirror = SimpleNamespace(cluster_id=cluster, incarnation=incarnation)
    assert job_kind_of(_consumer_name(mirror)) == "mirror"


@pytest.mark.parametrize(
    "name", ["mirror-x", "mirror-to-search", "mirror.a-1", "write-behind-audit", "mqtt-out", "rollout.log"]
)
def test_a_name_that_no_job_gives_its_consumer_is_free(name):
    """So the right `consume` is enough for it."""
    assert job_kind_of(name) == ""
    assert job_kind_of(f"write-behind.{name}") == "write-behind"
