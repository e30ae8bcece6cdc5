"""The keys in which release 0.6.0 keeps a fleet's rules and deleted versions become rules and tombstones."""

from __future__ import annotations

import sys
from contextlib import closing

import holdfast
import pytest
from holdfast._shared.device_prefixes import DELETED_PREFIX

from tests.integration.command_line import Holdfast
from tests.integration.process_cluster import ProcessCluster, eventually, verified
from tests.integration.secured_cluster import command
from tests.release import released

pytestmark = pytest.mark.slow

RELEASE = "0.6.0"
SCHEMA = {"properties": {"level": {"maximum": 100}}}
NAMES = [f"lamp{number}" for number in range(12)]


def connect(cluster, namespace):
    return holdfast.connect_blocking(cluster.endpoints, namespace=namespace, timeout_s=30)


def empty(client):
    for key in [item.key for item in client.scan()]:
        client.delete(key)


def assert_rules(client, names):
    assert client.devices.get_schema() == SCHEMA
    for name in names:
        with pytest.raises(holdfast.InvalidError, match="maximum of 100"):
            client.devices.update(name, {"level": 500})
        assert client.devices.update(name, {"level": 1}).version == 3


def write_with_the_release(endpoints, folder):
    shell = Holdfast(endpoints).shell
    shell("holdfast namespace create fleet --hashed --shards 3 --noevict --replicas 1")
    with holdfast.connect_blocking(endpoints, namespace="fleet", timeout_s=30) as client:
        client.devices.set_schema(SCHEMA)
        client.put(DELETED_PREFIX, b"")  # as a bridge does
        for name in NAMES:
            client.devices.update(name, {"level": 1})
            client.devices.update(name, {"level": 2})
            client.devices.delete(name)
    shell(f"holdfast backup create {folder}/released")
    shell(f"holdfast scan -n fleet -o json > {folder}/fleet.jsonl")


def test_rules_and_deleted_versions_outlast_the_upgrade_a_restore_and_a_dump(tmp_path):
    released.require(RELEASE)
    with closing(ProcessCluster(tmp_path, nodes=1)) as cluster:
        today = cluster.environment
        cluster.environment = today | released.environment(RELEASE)
        cluster.start(init=True)
        released.run(RELEASE, __name__, cluster.endpoints, str(tmp_path))
        cluster.nodes[1].stop()
        cluster.environment = today
        cluster.start()

        with connect(cluster, "fleet") as client:
            assert_rules(client, NAMES[:4])
            command(cluster, f"backup restore {tmp_path}/released -n fleet --as restored")
            for name in ("fleet", "restored"):
                line = f"devices.rules_adopted namespace={name}"
                eventually(lambda line=line: line in cluster.nodes[1].log(), line)
            empty(client)
            assert_rules(client, NAMES[4:8])
            client.devices.update(NAMES[4], {"level": 2})
            client.devices.delete(NAMES[4])
        with connect(cluster, "restored") as client:
            assert_rules(client, NAMES)

        command(cluster, f"backup create {tmp_path}/emptied")
        command(cluster, f"backup restore {tmp_path}/emptied -n fleet --as again")
        with connect(cluster, "again") as client:
            assert client.devices.update(NAMES[4], {"level": 1}).version == 5
            with pytest.raises(holdfast.InvalidError, match="maximum of 100"):
                client.devices.update(NAMES[4], {"level": 500})

        command(cluster, "namespace create loaded --noevict --replicas 1")
        command(cluster, f"load -n loaded {tmp_path}/fleet.jsonl --ttls-from now")
        with connect(cluster, "loaded") as client:
            assert_rules(client, NAMES)
        verified(cluster)


if __name__ == "__main__":
    write_with_the_release(*sys.argv[1:])
