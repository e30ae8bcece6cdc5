"""Cluster.GetStatus, ListJobs and `holdfast cluster health` on three real nodes with rights."""

from __future__ import annotations

import asyncio
import signal

import grpc
import pytest
from click.testing import CliRunner
from holdfast.v1 import cache_pb2, devices_pb2, placement_pb2, rollouts_pb2
from holdfast.v1 import cluster_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast.v1.cluster_pb2_grpc import ClusterStub
from holdfast.v1.devices_pb2_grpc import DevicesStub
from holdfast.v1.placement_pb2_grpc import PlacementStub
from holdfast.v1.rollouts_pb2_grpc import RolloutsStub
from holdfast_cli.app import root
from holdfast_node.jobs import listing as jobs
from holdfast_node.status import gathering
from holdfast_node.status.events import recorder
from holdfast_node.status.gathering import Gatherer

from tests.certificates import variables
from tests.integration.process_cluster import FIRST_GROUP, eventually
from tests.integration.secured_cluster import secured
from tests.one_node import config_of, one_node
from tests.waiting import waiting_until

pytestmark = pytest.mark.slow

HEALTHY, DEGRADED = pb.ShardStatus.STATE_HEALTHY, pb.ShardStatus.STATE_DEGRADED


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with secured(tmp_path_factory.mktemp("status")) as cluster:
        cluster.run("plan pause split-by-load merge balance")
        yield cluster


def ask(cluster, stub, method, request, node=1, token=None):
    metadata = [("authorization", f"Bearer {token or cluster.token}")]
    with cluster.nodes[node].channel() as channel:
        return getattr(stub(channel), method)(request, metadata=metadata, timeout=30)


def status_when(cluster, is_wanted=lambda _: True, node=1, token=None):
    """The first answer that is wanted."""
    request, answers = pb.GetStatusRequest(with_shards=True), []

    def has_come():
        answers.append(ask(cluster, ClusterStub, "GetStatus", request, node, token))
        return is_wanted(answers[-1])

    try:
        eventually(has_come, "the wanted status")
    except AssertionError as late:
        raise AssertionError(f"the last status was {answers[-1]}") from late
    return answers[-1]


def next_status(cluster, **options):
    """One that was gathered after this call."""
    before = status_when(cluster, **options).gathered_ms
    return status_when(cluster, lambda status: status.gathered_ms != before, **options)


def kinds(status):
    return {finding.kind for finding in status.findings}


def space(status, name):
    """Empty if the status was gathered before the namespace existed."""
    return next((each for each in status.namespaces if each.namespace.name == name), pb.NamespaceStatus())


def health(cluster, node=1):
    given = {"HOLDFAST_TOKEN": cluster.token, **variables(cluster.tls._asdict())}
    return CliRunner().invoke(root, ["cluster", "health", "--endpoints", cluster.address(node)], env=given)


def test_a_client_with_an_expiring_certificate_is_a_warning_even_after_it_has_left(tmp_path):
    with secured(tmp_path, nodes=1) as own:
        with own.nodes[1].channel(own.certificates.client("billing", shift_days=-95)) as channel:
            grpc.channel_ready_future(channel).result(timeout=60)
        status_when(own, lambda status: "client-certificate" in kinds(status))
        shown = health(own)

    assert shown.exit_code == 0
    assert "the certificate of client 'billing', or its CA, expires at" in shown.stderr
    assert "followed by" not in shown.stderr


def test_status_is_collected_only_on_request(tmp_path, monkeypatch):
    """Ten callers share it, and none follows when they are gone. A lone node has no finding."""
    monkeypatch.setattr(recorder, "CHECK_S_MIN", 3600)  # it is a caller too
    gatherings, gather = [], Gatherer._gather
    monkeypatch.setattr(Gatherer, "_gather", lambda self: gatherings.append(1) or gather(self))

    async def main():
        async with one_node(config_of(tmp_path)) as channel:
            cache, key = CacheStub(channel), {"key": b"k"}
            await cache.Put(cache_pb2.PutRequest(key=key, put={"value": b"v", "ttl_ms": 1500}))
            assert not gatherings
            calls = [ClusterStub(channel).GetStatus(pb.GetStatusRequest()) for _ in range(10)]
            answers = await asyncio.gather(*calls)
            count = len({answer.gathered_ms for answer in answers})
            assert (count < 10, kinds(answers[0])) == (True, set())
            async with waiting_until("the key is gone"):
                while True:  # the key outlasts a refresh
                    if not (await cache.Get(cache_pb2.GetRequest(key=key))).found:
                        break
                    await asyncio.sleep(0.05)
            assert len(gatherings) == count

    asyncio.run(main())


def test_a_brief_absence_of_a_leader_is_not_a_finding(tmp_path, monkeypatch):
    """In its first answer the node has no replica of the shard, as when a split has just ended."""
    own_report, reports = Gatherer._own_report, []

    async def first_without_replicas(self):
        reports.append(await own_report(self))
        del reports[0].answer.replicas[:]
        return reports[-1]

    monkeypatch.setattr(Gatherer, "_own_report", first_without_replicas)

    async def main():
        async with one_node(config_of(tmp_path)) as channel:
            await CacheStub(channel).Put(cache_pb2.PutRequest(key={"key": b"k"}, put={"value": b"v"}))
            return await ClusterStub(channel).GetStatus(pb.GetStatusRequest())

    assert kinds(asyncio.run(main())) == set()


