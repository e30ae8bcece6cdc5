"""The direct path between versions. Nodes of the release serve it on a port of its own."""

from __future__ import annotations

import json

import holdfast
import pytest

from tests.certificates import Certificates
from tests.integration.process_cluster import eventually
from tests.release import released
from tests.release.stored_cluster import secured

RELEASE = "0.2.0"

pytestmark = pytest.mark.slow


def test_the_released_sdk_finds_the_direct_path_and_the_causes_of_tls_errors(tmp_path):
    """At a node of today, which learns the protocol of a connection from its first bytes."""
    released.require(RELEASE)
    with secured(tmp_path, nodes=1) as cluster:
        cluster.start(init=True)
        ours, other = cluster.nodes[1].tls, Certificates(tmp_path / "other").client()
        attempts = [ours, False, holdfast.Tls(ours.ca), other._replace(ca=ours.ca)]
        told = released.run(RELEASE, "tests.release.connecting", cluster.endpoints, json.dumps(attempts))

    path, plaintext, without_certificate, foreign = json.loads(told)
    assert path == "direct"
    assert "requires TLS" in plaintext
    assert "requires a client certificate" in without_certificate
    assert "its CA" in foreign


def test_todays_sdk_finds_the_direct_port_of_a_released_node(tmp_path):
    """The node names it in its welcome."""
    released.require(RELEASE)
    with secured(tmp_path, nodes=1) as cluster:
        cluster.environment |= released.environment(RELEASE)
        cluster.start(init=True)
        with holdfast.connect_blocking(cluster.endpoints, timeout_s=30) as client:
            eventually(lambda: client.get("k").served.path == "direct", "the stream moves")
