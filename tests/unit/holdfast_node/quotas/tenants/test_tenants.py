"""The tenants of three nodes and their placement leader, in simulated time."""

from __future__ import annotations

import asyncio
import itertools
import math
import random
from collections import Counter

import pytest
from holdfast_node.cache.op import DELETE, GET, PUT, TOUCH, Op
from holdfast_node.namespace_limits import NO_LIMITS, Limits
from holdfast_node.placement import node_messages
from holdfast_node.placement.policies.shares import slices_for
from holdfast_node.quotas.tenants.queue import (
    CALL_COST,
    CHUNK_COST,
    GIVING_WAY_COST,
    GIVING_WAY_COST_PER_S,
    IN_PROGRESS_COST,
    LIMIT_WAIT_S,
    REST_FACTOR,
    Work,
)
from holdfast_node.quotas.tenants.rates import UPKEEP_PER_S_MIN, UPKEEP_PER_S_WITHOUT_LIMIT, Upkeep
from holdfast_node.quotas.tenants.tenants import ACTIVE_S, Tenants
from holdfast_node.requests.arrivals import REFUSAL_S

from tests import counted_time

ANSWER_S = 0.003


def now():
    return asyncio.get_running_loop().time()


class Cluster:
    """Nodes that report as real ones do. has_leader: their reports are answered."""

    def __init__(self, **limits):
        self.limits = {"a": Limits(**limits), "b": NO_LIMITS}
        self.nodes = [Tenants(now, self.limits.__contains__) for _ in range(3)]
        self.has_leader = True
        self.started = []  # time, node, operations
        self.refusals = []
        self._usages = {}
        self._tasks = []
        loop = asyncio.get_running_loop()
        for number, node in enumerate(self.nodes):
            node.follow(self.limits, 3)
            node.report_soon = lambda number=number: loop.call_later(0.002, self._report, number)
            loop.call_later(0.17 * number, self._report_regularly, number)

    def _report_regularly(self, number):
        asyncio.get_running_loop().call_later(0.5, self._report_regularly, number)
        self._report(number)

    def _report(self, number):
        report = node_messages.Report(1, 1, (), usage=self.nodes[number].usage())
        self._usages[number] = node_messages.decode(node_messages.encode(report)).usage
        if self.has_leader and report.usage:
            answer = node_messages.encode(slices_for(number, self._usages, self.limits.get))
            self.nodes[number].apply_slices(node_messages.decode(answer))

    def send(self, node, count=1, kind=PUT, size=1, name="a", answer_s=ANSWER_S, timeout_s=5.0):
        frame = Frame(self, node, self.nodes[node].of(name), count, (kind, size, answer_s), timeout_s)
        frame.tenant.queue.enter(frame, may_go_first=count == 1)
        return frame

    def load(self, node, *, callers=0, per_s=0.0, **what):
        """Callers that ignore refusals, or requests at random moments. Returns the function that ends it."""

        async def closed():
            while True:
                await self.send(node, **what).done.wait()

        async def steady():
            moments = random.Random(node)
            while True:
                self.send(node, **what)
                await asyncio.sleep(moments.expovariate(per_s))

        tasks = [asyncio.create_task(closed()) for _ in range(callers)] or [asyncio.create_task(steady())]
        self._tasks += tasks
        return lambda: [task.cancel() for task in tasks]

    async def rate(self, seconds, node=None):
        """The operations a second that start from now on."""
        self.started.clear()
        await asyncio.sleep(seconds)
        return sum(count for _, at, count in self.started if node in (None, at)) / seconds


class Frame(Work):
    """Equal operations. size: of the value that each writes or returns."""

    problem = None

    def __init__(self, cluster, node, tenant, count, how, timeout_s):
        super().__init__(count, 0, now(), now() + timeout_s)
        self.cluster, self.node, self.tenant, self.left = cluster, node, tenant, count
        self.kind, self.size, self.answer_s = how
        self.done = asyncio.Event()
        self.in_progress = self.taken = 0

    def is_over(self):
        return not self.left

    def upkeep(self):
        return {DELETE: Upkeep.DELETE, TOUCH: Upkeep.RENEWAL}.get(self.kind)

    def take(self, keys_max, bytes_max):
        value = bytes(self.size if self.kind == PUT else 0)
        self.taken = max(1, int(min(self.left, keys_max, bytes_max / max(1, len(value)))))
        return [Op(1, self.kind, b"", value=value)] * self.taken

    def start(self, chunk):
        self.left -= self.taken
        self.in_progress += self.taken
        self.cluster.started.append((now(), self.node, self.taken))
        asyncio.get_running_loop().call_later(self.answer_s, self._answer, chunk, self.taken)

    def _answer(self, piece, count):
        if self.kind == GET:
            self.tenant.rates.charge_answer(count * self.size, now())
        self.tenant.queue.end(piece)
        self.in_progress -= count
        if not (self.left or self.in_progress):
            self.done.set()

    def refuse(self, exc):
        count, self.left = self.left, 0
        self.problem = exc
        self.cluster.refusals.append(exc)
        delay_s = 0.001
        if self.unary:  # as in the gateway
            delay_s = min(self.tenant.queue.rest_until(REFUSAL_S) - now(), (self.deadline - now()) / 2)
        asyncio.get_running_loop().call_later(delay_s, self.done.set)
        return count