async def status_until(channel, is_wanted, request=None):
    """The first answer that is wanted, of a node in this process."""
    request = request or pb.GetStatusRequest()
    async with asyncio.timeout(30):
        while True:
            if is_wanted(answer := await ClusterStub(channel).GetStatus(request)):
                return answer
            await asyncio.sleep(0.02)


def test_an_election_is_shown_before_the_next_gathering_is_due(tmp_path, monkeypatch):
    """While nothing happens, a large cluster gives the same figures again. Here it would do so for ever."""
    monkeypatch.setattr(gathering, "SHARED_FOR", 1e-9)
    monkeypatch.setattr(gathering, "CALM_FACTOR", 1e18)
    gatherers, gather = [], Gatherer._gather
    monkeypatch.setattr(Gatherer, "_gather", lambda self: gatherers.append(self) or gather(self))
    request, times = pb.GetStatusRequest(group=FIRST_GROUP), []

    def is_repeated(status):
        times.append(status.gathered_ms)
        return times[-3:] == [times[-1]] * 3

    async def main():
        async with one_node(config_of(tmp_path)) as channel:
            term = (await status_until(channel, is_repeated, request)).replicas[1].term
            group = gatherers[0]._core.driver.groups[FIRST_GROUP]
            group.wake()
            group.engine.step_down(term)
            group.update_role()
            await status_until(channel, lambda status: status.replicas[1].term > term, request)

    asyncio.run(main())


def test_jobs_that_cannot_be_read_are_not_called_healthy(tmp_path, monkeypatch):
    """Their findings outlast a late answer. If no answer comes for long, that is the finding."""
    monkeypatch.setattr(gathering, "REFRESH_MS_MIN", 0)
    monkeypatch.setattr(gathering, "JOBS_S_MIN", 0)
    monkeypatch.setattr(gathering, "OVERDUE_S", 3600)
    failures = []

    async def late(_):
        failures.append(1)
        raise TimeoutError

    async def main():
        async with one_node(config_of(tmp_path)) as channel:
            await status_until(channel, lambda status: not status.placement_problem)
            creation = placement_pb2.CreateNamespaceRequest(namespace={"name": "holdfast.jobs"})
            await PlacementStub(channel).CreateNamespace(creation)
            await status_until(channel, lambda status: len(status.namespaces) == 2 and not status.findings)
            key = {"namespace": "holdfast.jobs", "key": b"v1/jobs/default/damaged"}
            await CacheStub(channel).Put(cache_pb2.PutRequest(key=key, put={"value": b"?"}))
            await status_until(channel, lambda status: "job-failing" in kinds(status))
            monkeypatch.setattr(jobs, "read_jobs", late)
            assert kinds(await status_until(channel, lambda _: failures)) == {"job-failing"}
            monkeypatch.setattr(gathering, "OVERDUE_S", 0)
            await status_until(channel, lambda status: kinds(status) == {"unchecked"})

    asyncio.run(main())


def test_figures_agree_with_a_counted_load(cluster):
    """Also those of a namespace's first operations. A cache that is full and evicts is no finding."""
    cluster.run("namespace create cache --budget 1MiB")
    with cluster.connect(cluster.token, namespace="cache") as client:
        status_when(cluster, lambda status: len(status.namespaces) == 2 and not status.findings)
        client.put_many({f"{n:010}": bytes(8000) for n in range(200)}, ttl_ms=3_600_000)
        kept = sum(map(bool, client.get_many([f"{n:010}" for n in range(400)])))
    status = status_when(cluster, lambda status: space(status, "cache").rates.reads_per_s)

    rates = space(status, "cache").rates
    assert (rates.hit_ratio, space(status, "cache").namespace.keys) == (kept / 400, kept)
    assert rates.reads_per_s / rates.writes_per_s == pytest.approx(2, rel=0.01)
    assert rates.evictions_per_s / rates.writes_per_s == pytest.approx(1 - kept / 200, rel=0.01)
    assert 0 < rates.write_latency.p50_ms <= rates.write_latency.p99_ms
    assert (rates.is_partial, kinds(status)) == (False, set())
    assert space(next_status(cluster), "cache").rates == pb.Rates()


def test_counting_devices_does_not_make_a_namespace_look_busy(cluster):
    """The overview counts them, and shows the rates beside that. Finding them is a read."""
    cluster.run("namespace create idle --noevict")

    def reads():
        request = placement_pb2.GetNamespaceFiguresRequest(name="idle")
        nodes = ask(cluster, PlacementStub, "GetNamespaceFigures", request).nodes
        return sum(sum(node.total.reads) for node in nodes)

    ask(cluster, DevicesStub, "Count", devices_pb2.DevicesCountRequest(namespace="idle"))
    assert reads() == 0
    ask(cluster, DevicesStub, "Find", devices_pb2.DevicesFindRequest(namespace="idle"))
    assert reads() == 1


