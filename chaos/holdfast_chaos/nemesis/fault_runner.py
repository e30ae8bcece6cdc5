"""Executes the schedule of faults: starts each at its time, notes it in the record, and heals it.

`checkers/availability.py` describes the notes of a fault: its start, its proofs and its healing, under one
id. If a fault fails, for example because the cluster does not come back, its error is noted and no further
fault starts: their results would mean nothing. Active faults are healed first. A fault that finds its node
already down has no proof.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from holdfast_cli.tools.fault_schedule import Planned

from holdfast_chaos.cluster.admin import LostPlanError
from holdfast_chaos.cluster.cluster import Cluster
from holdfast_chaos.cluster.control_client import NoControlError
from holdfast_chaos.cluster.node_process import NodeEndedError
from holdfast_chaos.nemesis.fault_context import CrashableClient, FaultContext, Nemesis, ServedDamageError
from holdfast_chaos.plan.schedule import KINDS
from holdfast_chaos.workloads.recorder import Recorder

PROOFS_MAX: Final = 20
"""The maximum number of proofs recorded per fault. A repeating fault proves each repetition."""


class FaultRunner:
    """Runs scheduled faults against a cluster."""

    def __init__(
        self,
        cluster: Cluster,
        recorder: Recorder,
        clients: list[CrashableClient],
        nemeses: Mapping[str, Nemesis],
        rest_s: float = 0.0,
    ) -> None:
        """Creates a runner that looks up each planned fault by name in `nemeses`.

        `rest_s` is the minimum quiet time before a fault that overlaps no earlier one.
        """
        self._cluster = cluster
        self._recorder = recorder
        self._clients = clients
        self._nemeses = nemeses
        self._rest_s = rest_s
        self._under_way = 0
        self.errors: list[str] = []

    async def run(self, plan: Sequence[Planned]) -> None:
        """Runs the whole schedule."""
        under_way: dict[asyncio.Task[None], str] = {}
        # On a busy machine the clients start late, and a run without operations before its faults is void.
        earliest_s = self._recorder.now_s + (plan[0].begin_s / 2 if plan else 0.0)
        async with asyncio.TaskGroup() as group:
            for number, fault in enumerate(plan, 1):
                await asyncio.sleep(max(0.0, max(fault.begin_s, earliest_s) - self._recorder.now_s))
                # If healing takes longer than planned, the next faults are delayed too.
                beside = sum(earlier.end_s > fault.begin_s for earlier in plan[: number - 1])
                while len(under_way) > beside or fault.name in under_way.values():
                    done, _ = await asyncio.wait(under_way, return_when=asyncio.FIRST_COMPLETED)
                    for task in done:
                        del under_way[task]
                if number > 1 and not beside:
                    await asyncio.sleep(self._rest_s)  # otherwise the recovery could not be observed
                if self.errors:
                    break
                under_way[group.create_task(self._run_fault(number, fault))] = fault.name

    async def _run_fault(self, number: int, fault: Planned) -> None:
        proof_count = 0

        def note(phase: str, **fields: Any) -> None:
            self._recorder.note("fault", {"id": number, "name": fault.name, "phase": phase, **fields})

        def proof(text: str) -> None:
            nonlocal proof_count
            proof_count += 1
            if proof_count <= PROOFS_MAX:
                note("proof", text=text)

        # Two concurrent minority faults may together take away a majority.
        self._under_way += 1
        note("begin", minority=KINDS[fault.name].is_minority and self._under_way == 1)
        rng = random.Random(fault.seed)
        seconds = fault.end_s - fault.begin_s
        context = FaultContext(self._cluster, rng, self._clients, seconds, proof, self._recorder.note)
        try:
            with suppress(NoControlError):
                await self._nemeses[fault.name](context)
        except Exception as error:  # noqa: BLE001 - it is noted, and the run is not valid
            self.errors.append(f"{fault.name}: {error}")
            note("error", kind=_kind(error), text=f"{type(error).__name__}: {error}")
        finally:
            self._under_way -= 1
            note("healed")


def expected_end_s(plan: Sequence[Planned], rest_s: float) -> float:
    """Returns the time at which `FaultRunner.run` would end if healing were instant.

    This can be later than the end of the plan, which does not include the rests between faults.
    """
    now_s = 0.0
    ends_s: list[float] = []
    for number, fault in enumerate(plan):
        beside = sum(earlier.end_s > fault.begin_s for earlier in plan[:number])
        awaited_s = sorted(ends_s)[: number - beside]
        now_s = max([now_s, fault.begin_s, *awaited_s])
        if number and not beside:
            now_s += rest_s
        ends_s.append(now_s + fault.end_s - fault.begin_s)
    return max(ends_s, default=0.0)


def _kind(error: Exception) -> str:
    """Classifies an error as one of the kinds that `checkers/completion.py` knows."""
    if isinstance(error, ServedDamageError):
        return "served"
    if isinstance(error, LostPlanError):
        return "lost"
    if isinstance(error, TimeoutError):
        return "timeout"
    return "stuck" if isinstance(error, NodeEndedError) else "nemesis"
