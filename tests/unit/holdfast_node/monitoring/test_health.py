"""Health: when a node is alive, when it is ready, and which names are SERVING."""

from __future__ import annotations

import asyncio
import json
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from grpc_health.v1 import health_pb2
from holdfast_node.monitoring.health import (
    HealthReporter,
    NodeCondition,
    ReplicaCondition,
    assess,
    page,
    serving,
    starting_pages,
)
from holdfast_node.requests.call import Call, StatusError
from holdfast_node.rpc import health_service

NODE_NOT_SERVING = {"": False}
GOOD = NodeCondition((ReplicaCondition(2, True, ""), ReplicaCondition(3, True, "")), 0, False, False)


def test_a_node_whose_replicas_all_have_a_quorum_is_ready() -> None:
    assert assess(GOOD) == (True, True, ())


def test_without_a_quorum_a_node_is_alive_but_not_ready() -> None:
    """A supervisor must not restart a node because a majority is lost."""
    verdict = assess(GOOD._replace(replicas=(ReplicaCondition(2, False, ""),)))

    assert (verdict.alive, verdict.ready) == (True, False)
    assert "shard/2" in verdict.problems[0]


def test_a_node_with_a_stopped_replica_is_alive_but_not_ready() -> None:
    """An entry that stops all replicas must not make a liveness probe restart all nodes for ever."""
    verdict = assess(GOOD._replace(replicas=(ReplicaCondition(2, True, "entry of kind 9"),)))

    assert (verdict.alive, verdict.ready) == (True, False)
    assert "entry of kind 9" in verdict.problems[0]


def test_a_full_disk_and_a_closing_node_are_not_ready() -> None:
    """Neither accepts writes, so a load balancer should use other nodes."""
    assert not assess(GOOD._replace(disk_full=True)).ready
    assert not assess(GOOD._replace(closing=True)).ready


def test_a_wrong_clock_is_reported_but_the_node_stays_ready() -> None:
    """An offset above 500 ms is listed as a problem."""
    verdict = assess(GOOD._replace(clock_offset_ms=-501))

    assert verdict.ready
    assert "-501 ms" in verdict.problems[0]
    assert not assess(GOOD._replace(clock_offset_ms=500)).problems


def test_a_shard_serves_only_with_a_proven_quorum() -> None:
    """The node is SERVING only if every shard is."""
    facts = GOOD._replace(replicas=(ReplicaCondition(2, True, ""), ReplicaCondition(3, False, "")))

    assert serving(facts) == {**NODE_NOT_SERVING, "shard/2": True, "shard/3": False}
    assert serving(GOOD._replace(closing=True)) == {**NODE_NOT_SERVING, "shard/2": False, "shard/3": False}


def test_a_replica_that_still_applies_its_log_is_not_ready() -> None:
    """The node is alive, but callers should use other nodes."""
    facts = GOOD._replace(replicas=(ReplicaCondition(2, True, "", catching_up=True),))
    verdict = assess(facts)

    assert (verdict.alive, verdict.ready) == (True, False)
    assert "applying its log" in verdict.problems[0]
    assert not serving(facts)["shard/2"]


def test_a_node_without_replicas_is_ready_once_its_cluster_has_answered() -> None:
    """It forwards calls, and for that the cluster must be reachable."""
    spare = GOOD._replace(replicas=(), in_cluster=False)

    assert not assess(spare).ready
    assert assess(spare).problems
    assert assess(spare._replace(in_cluster=True)).ready


def test_a_node_that_loads_its_data_is_alive_but_not_ready() -> None:
    """A restart would only begin the loading again."""
    pages = starting_pages()

    assert [pages[path]().status for path in ("/healthz", "/readyz")] == [200, 503]


def test_a_full_disk_is_listed_first() -> None:
    """Missing quorums may be a consequence of it."""
    no_quorum = ReplicaCondition(1, False, "")
    verdict = assess(GOOD._replace(disk_full=True, disk_shortage="4 MiB are needed", replicas=(no_quorum,)))

    assert verdict.problems[0] == "4 MiB are needed"


