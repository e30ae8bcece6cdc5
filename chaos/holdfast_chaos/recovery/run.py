"""Runs one seed, in which a loaded cluster loses a majority and an operator recovers it.

    load and plans -> a survivor lags -> the failure -> a survivor restarts -> plan -> apply, and again
    -> every range serves -> a lost node returns -> the clients settle

Invariant: the operator gives up only the nodes that were killed for good.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import random
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from holdfast import HoldfastError

from holdfast_chaos.cluster.admin import CALL_ERRORS, ENDED
from holdfast_chaos.cluster.cluster import PLAIN_NODE, Cluster
from holdfast_chaos.cluster.holdfast_cli import run_cli
from holdfast_chaos.cluster.links import CLIENTS, between
from holdfast_chaos.cluster.node_process import NodeProcess, eventually
from holdfast_chaos.recovery.judge import Observed, result
from holdfast_chaos.recovery.users import SLOTS, Users
from holdfast_chaos.workloads.tasks import is_wanted, now_ms

RUN_S_MAX: Final = 240.0
WRITES: Final = 60
LOAD_S_MAX: Final = 10.0
"""The limits of the load phases before and during a lag, in acknowledged writes and in seconds."""
APPLY_S: Final = 0.05
"""The approximate duration of the steps of `apply`."""
MAJORITY_OF: Final = {(True, False): "shards", (False, True): "placement", (True, True): "both"}


class Choices(NamedTuple):
    """The parameters of a recovery run that are derived from its seed.

    `restart` kills a survivor before `plan`, and `interrupt` kills one during `apply`.
    """

    nodes: int
    lag: str
    restart: bool
    interrupt: bool


def choices_of(seed: int) -> Choices:
    """Derives the cluster size and the extra faults of a run from its seed."""
    rng = random.Random(seed)
    nodes, lag = rng.choice((3, 3, 5, 6, 7)), rng.choice(("", "", "cut", "cut", "paused"))
    return Choices(nodes, lag, rng.random() < 0.3, rng.random() < 0.3)


async def run_seed(
    seed: int, folder: Path, program: tuple[str, ...] = PLAIN_NODE, *, is_patient: bool = False
) -> dict[str, Any]:
    """Runs the recovery for one seed and returns its result line.

    The nodes' files and the operator's log stay in `folder`.
    """
    choices, seen = choices_of(seed), Observed()
    async with Cluster(folder, nodes=choices.nodes, splits=SLOTS[8::8], program=program) as cluster:
        await cluster.start(init=True)
        run = _Run(cluster, choices, seen, random.Random(f"faults {seed}"))
        try:
            async with asyncio.timeout(RUN_S_MAX):
                await run.perform(Users(cluster.endpoints, seen, random.Random(f"users {seed}")))
        except (HoldfastError, *CALL_ERRORS) as error:
            seen.failures.append(f"{run.step}: {error!r}")
    return {"seed": seed, **choices._asdict(), **run.details, **result(seen, is_patient=is_patient)}


class _Run:
    """The failure and the recovery for one seed.

    `step` describes the current activity for error messages, and `details` collects fields for the result
    line.
    """

    def __init__(self, cluster: Cluster, choices: Choices, seen: Observed, rng: random.Random) -> None:
        self.step = "start"
        self.details: dict[str, Any] = {}
        self._cluster, self._choices, self._seen, self._rng = cluster, choices, seen, rng
        self._lost: list[int] = []
        self._survivors: list[NodeProcess] = []

    async def perform(self, users: Users) -> None:
        await self._prepare()
        async with users.running():
            self.step = "destroy the majority"
            await self._destroy()
            if self._choices.restart:
                _restart(self._rng.choice(self._survivors))
            if not await self._recover():
                return
            self.step = "use every range"
            await users.use_every_range()
            self._seen.serves_s = round((now_ms() - self._seen.killed_ms) / 1000, 1)
            self.step = "start a lost node"
            node = self._cluster.nodes[self._rng.choice(self._lost)]
            await self._cluster.proxies[node.number].open()
            node.start()
            await eventually(lambda: not node.is_running, f"node {node.number} ends")
            if "was recovered without" not in node.log_tail():
                self._seen.failures.append(f"node {node.number} ended for another reason")
            self.step = "compare the clients with the cluster"
            await users.settle()

    async def _prepare(self) -> None:
        """Sets up the cluster and chooses the nodes to lose."""
        admin, rng, numbers = self._cluster.admin, self._rng, self._cluster.numbers
        await admin.pause_planner()
        await admin.stop_eviction()
        placement = await admin.placement_group()
        if free := sorted(set(numbers) - _nodes(placement)):  # it begins on the nodes of the first shard
            source = rng.choice(sorted(_nodes(placement)))
            while (await admin.placement_group()).group == placement.group:
                with suppress(*CALL_ERRORS):  # also if the move has begun, and its answer was lost
                    await admin.wait_for_plan((await admin.move(placement.group, source, free[-1])).id)
                await asyncio.sleep(0.1)
        placement, shards = await admin.placement_group(), await admin.shards()
        options: dict[str, list[tuple[int, ...]]] = {}
        for size in range(2, len(numbers) // 2 + 2):
            for lost in itertools.combinations(numbers, size):
                if kind := MAJORITY_OF.get((_hits(lost, shards), _hits(lost, [placement]))):
                    options.setdefault(kind, []).append(lost)
        self._lost = list(rng.choice(options[rng.choice(sorted(options))]))
        self._survivors = [node for node in self._cluster.nodes.values() if node.number not in self._lost]
        self.details["lost"] = self._lost

    # ---- the failure ----

    async def _destroy(self) -> None:
        cluster, rng = self._cluster, self._rng
        plans = [asyncio.create_task(self._reshape(random.Random(rng.random()))) for _ in range(2)]
        try:
            await self._load()
            if self._choices.lag:
                lagging = rng.choice(self._survivors)
                self._seen.lagging = lagging.number
                if self._choices.lag == "paused":
                    lagging.pause()
                else:
                    cluster.links.cut(between([lagging.number], [CLIENTS, *cluster.numbers]))
                await self._load()
            self.details["plan_open"] = await self._finds_open_plan()
            for number in self._lost:  # stop them all at once, since each kill waits for its process
                cluster.nodes[number].pause()
            self._seen.killed_ms = now_ms()
        finally:
            for task in plans:
                task.cancel()
        for number in self._lost:
            cluster.nodes[number].kill()
            await cluster.proxies[number].close()
        # A cut link holds what the lost nodes have sent, and would deliver it.
        for proxy in cluster.proxies.values():
            proxy.reset(of=lambda connection: connection.source in self._lost)
        cluster.links.heal()
        for node in self._survivors:
            node.resume()

    async def _load(self) -> None:
        enough, end_ms = len(self._seen.acknowledged()) + WRITES, now_ms() + 1000 * LOAD_S_MAX
        while len(self._seen.acknowledged()) < enough and now_ms() < end_ms:  # noqa: ASYNC110 - many tasks
            await asyncio.sleep(0.05)

    async def _finds_open_plan(self) -> bool:
        end_ms = now_ms() + 2000
        while now_ms() < end_ms:
            if await self._cluster.admin.for_node(self._lost[0]).open_plans():
                return True
            await asyncio.sleep(0.005)
        return False

    async def _reshape(self, rng: random.Random) -> None:
        """Keeps starting splits, merges and moves.

        No move changes whether some shard will lose its majority.
        """
        admin, lost = self._cluster.admin.for_node(self._lost[0]), set(self._lost)
        while is_wanted():
            await asyncio.sleep(rng.uniform(0, 0.2))
            with suppress(*CALL_ERRORS):
                shards = await admin.shards()
                shard, kind = rng.choice(shards), rng.choice(("split", "split", "split", "merge", "move"))
                start, end = shard.start.decode(), shard.end.decode()
                cuts = [slot for slot in SLOTS[1:] if start < slot and (not end or slot < end)]
                twins = [s for s in shards if end and s.start == shard.end and _nodes(s) == _nodes(shard)]
                moves = itertools.product(_nodes(shard), set(self._cluster.numbers) - _nodes(shard))
                changes = (0, 1) if _hits(self._lost, shards) else (0, -1)  # in the replicas to be lost
                allowed = sorted((old, new) for old, new in moves if (new in lost) - (old in lost) in changes)
                if kind == "merge" and twins:
                    plan = await admin.merge(shard.group, twins[0].group)
                elif kind == "move" and allowed:
                    plan = (await admin.move(shard.group, *rng.choice(allowed))).id
                elif cuts:
                    plan = await admin.split(shard.group, rng.choice(cuts).encode())
                else:
                    continue
                await admin.wait_for_phase(plan, ENDED, 1.0)

    # ---- the operator ----

    async def _recover(self) -> bool:
        """Repeats `plan` and `apply` until they succeed. Returns False if there was nothing to recover."""
        interruption = asyncio.create_task(self._interrupt())
        try:
            while True:
                if not any(map(_has_begun, self._survivors)):
                    plan = await self._plan()
                    if not plan["plan"]:
                        return False
                if await self._command(
                    "apply", plan["plan"], "--confirm-off", ",".join(map(str, self._lost))
                ):
                    break
                self.details["repeated"] = True
            await interruption
        finally:
            interruption.cancel()
        return True

    async def _plan(self) -> dict[str, Any]:
        """Repeats `recover plan` until all survivors have responded, and returns that plan."""
        plan: dict[str, Any] = {}
        while [node["node"] for node in plan.get("lost", ())] != self._lost:
            plan = await self._command("plan")
        self._seen.ranges = plan["ranges"]
        of_shards = not all(each["has_majority"] for each in plan["ranges"])
        self.details["majority_of"] = MAJORITY_OF.get((of_shards, plan["placement_lost"]))
        self.details["kept"] = plan["shards_kept"]
        return plan

    async def _command(self, *words: str) -> dict[str, Any]:
        """Runs `holdfast recover` against a random survivor.

        Returns the parsed output, or an empty dict if the command failed.
        """
        words = ("recover", *words, "--endpoints", self._rng.choice(self._survivors).spec.address)
        self.step = " ".join(words)
        status, output = await run_cli(*words, "-o", "json")
        with (self._cluster.home / "operator.log").open("a", encoding="utf-8") as log:
            after_ms = now_ms() - self._seen.killed_ms
            log.write(f"{after_ms:+.0f} ms: {self.step}: exit code {status}\n{output.decode()}\n")
        return {} if status else dict(json.loads(output))

    async def _interrupt(self) -> None:
        if self._choices.interrupt:
            node, after_s = self._rng.choice(self._survivors), self._rng.uniform(0, APPLY_S)
            while not _has_begun(node):  # noqa: ASYNC110 - another process' state
                await asyncio.sleep(0.002)
            await asyncio.sleep(after_s)
            _restart(node)


def _nodes(group: Any) -> set[int]:
    return {replica.node for replica in group.replicas}


def _hits(lost: Sequence[int], groups: Sequence[Any]) -> bool:
    """Returns whether losing these nodes leaves any of the groups without a majority."""
    return any(2 * len(_nodes(group).difference(lost)) <= len(group.replicas) for group in groups)


def _has_begun(node: NodeProcess) -> bool:
    """Returns whether the node has taken the first step of a recovery."""
    return (node.spec.data / "recovery").exists()


def _restart(node: NodeProcess) -> None:
    node.kill()
    node.start()
