"""The retries of grpcio at a limit on rates. tests/virtual/test_rates.py has the limits themselves."""

from __future__ import annotations

import grpc
import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub

from tests.integration.process_cluster import eventually, running
from tests.integration.secured_cluster import command
from tests.repo.sources import ROOT

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("rates")) as started:
        command(started, "namespace create burst --max-rate 15")
        for node in started.nodes.values():
            eventually(lambda node=node: 'namespace="burst"' in node.ask("/metrics")[1], "the limits")
        yield started


def test_a_stub_with_the_service_config_gets_a_burst_through_a_limit(cluster):
    """Its five attempts would be over after 3 s if all callers were told the same wait."""
    config = (ROOT / "proto/holdfast/v1/service_config.json").read_text()
    target = "ipv4:" + ",".join(node.address for node in cluster.nodes.values())
    with grpc.insecure_channel(target, [("grpc.service_config", config)]) as channel:
        keys = [pb.Key(namespace="burst", key=b"%d" % number) for number in range(80)]
        calls = [CacheStub(channel).Put.future(pb.PutRequest(key=key, value_text="v")) for key in keys]

        assert sorted(call.result().revision for call in calls) == list(range(1, 81))