def test_a_page_is_json_with_the_problems() -> None:
    """The status is 200 or 503 for probes. The problems are for people."""
    bad = page(assess(GOOD._replace(disk_full=True)), False)

    assert (page(assess(GOOD), True).status, bad.status) == (200, 503)
    assert json.loads(bad.body)["problems"]


def test_only_changes_are_reported() -> None:
    """Watchers are woken when a status changes, and not by every report."""
    facts = [GOOD]
    reporter = HealthReporter(lambda: facts[0])
    reporter.report()
    assert reporter.statuses == dict.fromkeys(("", "shard/2", "shard/3"), True)
    changed = reporter.changed

    reporter.report()
    assert not changed.is_set()

    facts[0] = GOOD._replace(replicas=(ReplicaCondition(2, True, ""), ReplicaCondition(3, False, "")))
    reporter.report()
    assert changed.is_set()
    assert reporter.statuses == {**NODE_NOT_SERVING, "shard/2": True, "shard/3": False}


# ---- the gRPC service ------------------------------------------------------------------------------------

SERVING, NOT_SERVING, SERVICE_UNKNOWN = 1, 2, 3


class Service:
    """The handlers of the health service, on a node whose replicas the test sets."""

    def __init__(self) -> None:
        self._facts = GOOD
        self._reporter = HealthReporter(lambda: self._facts)
        methods = health_service.methods(self._reporter, ())
        self._handlers = {method.path.rpartition("/")[2]: method.serve for method in methods}
        self.sent: asyncio.Queue[bytes] = asyncio.Queue()

    def report(self, *replicas: ReplicaCondition) -> None:
        self._facts = GOOD._replace(replicas=replicas)
        self._reporter.report()

    async def ask(self, method: str, service: str) -> Any:
        call = Call(None, 0.0)
        call.stream = SimpleNamespace(write=self.sent.put)
        return await self._handlers[method](health_pb2.HealthCheckRequest(service=service), call)

    def check(self, service: str) -> int:
        return asyncio.run(self.ask("Check", service)).status


def test_nothing_serves_before_the_first_report() -> None:
    """The first probe may come earlier."""
    assert Service().check("") == NOT_SERVING


def test_a_removed_shard_is_not_found() -> None:
    """After a split, merge or move it looks like one that never existed, so no probe waits for it."""
    service = Service()
    service.report(*GOOD.replicas)
    assert service.check("shard/2") == SERVING

    service.report(ReplicaCondition(3, True, ""))

    with pytest.raises(StatusError) as caught:
        service.check("shard/2")
    assert caught.value.code == grpc.StatusCode.NOT_FOUND.value[0]
    assert service.check("shard/3") == SERVING


def test_a_watch_receives_every_change_and_the_end() -> None:
    """It begins with the present status, even of a service that does not exist yet."""

    async def main() -> list[int]:
        service = Service()
        watch = asyncio.create_task(service.ask("Watch", "shard/2"))
        heard = [await service.sent.get()]
        for replicas in ([ReplicaCondition(2, True, "")], [ReplicaCondition(2, False, "")], []):
            service.report(*replicas)
            heard.append(await service.sent.get())
            service.report(*replicas, ReplicaCondition(9, True, ""))
            await asyncio.sleep(0)  # the watch sees the change of another shard
        watch.cancel()
        return [health_pb2.HealthCheckResponse.FromString(data).status for data in heard]

    assert asyncio.run(main()) == [SERVICE_UNKNOWN, SERVING, NOT_SERVING, SERVICE_UNKNOWN]


def test_a_node_whose_shards_serve_is_ready_without_the_placement_group() -> None:
    """Unless it has no shards, or serves nobody because it lacks the rights."""
    placement = ReplicaCondition(1, False, "", is_placement=True)
    facts = GOOD._replace(replicas=(placement, *GOOD.replicas))

    assert assess(facts) == (True, True, ("the placement group has no leader confirmed by a majority",))
    assert not assess(facts._replace(knows_permissions=False)).ready
    assert not assess(facts._replace(replicas=(placement,))).ready
