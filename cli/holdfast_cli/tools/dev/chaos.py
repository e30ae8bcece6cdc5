"""`holdfast dev --chaos`: kills and pauses nodes, and splits and merges shards, by the harness's schedule.

Faults come one at a time, and the next one waits until the cluster serves again. So a majority is always up,
and a client that retries correctly has no failed call. Signals go only to the supervisor's own children.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from holdfast._admin import polling
from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast.errors import HoldfastError
from holdfast.v1 import placement_pb2 as pb

from holdfast_cli.output import count_text
from holdfast_cli.tools import fault_schedule

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast.v1.types_pb2 import Shard

    from holdfast_cli.tools.dev.supervisor import Supervisor

KINDS: Final = (*fault_schedule.KILLS, *fault_schedule.PAUSES, fault_schedule.RESHAPE)
TIMES: Final = fault_schedule.Times(length=60.0, interval=1.5, lead=0.5, tail=0.0)
"""The timing of one round of faults.

They begin early and follow closely, because many test suites take only seconds.
"""
HOLD_S: Final = 0.05
"""A pause long enough for a node to pass a write on, and far shorter than an election timeout."""
SHARDS_MAX: Final = 8
"""With this many shards, a merge is tried before a split."""
FIRST_SPLIT: Final = b"m"
"""The split key for a shard that has too few keys to have a middle."""
_ENDED: Final = (pb.Plan.PHASE_DONE, pb.Plan.PHASE_CANCELLED)


@dataclass
class Fault:
    """One fault that has begun. It ends when the whole cluster serves again.

    `wall` is its start in seconds since 1970. `begin_s` and `end_s` count from the start of fault injection.
    """

    what: str
    wall: float
    begin_s: float
    end_s: float | None = None

    def __str__(self) -> str:
        clock = time.strftime("%H:%M:%S", time.localtime(self.wall)) + f".{int(1000 * self.wall) % 1000:03}"
        lasted = "until the end" if self.end_s is None else f"for {self.end_s - self.begin_s:.1f} s"
        return f"{clock}  +{self.begin_s:.1f} s  {self.what}, {lasted}"


class Chaos:
    """Injects a seeded random sequence of faults into a dev cluster, and records them."""

    def __init__(self, seed: int, healed: Callable[[Fault], None]) -> None:
        """Creates a fault injector with this random seed. `healed` is called with each fault when it ends."""
        self.seed = seed
        self.faults: list[Fault] = []
        self._healed = healed
        self._began = 0.0

    async def run(self, processes: Supervisor, admin: Connection) -> None:
        """Injects faults until it is cancelled, and leaves no node paused."""
        self._began = time.monotonic()
        rng = random.Random(self.seed)
        while True:
            previous_end_s = 0.0
            for planned in fault_schedule.plan(rng, KINDS, TIMES):
                await asyncio.sleep(max(TIMES.lead, planned.begin_s - previous_end_s))
                previous_end_s = planned.end_s
                await processes.until_it_serves()
                with contextlib.suppress(HoldfastError):  # for example during an election; skip this fault
                    await self._inject(planned, processes, admin)

    def summary(self) -> str:
        """Returns a report of which faults were injected when, and how to repeat them."""
        if not self.faults:
            return (
                "chaos: the command ended before the first fault, so nothing was tested against one."
                " Let it run for half a minute"
            )
        heading = (
            f"chaos: {count_text(len(self.faults), 'fault')}; --seed {self.seed} plans the same faults again"
        )
        return "\n  ".join([heading, *map(str, self.faults)])

    async def _inject(
        self, planned: fault_schedule.Planned, processes: Supervisor, admin: Connection
    ) -> None:
        rng = random.Random(planned.seed)
        shards = (await admin.get_map(pb.GetMapRequest())).map.shards
        shards_of_users = [shard for shard in shards if shard.namespace != JOBS_NAMESPACE]
        if planned.name == fault_schedule.RESHAPE.name:
            await self._reshape(rng, shards_of_users, admin)
            return
        node = _choose_node(planned.name, rng, processes.node_ids, shards_of_users)
        led = sum(shard.leader == node for shard in shards_of_users)
        who = f"node {node} (leader of {count_text(led, 'shard')})" if led else f"node {node} (a follower)"
        is_kill = planned.name in {kind.name for kind in fault_schedule.KILLS}
        with self._recorded(f"{'killed' if is_kill else 'paused'} {who}"):
            try:
                await _pause_in_the_middle_of_calls(processes, node)
                async with processes.killed(node) if is_kill else contextlib.nullcontext():
                    await asyncio.sleep(planned.end_s - planned.begin_s)
            finally:
                processes.resume([node])
            await processes.until_it_serves()

    async def _reshape(self, rng: random.Random, shards: Sequence[Shard], admin: Connection) -> None:
        """Makes the first split or merge that the cluster accepts."""
        for request in _reshapings(rng, shards):
            try:
                if isinstance(request, pb.SplitShardRequest):
                    plan = (await admin.split_shard(request)).plan.id
                    what = f"split shard {request.group}"
                else:
                    plan = (await admin.merge_shards(request)).plan.id
                    what = f"merged shards {request.group} and {request.other}"
            except HoldfastError:
                continue
            with self._recorded(what) as fault:
                if await _final_phase(admin, plan) != pb.Plan.PHASE_DONE:
                    fault.what += " (the plan was cancelled)"
            return

    @contextlib.contextmanager
    def _recorded(self, what: str) -> Iterator[Fault]:
        fault = Fault(what, time.time(), time.monotonic() - self._began)
        self.faults.append(fault)
        yield fault
        fault.end_s = time.monotonic() - self._began
        self._healed(fault)


async def _pause_in_the_middle_of_calls(processes: Supervisor, node: int) -> None:
    """Pauses a node after it has passed its callers' writes on, and before it can answer them.

    These writes take effect, but their callers never learn it: the case that a careless retry gets wrong. The
    other nodes are held for a moment, so that the writes stay in that state long enough.
    """
    others = [other for other in processes.node_ids if other != node]
    processes.pause(others)
    try:
        await asyncio.sleep(HOLD_S)
        processes.pause([node])
    finally:
        processes.resume(others)
    await asyncio.sleep(HOLD_S)


def _choose_node(name: str, rng: random.Random, nodes: Sequence[int], shards: Sequence[Shard]) -> int:
    """Chooses the victim of a fault.

    As in the harness, "the leader" is the node that leads the most shards.
    """
    leaders = [shard.leader for shard in shards]
    leader = max(nodes, key=leaders.count)
    if name.endswith("-leader"):
        return leader
    return rng.choice([node for node in nodes if node != leader] if name.endswith("-follower") else nodes)


def _reshapings(
    rng: random.Random, shards: Sequence[Shard]
) -> list[pb.SplitShardRequest | pb.MergeShardsRequest]:
    """Returns the splits and merges to try, in order."""
    splits = [pb.SplitShardRequest(group=shard.group, middle=True) for shard in shards]
    merges = [
        pb.MergeShardsRequest(group=left.group, other=right.group)
        for left, right in itertools.pairwise(shards)
        if left.namespace == right.namespace
    ]
    rng.shuffle(splits)
    rng.shuffle(merges)
    last_resort = [pb.SplitShardRequest(group=shard.group, key=FIRST_SPLIT) for shard in shards]
    return [*splits, *merges, *last_resort] if len(shards) < SHARDS_MAX else [*merges, *splits]


async def _final_phase(admin: Connection, plan: int) -> int:
    request = pb.GetPlanRequest(id=plan)
    ended = await polling.poll(
        lambda: admin.get_plan(request), lambda response: response.plan.phase in _ENDED
    )
    return ended.plan.phase
