"""`namespace show`, `namespace advise` and the metrics of a namespace, on three real nodes."""

from __future__ import annotations

from collections import Counter
from contextlib import ExitStack, closing

import grpc
import holdfast
import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import placement_pb2
from prometheus_client.parser import text_string_to_metric_families

from tests.integration.command_line import Holdfast
from tests.integration.direct import Node, text_key
from tests.integration.placement_calls import Placement
from tests.integration.process_cluster import eventually, running
from tests.unit.holdfast_cli.namespace.sampled_cache import KEY_BYTES, SampledCache, zipf

pytestmark = pytest.mark.slow

BUDGET = 1 << 20
# With keys of 10 bytes, these count as 1 KiB and 8 KiB.
VALUE, PAGE = bytes(1024 - 74), bytes(8192 - 74)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("figures")) as cluster:
        yield cluster


def create(cluster, name, *options):
    Holdfast(cluster.endpoints).json("namespace", "create", name, "--budget", str(BUDGET), *options)

    def is_known():
        return all(f'namespace="{name}"' in node.ask("/metrics")[1] for node in cluster.nodes.values())

    eventually(is_known, "all nodes know the namespace")


def metrics(cluster, namespace):
    """The sums over all nodes."""
    sums = Counter()
    for node in cluster.nodes.values():
        for family in text_string_to_metric_families(node.ask("/metrics")[1]):
            for sample in family.samples:
                if sample.labels.get("namespace") == namespace:
                    sums[sample.name.removeprefix("holdfast_namespace_")] += sample.value
    return sums


def use_unary_calls(node, number):
    """10 writes, 10 hits, 10 misses and a refusal. Calls that arrive together take the short way."""
    keys = [text_key(f"unary/{number}/{n:02}", "shop") for n in range(20)]
    puts = [pb.PutRequest(key=key, put={"value": VALUE}) for key in keys[:10]]
    for call in [node.cache.Put.future(put, timeout=30) for put in puts]:
        call.result()
    for call in [node.cache.Get.future(pb.GetRequest(key=key), timeout=30) for key in keys]:
        call.result()
    with pytest.raises(grpc.RpcError):
        node.cache.Put(pb.PutRequest(key=keys[0], put={"value": bytes(BUDGET)}), timeout=30)


def test_each_event_is_counted_once(cluster):
    """Forwarded or not, in columns or alone. A new leader and a split change nothing."""
    create(cluster, "shop", "--eviction", "adaptive")
    with ExitStack() as stack:
        for number, process in cluster.nodes.items():
            use_unary_calls(stack.enter_context(Node(process.address)), number)
        client = stack.enter_context(
            holdfast.connect_blocking(cluster.endpoints, namespace="shop", timeout_s=30)
        )
        client.put_many({f"{n:010}": VALUE for n in range(1200)})
        client.get_many([f"absent/{n}" for n in range(50)])
        with pytest.raises(holdfast.HoldfastError):
            client.put("large", bytes(BUDGET))
        placement = stack.enter_context(closing(Placement(cluster)))
        (group,) = [shard.group for shard in placement.shards() if shard.namespace == "shop"]
        placement.patiently("TransferLeader", placement_pb2.TransferLeaderRequest(group=group))
        split = placement_pb2.SplitShardRequest(group=group, key=b"0000000150")
        placement.finish(placement.patiently("SplitShard", split).plan.id)
        shown = Holdfast(cluster.endpoints).json("namespace", "show", "shop")
        sums = metrics(cluster, "shop")
        kept = sum(1 for _ in client.scan(prefix=""))

    total = shown["total"]
    assert [total[name] for name in ("reads", "writes", "hits", "misses")] == [110, 1230, 30, 80]
    assert (total["evictions"], total["refusals_by_cause"]["OUT_OF_SPACE"]) == (1230 - kept, 4)
    assert total["evictions_by_cause"] == {"budget": 1230 - kept}
    assert (total["read_p99_ms"] > 0, shown["unanswered"]) == (True, [])
    assert [sums[name] for name in ("operations_total", "operation_seconds_count", "hits_total")] == [
        1340,
        1340,
        30,
    ]
    eventually(lambda: metrics(cluster, "shop")["bytes"] == kept * 1024, "leaders report the bytes")


def test_advice_agrees_with_replays(cluster):
    """The reads go to all replicas."""
    create(cluster, "pages")
    batches, misses = zipf(1000, 1500), 0
    trace = [[*first, *second] for first, second in zip(batches[::2], batches[1::2], strict=True)]
    with ExitStack() as stack:
        nodes = [stack.enter_context(Node(process.address)) for process in cluster.nodes.values()]
        client = stack.enter_context(
            holdfast.connect_blocking(cluster.endpoints, namespace="pages", timeout_s=30)
        )
        for step, keys in enumerate(trace):
            found = nodes[step % 3].cache.GetMany(pb.GetManyRequest(namespace="pages", keys=keys), timeout=30)
            missing = {
                key: PAGE for key, result in zip(keys, found.results, strict=True) if not result.revision
            }
            misses += len(missing)
            client.put_many(missing, ttl_ms=3_600_000)

    advice = Holdfast(cluster.endpoints).json("namespace", "advise", "pages")

    for prediction in advice["predictions"]:
        cache = SampledCache(prediction["size"] // 8192 * KEY_BYTES, "adaptive")
        for keys in trace:
            cache.put(cache.get(keys))
        assert prediction["hit_ratio"] == pytest.approx(cache.hits / cache.reads, abs=0.03)
    assert (len(advice["predictions"]), advice["advice"].startswith("Raising --budget")) == (4, True)
    assert advice["measured_hit_ratio"] == pytest.approx(1 - misses / 1500, abs=0.01)


def test_a_node_that_is_down_is_named(cluster):
    """The figures of the others are shown."""
    cluster.nodes[3].kill()

    shown = Holdfast(cluster.nodes[1].address)("namespace", "show", "default")

    assert (shown.status, "hit ratio" in shown.out, "node 3 is unknown" in shown.err) == (0, True, True)