def simulated(test):
    """Runs an asynchronous test, whose only argument may be `case`."""

    def with_case(case):
        counted_time.run(test(case))

    def plain():
        counted_time.run(test())

    runner = with_case if test.__code__.co_argcount else plain
    runner.__doc__, runner.__name__ = test.__doc__, test.__name__
    return runner


@pytest.mark.slow
@pytest.mark.parametrize(
    "case",
    [
        [{"callers": 8}],
        [{"callers": 1}] * 3,
        [{"callers": 4, "count": 4096}] * 3,
        [{"per_s": 20, "count": 100}, {"per_s": 10}, {"per_s": 40}],
        [{"per_s": 20, "count": 100}, {"per_s": 1, "count": 20}],
    ],
    ids=["one node", "single callers", "large frames", "light nodes", "bursts"],
)
@simulated
async def test_the_sum_over_all_nodes_is_the_limit(case):
    """Within 10 %, in the first ten seconds and in the next."""
    cluster = Cluster(operations_per_s=200)
    for node, load in enumerate(case):
        cluster.load(node, **load)

    assert [await cluster.rate(10), await cluster.rate(10)] == [pytest.approx(200, rel=0.1)] * 2


@pytest.mark.slow
@pytest.mark.parametrize("case", [PUT, GET])
@simulated
async def test_bytes_are_limited_whether_written_or_read(case):
    """Also if thousands of large reads arrive before the first one is answered."""
    cluster = Cluster(bytes_per_s=1_000_000)
    for node in range(2):
        cluster.load(node, callers=16, count=128, kind=case, size=20_000)

    assert 20_000 * await cluster.rate(10) == pytest.approx(1_000_000, rel=0.1)
    assert "namespace a is at its limit of 1000000 bytes a second" in cluster.refusals[0].message


@pytest.mark.slow
@simulated
async def test_slices_follow_the_tenant_and_stay_without_a_leader():
    """A node that has no slice then uses an equal part."""
    cluster = Cluster(operations_per_s=300)
    stop = cluster.load(0, callers=4)
    await asyncio.sleep(3)
    stop()
    cluster.load(1, callers=4)
    await asyncio.sleep(2)
    assert await cluster.rate(1) == pytest.approx(300, rel=0.1)

    cluster.has_leader = False
    cluster.load(2, callers=4)
    assert await cluster.rate(5, node=1) == pytest.approx(300, rel=0.1)
    assert await cluster.rate(2, node=2) == pytest.approx(100, rel=0.1)


@pytest.mark.slow
@simulated
async def test_a_slice_of_nothing_does_not_outlive_the_placement_leader():
    """The node was active without demand. Then the clients come, and no report is answered any more."""
    cluster = Cluster(operations_per_s=300)
    stop = cluster.load(0, callers=4)
    for _ in range(30):
        cluster.nodes[1].of("a")
        await asyncio.sleep(0.1)
    stop()
    cluster.has_leader = False
    cluster.load(1, callers=4)
    await asyncio.sleep(ACTIVE_S + 1)

    assert await cluster.rate(5) == pytest.approx(100, rel=0.1)


@simulated
async def test_renewals_pass_the_flood_of_a_tenant_without_limits():
    """A lone one goes first. One that has to wait is not refused with the others."""
    cluster = Cluster()
    cluster.nodes[0].of("b")
    cluster.send(0, count=1_000_000, timeout_s=0.2)
    assert cluster.send(0, kind=TOUCH).left == 0

    await cluster.send(0, count=2, kind=TOUCH, timeout_s=0.2).done.wait()
    assert len(cluster.refusals) == 1