def test_callers_see_only_what_their_rights_give(cluster):
    """A rollout without a worker, a namespace near its limit and a hot key, as four users see them."""
    cluster.run("namespace create secret-fleet --noevict --max-keys 8")
    with cluster.connect(cluster.token, namespace="secret-fleet") as client:
        for number in range(7):
            client.devices.update(f"secret-{number}", desired={"mtu": 1})
        client.rollouts.start("secret-change", {"mtu": 2}, prefix="secret-")
    rights = {"stranger": "read -n default --prefix own/", "owner": "admin -n secret-fleet"}
    rights |= {"peeker": "read -n secret-fleet --prefix secret-1"}
    cluster.run("user create watcher --role monitor")
    tokens = {"watcher": cluster.run("token create watcher")["secret"]}
    tokens |= {name: cluster.user(name, right) for name, right in rights.items()}

    def heats(status):
        hot = cache_pb2.GetManyRequest(namespace="secret-fleet", keys=[b"secret-hot"] * 500)
        ask(cluster, CacheStub, "GetMany", hot)
        return space(status, "secret-fleet").hot_keys and len(status.findings) == 2

    owner, watcher = (status_when(cluster, heats, token=tokens[name]) for name in ("owner", "watcher"))
    stranger, peeker = (status_when(cluster, token=tokens[name]) for name in ("stranger", "peeker"))
    assert kinds(owner) == kinds(watcher) == {"job-failing", "near-limit"}
    assert [space(each, "secret-fleet").hot_keys[0].key for each in (owner, watcher)] == [b"secret-hot", b""]
    assert ("no worker" in str(owner), "no worker" in str(watcher)) == (True, False)
    assert space(owner, "secret-fleet").severity == pb.Finding.SEVERITY_WARNING
    assert (len(owner.nodes), len(watcher.nodes), owner.HasField("placement")) == (0, 3, False)
    assert b"secret" not in stranger.SerializeToString()
    for narrow in (stranger, peeker):
        (own,), (shard,) = narrow.namespaces, narrow.shards
        assert not any(
            (narrow.findings, own.severity, own.hot_keys, own.namespace.keys, own.HasField("rates"))
        )
        assert {field.name for field, _ in shard.ListFields()} == {"group", "state", "leader"}

    everywhere = rollouts_pb2.RolloutsListRequest(all_namespaces=True)
    for name, token in tokens.items():
        jobs = ask(cluster, ClusterStub, "ListJobs", pb.ListJobsRequest(), token=token).jobs
        rollouts = ask(cluster, RolloutsStub, "List", everywhere, token=token).rollouts
        assert [each.name for each in (*jobs, *rollouts)] == ["secret-change"] * 2 * (name == "owner")

    def history(device):
        request = devices_pb2.DevicesHistoryRequest(namespace="secret-fleet", device=device)
        return ask(cluster, DevicesStub, "History", request, node=2, token=tokens["peeker"]).changes

    assert [(row.path, row.previous, row.value) for row in history("secret-1")] == [("/mtu", "null", "1")]
    with pytest.raises(grpc.RpcError, match="PERMISSION_DENIED"):
        history("secret-2")

    shown = health(cluster)
    assert (shown.exit_code, shown.stdout.startswith("healthy")) == (0, True)
    assert all(each.text in shown.stderr and each.advice in shown.stderr for each in owner.findings)


def test_a_frozen_node_a_dead_one_and_no_majority(cluster):
    """Each is named, with the advice that the command gives. All ends when the nodes are back."""
    usual, (group, *_) = kinds(next_status(cluster)), (row.group for row in status_when(cluster).shards)
    ask(cluster, PlacementStub, "TransferLeader", placement_pb2.TransferLeaderRequest(group=group, to_node=3))
    status_when(cluster, lambda status: status.shards[0].leader == 3)

    cluster.nodes[3].signal(signal.SIGSTOP)
    frozen = status_when(cluster, lambda status: status.shards[0].leader in (1, 2))
    assert [bool(node.problem) for node in frozen.nodes] == [False, False, True]
    assert (frozen.shards[0].state, frozen.rates.is_partial) == (DEGRADED, True)

    cluster.nodes[3].kill()
    cluster.nodes[2].kill()
    lost = status_when(cluster, lambda status: status.placement_problem and "no-majority" in kinds(status))
    first = lost.findings[0]
    assert (first.severity, "(nodes 2, 3)" in first.text) == (first.SEVERITY_CRITICAL, True)
    assert {finding.node for finding in lost.findings if finding.kind == "node-down"} == {2, 3}
    shown = health(cluster)
    assert (shown.exit_code, first.text in shown.stdout, first.advice in shown.stderr) == (1, True, True)

    cluster.start()
    back = status_when(cluster, lambda status: kinds(status) == usual and not status.placement_problem)
    assert {row.state for row in back.shards} == {HEALTHY}
