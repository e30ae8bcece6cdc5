"""All clients of a run, which share a request rate and read every object at the end.

A task whose operation takes long sends fewer requests and does not catch up later. Otherwise a burst after
each fault would hide how the cluster recovers. Each task of a client uses one part of the key space, so a
shard that does not respond blocks only the tasks of its own part.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from collections.abc import Callable
from typing import Final

import holdfast

from holdfast_chaos.plan.generator import Generator, Request
from holdfast_chaos.plan.keyspace import PARTS
from holdfast_chaos.workloads.client import TIMEOUT_S, Connect, WorkloadClient
from holdfast_chaos.workloads.recorder import Recorder

FINAL_ATTEMPTS: Final = 20
FINAL_PAUSE_S: Final = 0.25


class ClientPool:
    def __init__(
        self,
        endpoints: str,
        recorder: Recorder,
        generator: Generator,
        *,
        clients: int,
        in_flight: int,
        rate: float,
        groups_are_fixed: bool,
        rng: random.Random,
        timeout_s: float = TIMEOUT_S,
        connect: Connect = holdfast.connect,
    ) -> None:
        """Creates the clients, each with `in_flight` tasks, which together send `rate` requests a second.

        `groups_are_fixed` tells them that the shards will not change during the run.
        """
        self._recorder = recorder
        self._generator = generator
        self._interval_s = clients * in_flight / rate
        self._rng = rng
        numbers = itertools.count(clients + 1)
        self.clients = [
            WorkloadClient(
                slot,
                endpoints,
                recorder,
                generator,
                groups_are_fixed=groups_are_fixed,
                fresh_number=lambda: next(numbers),
                in_flight=in_flight,
                timeout_s=timeout_s,
                connect=connect,
            )
            for slot in range(1, clients + 1)
        ]

    async def open(self) -> None:
        """Connects all clients."""
        await asyncio.gather(*(client.open() for client in self.clients))

    async def run(self, is_over: Callable[[], bool]) -> None:
        """Sends requests until `is_over` returns True."""
        await asyncio.gather(
            *(self._send_requests(client, task_index, is_over) for client, task_index in self._client_tasks)
        )

    @property
    def _client_tasks(self) -> list[tuple[WorkloadClient, int]]:
        """A (client, task index) pair for each concurrent task of each client."""
        return [(client, task_index) for client in self.clients for task_index in range(len(client.numbers))]

    async def _send_requests(
        self, client: WorkloadClient, task_index: int, is_over: Callable[[], bool]
    ) -> None:
        part = (client.slot + task_index) % PARTS
        due = self._recorder.now_s + self._rng.random() * self._interval_s
        while not is_over():
            now = self._recorder.now_s
            if now < due:
                await asyncio.sleep(due - now)
                continue
            request = self._generator.next(client.slot, part)
            if request.f == "token":
                self._pass_token(request)
                continue
            await client.execute(request, task_index)
            if not request.in_burst:
                due = max(due, self._recorder.now_s - self._interval_s) + self._interval_s

    def _pass_token(self, request: Request) -> None:
        source, target = (self.clients[request.value[end] - 1] for end in ("from", "to"))
        if source is not target:
            target.merge_token(source)

    async def read_finally(self) -> None:
        """Reads every object after healing, with retries. All clients share the reads."""
        requests = list(self._generator.final())
        tasks = self._client_tasks
        await asyncio.gather(
            *(
                self._read(client, task_index, requests[at :: len(tasks)])
                for at, (client, task_index) in enumerate(tasks)
            )
        )

    async def _read(self, client: WorkloadClient, task_index: int, requests: list[Request]) -> None:
        for request in requests:
            for _ in range(FINAL_ATTEMPTS):
                if await client.execute(request, task_index):
                    break
                await asyncio.sleep(FINAL_PAUSE_S)

    async def close(self) -> None:
        """Closes all clients."""
        await asyncio.gather(*(client.close() for client in self.clients), return_exceptions=True)

    def __repr__(self) -> str:
        return f"<ClientPool of {len(self.clients)}, one asks every {self._interval_s:.3f} s>"