@pytest.mark.slow
@simulated
async def test_deletes_that_pass_the_bytes_are_bounded():
    """Also without a limit on operations."""
    cluster = Cluster(bytes_per_s=1024)
    cluster.send(0, size=1_000_000)
    cluster.load(0, callers=20, count=1000, kind=DELETE)
    await asyncio.sleep(1)

    assert await cluster.rate(2) == pytest.approx(UPKEEP_PER_S_WITHOUT_LIMIT, rel=0.1)


@simulated
async def test_a_request_with_a_short_timeout_is_refused_in_time_behind_a_flood():
    """The patient ones before it go on."""
    cluster = Cluster()
    cluster.nodes[0].of("b")
    flood = cluster.send(0, count=200_000)
    await cluster.send(0, timeout_s=0.1).done.wait()
    assert now() < 0.1

    await flood.done.wait()
    assert len(cluster.refusals) == 1


@pytest.mark.slow
@pytest.mark.parametrize("case", [0, 1], ids=["same node", "another node"])
@simulated
async def test_a_flood_gives_way_to_light_traffic_while_it_lasts(case):
    """A rare request does not slow it down for long."""
    cluster = Cluster()
    stop = cluster.load(case, per_s=50, name="b")
    await asyncio.sleep(0.6)
    cluster.load(0, callers=4, count=1024)
    await asyncio.sleep(0.1)
    paced = GIVING_WAY_COST_PER_S * CHUNK_COST / (CHUNK_COST + CALL_COST)
    assert await cluster.rate(0.5) == pytest.approx(paced, rel=0.1)

    stop()
    await asyncio.sleep(1.6)
    assert cluster.nodes[0].of("a").is_shared
    assert await cluster.rate(0.1) == pytest.approx(IN_PROGRESS_COST / ANSWER_S, rel=0.1)


@simulated
async def test_reads_give_way_less_than_writes():
    """They cost a node less."""
    cluster = Cluster()
    cluster.load(0, per_s=50, name="b")
    await asyncio.sleep(0.6)
    cluster.load(0, callers=4, count=1024, kind=GET)
    await asyncio.sleep(0.1)

    assert await cluster.rate(0.5) > 1.5 * GIVING_WAY_COST_PER_S


@simulated
async def test_a_flood_of_deletes_is_bounded_and_stops_no_renewal():
    """Renewals go ahead of what waits."""
    cluster = Cluster(operations_per_s=10)
    cluster.load(0, callers=20, count=100, kind=DELETE)
    await asyncio.sleep(1)

    assert await cluster.rate(4) == pytest.approx(10 + UPKEEP_PER_S_MIN, rel=0.1)
    assert [cluster.send(0, kind=TOUCH).left for _ in range(5)] == [0] * 5


@simulated
async def test_a_short_timeout_request_is_refused_in_time_behind_long_timeout_ones():
    """The refusal names the time that the debt takes."""
    cluster = Cluster(bytes_per_s=1024)
    cluster.send(0, size=102_400)
    cluster.send(0)
    await cluster.send(0, timeout_s=0.1).done.wait()

    assert now() < 0.1 < LIMIT_WAIT_S
    assert cluster.refusals[-1].retry_after_ms == pytest.approx(100_000, rel=0.01)


async def stub_put(cluster, nodes, size):
    """Retries as gRPC does with service_config.json. Returns how it has ended."""
    deadline = now() + 10
    for _ in range(5):
        if now() >= deadline:
            return "late"
        call = cluster.send(next(nodes), size=size, timeout_s=deadline - now())
        call.unary = Op(1, PUT, b"", value=bytes(size))
        await call.done.wait()
        if call.problem is None:
            return "ok"
        await asyncio.sleep(call.problem.retry_after_ms / 1000)
    return "refused"


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize(
    ("limits", "count"),
    [({"operations_per_s": 5}, 45), ({"operations_per_s": 100}, 900), ({"bytes_per_s": 35_000}, 315)],
)
def test_a_burst_of_stubs_gets_through_a_limit_within_five_attempts(limits, count, nodes):
    """It needs 9 of their 10 seconds."""

    async def burst():
        cluster, in_turn = Cluster(**limits), itertools.cycle(range(nodes))
        ends = await asyncio.gather(*(stub_put(cluster, in_turn, 1000) for _ in range(count)))
        assert Counter(ends) == {"ok": count}

    random.seed(1)
    counted_time.run(burst())


