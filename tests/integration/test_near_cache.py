"""Near caches and hot keys with real nodes."""

from __future__ import annotations

import signal

import holdfast
import pytest
from holdfast import NearCache, Step

from tests.integration.process_cluster import eventually, running
from tests.integration.secured_cluster import command

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("near")) as started:
        command(started, "namespace create hashed --hashed --shards 2")
        yield started


def connected(cluster, near_cache=None, namespace="default"):
    return holdfast.connect_blocking(
        cluster.endpoints, timeout_s=30, near_cache=near_cache, namespace=namespace
    )


def followed(client, key):
    """Waits until the key is in memory, and a probe has proven it since."""

    def is_proven():
        client.get(key, bound_ms=HOUR_MS)
        entry = client._client._backend.entries.by_key.get(key.encode())
        return entry and entry.part and entry.part.proven_ms > entry.read_ms

    eventually(is_proven, "a proof")
    assert client.get(key, bound_ms=HOUR_MS).served.path == "memory"


@pytest.mark.parametrize("namespace", ["default", "hashed"])
def test_own_writes_are_seen_at_once_and_those_of_others_soon(cluster, namespace):
    """Of every kind, long before the bound."""
    with (
        connected(cluster, NearCache("a/"), namespace) as client,
        connected(cluster, None, namespace) as other,
    ):
        writes = [
            (lambda by: by.put("a/1", "1"), b"1"),
            (lambda by: by.txn([], [Step.put("a/1", "2")]), b"2"),
            (lambda by: by.delete_range(prefix="a/"), None),
        ]
        for write, value in writes:
            followed(client, "a/1")
            write(client)
            assert client.get("a/1", bound_ms=HOUR_MS).value == value
        for write, value in writes:
            followed(client, "a/1")
            write(other)
            eventually(lambda v=value: client.get("a/1", bound_ms=HOUR_MS).value == v, "the change")


def test_nothing_is_served_beyond_its_proof(cluster):
    """While all nodes are frozen, a loose bound is served and a tight one is not."""
    with connected(cluster, NearCache("b/")) as client:
        followed(client, "b/1")
        for node in cluster.nodes.values():
            node.signal(signal.SIGSTOP)
        try:
            eventually(lambda: client.get("b/1", bound_ms=HOUR_MS).served.age_ms > 1500, "it ages")
            with pytest.raises(holdfast.RefusedError):
                client.get("b/1", bound_ms=300, timeout_s=0.2)
        finally:
            for node in cluster.nodes.values():
                node.signal(signal.SIGCONT)
        eventually(lambda: client.get("b/1", bound_ms=HOUR_MS).served.age_ms < 1000, "proofs come again")


def test_memory_is_bounded(cluster):
    """`get_many` uses it too."""
    items = {f"c/{n}": bytes(1000) for n in range(500)}
    with connected(cluster, NearCache("c/", 100_000)) as client:
        client.put_many(items)
        entries = client._client._backend.entries

        def is_filled():
            assert all(client.get_many(items, bound_ms=HOUR_MS))
            return bool(entries.by_key)

        eventually(is_filled, "the near cache keeps values")
        assert len(entries.by_key) < 100


def test_a_hot_key_is_listed_and_then_served_from_memory(cluster):
    """Without a prefix, by the hints of the nodes. Other keys are not."""
    with connected(cluster, NearCache(), "hashed") as client:

        def is_listed():
            client.get_many(["hot"] * 5000)
            return [row["key"] for row in command(cluster, "shard top --keys -n hashed")] == ["hot"]

        eventually(is_listed, "it is listed")
        eventually(
            lambda: client.get_many(["hot"] * 2000, bound_ms=5000)[0].served.path == "memory", "a hint"
        )
        assert "memory" not in {client.get("cold", bound_ms=5000).served.path for _ in range(3)}