@pytest.mark.slow
@simulated
async def test_a_burst_beyond_a_limit_uses_it_up_and_is_mostly_refused_in_time():
    """DEADLINE_EXCEEDED would hide both the cause and that the write was refused."""
    random.seed(1)
    cluster, in_turn = Cluster(operations_per_s=10), itertools.cycle(range(3))

    ends = Counter(await asyncio.gather(*(stub_put(cluster, in_turn, 1) for _ in range(300))))

    assert ends["ok"] >= 90, ends
    assert ends["late"] <= 30, ends


@simulated
async def test_little_is_in_progress_while_another_namespace_is_active_anywhere():
    """That one starts at once. Alone again, a namespace needs no queue."""
    cluster = Cluster()
    assert not cluster.nodes[0].of("a").queue.is_needed
    cluster.nodes[0].of("unknown")
    assert not cluster.nodes[0].of("a").queue.is_needed
    cluster.nodes[1].of("b")
    await asyncio.sleep(0.6)

    flood = cluster.send(0, count=4096)
    await asyncio.sleep(ANSWER_S / 2)
    assert flood.in_progress == IN_PROGRESS_COST
    assert cluster.send(0, name="b").in_progress == 1
    await asyncio.sleep(3 * ANSWER_S)
    assert 0 < flood.in_progress <= GIVING_WAY_COST
    await flood.done.wait()
    assert max(count for *_, count in cluster.started) == CHUNK_COST

    await asyncio.sleep(2 * ACTIVE_S)
    assert not cluster.nodes[0].of("a").queue.is_needed


@simulated
async def test_little_is_in_progress_also_if_all_answers_are_slow():
    """A node that is short of CPU or has a slow disk must not be given more for that."""
    cluster = Cluster()
    cluster.load(0, per_s=50, name="b")
    await asyncio.sleep(0.1)
    flood = cluster.send(0, count=100_000, answer_s=0.1, timeout_s=60)
    await asyncio.sleep(2)

    assert 0 < flood.in_progress <= GIVING_WAY_COST


@simulated
async def test_single_calls_that_give_way_count_with_the_cost_of_a_call():
    """As many of them as keys of a frame would keep the node busy for five times as long."""
    cluster = Cluster()
    cluster.load(0, per_s=50, name="b")
    await asyncio.sleep(0.1)

    calls = [cluster.send(0, answer_s=0.015) for _ in range(1000)]
    await asyncio.sleep(0.05)

    assert 0 < sum(call.in_progress for call in calls) <= GIVING_WAY_COST / (1 + CALL_COST) + 1


@simulated
async def test_a_shard_that_does_not_answer_does_not_stop_its_namespace():
    """What cannot start in half of its time is refused."""
    cluster = Cluster()
    cluster.nodes[0].of("b")
    cluster.send(0, count=1000, answer_s=math.pi)
    await cluster.send(0).done.wait()
    assert (now() < 0.2, cluster.refusals) == (True, [])

    await cluster.send(0, count=40_960, answer_s=math.pi, timeout_s=0.2).done.wait()
    assert "more than its share" in cluster.refusals[0].message
    assert "half of its timeout" in cluster.refusals[0].message


@simulated
async def test_pauses_after_refusals_accumulate():
    """So more connections buy a tenant no more refusals."""
    queue = Cluster().nodes[0].of("a").queue

    assert [queue.rest_until(0.001) for _ in range(10)][-1] == pytest.approx(0.01 * REST_FACTOR)


@pytest.mark.slow
@pytest.mark.parametrize("case", [(1, True), (3, True), (1, False)])
@simulated
async def test_watches_that_open_at_once_keep_the_limit(case):
    """One node can use all of it, also without a placement leader."""
    cluster = Cluster(watches=30)
    nodes, cluster.has_leader = case

    async def opens(node):
        watches = cluster.nodes[node].of("a").watches
        await watches.wait_for_count()
        if watches.refusal(0):
            return False
        watches.open()
        return True

    assert 30 <= sum(await asyncio.gather(*(opens(n % nodes) for n in range(200)))) < 30 + nodes
    assert cluster.nodes[0].of("a").watches.refusal(resumes_in_shards=1) is None


def test_the_leases_of_jobs_slow_no_other_namespace():
    """A namespace beside them passes no queue, while they take turns with it."""
    tenants = Tenants(lambda: 0.0, lambda _: True)
    busy, jobs = tenants.of("busy"), tenants.of("holdfast.jobs")

    assert (busy.queue.is_needed, tenants.is_shared, jobs.queue.is_needed) == (False, False, True)
