"""Three nodes and some workers, for a run whose only faults are kills."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

import holdfast
from holdfast import HoldfastError
from holdfast._admin.jobs import Jobs

from holdfast_chaos.cluster import layout
from holdfast_chaos.cluster.admin import CALL_ERRORS
from holdfast_chaos.cluster.cluster import Cluster
from holdfast_chaos.cluster.holdfast_cli import CommandFailedError, checked_cli
from holdfast_chaos.cluster.node_process import NodeEndedError, NodeProcess
from holdfast_chaos.cluster.worker_process import WorkerProcess

NAMESPACE: Final = "fleet"
CALLS_AT_ONCE: Final = 128
STALL_S_MAX: Final = 60.0
"""The time without progress after which a step counts as failed."""


class Programs(NamedTuple):
    """Python arguments that run a node, and the command line of a worker."""

    node: tuple[str, ...]
    worker: tuple[str, ...]


class _DirectCluster(Cluster):
    """A cluster without proxies, which would compete with the devices for the harness's event loop."""

    def __init__(self, home: Path, program: tuple[str, ...], release: str) -> None:
        super().__init__(home, program=program, release=release)
        self.proxies.clear()

    def _node_specs(self, count: int) -> tuple[layout.NodeSpec, ...]:
        specs = super()._node_specs(count)
        return tuple(spec._replace(proxy=spec.port, public_host=spec.host) for spec in specs)


class Stage(NamedTuple):
    """A running cluster, its workers, and a client connected to `NAMESPACE`."""

    cluster: Cluster
    workers: Sequence[WorkerProcess]
    client: holdfast.Client

    async def command(self, *words: str) -> str:
        """Runs a `holdfast` command in `NAMESPACE` and returns its output.

        Raises CommandFailedError if the command fails.
        """
        where = ("-n", NAMESPACE, "--endpoints", self.cluster.endpoints, "--timeout", "30s")
        return (await checked_cli(*words, *where)).stdout

    async def holder(self, job: str, namespace: str = NAMESPACE) -> WorkerProcess | None:
        """Waits until a worker runs the job and returns that worker, or None if the job is done."""
        async with asyncio.timeout(STALL_S_MAX):
            while True:
                # The client may not know the namespace of jobs yet, and then finds no job.
                if entry := await patiently(lambda: Jobs(self.client).get(namespace, job)):
                    holding = (each for each in self.workers if entry.holder.endswith(f":{each.pid}"))
                    if (worker := next(holding, None)) or entry.phase == "done":
                        return worker
                await asyncio.sleep(0.2)

    async def leader(self) -> NodeProcess:
        """Returns the node that leads the most shards."""
        return self.cluster.nodes[await self.cluster.most_leading()]


@asynccontextmanager
async def staged(
    folder: Path,
    programs: Programs,
    failures: list[str],
    *,
    workers: int,
    destinations: Mapping[str, Mapping[str, object]],
    release: str = "",
) -> AsyncIterator[Stage]:
    """Starts a cluster with workers and a client, and stops them when the block ends.

    With `release`, the nodes and the workers start as that version or commit.

    If a step inside the block fails, its error is appended to `failures` instead of being raised.
    """
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(_DirectCluster(folder, programs.node, release))
        await cluster.start(init=True)
        environment = {"HOLDFAST_ENDPOINTS": cluster.endpoints}
        started = [
            WorkerProcess(number, folder, destinations, environment, command=programs.worker)
            for number in range(1, workers + 1)
        ]
        for worker in started:
            worker.release = cluster.release
            worker.start()
            stack.callback(worker.kill)
        create = f"namespace create {NAMESPACE} --hashed --noevict --shards 3 --timeout 30s"
        await checked_cli(*create.split(), environment=environment)
        connection = holdfast.connect(cluster.endpoints, namespace=NAMESPACE, timeout_s=30)
        client = await stack.enter_async_context(connection)
        try:
            yield Stage(cluster, started, client)
        except* (CommandFailedError, NodeEndedError, *CALL_ERRORS) as problems:
            failures += [f"{type(error).__name__}: {error}" for error in _leaves(problems)]


def _leaves(error: BaseException) -> list[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        return [leaf for inner in error.exceptions for leaf in _leaves(inner)]
    return [error]


async def restart(*processes: NodeProcess, after_s: float = 1.0) -> None:
    """Kills the processes, restarts them after `after_s`, and waits until they are ready."""
    for process in processes:
        if not process.kill():
            raise NodeEndedError(f"{process.role} {process.number} ended by itself: {process.log_tail()}")
    await asyncio.sleep(after_s)
    for process in processes:
        process.start()
    for process in processes:
        await process.ready()


async def patiently[T](call: Callable[[], Awaitable[T]]) -> T:
    """Retries an idempotent call up to three times, for example to get through an election."""
    for _ in range(3):
        with suppress(HoldfastError):
            return await call()
        await asyncio.sleep(1)
    return await call()


async def for_each[T](items: Iterable[T], act: Callable[[T], Awaitable[object]]) -> None:
    """Calls `act` on every item, with up to `CALLS_AT_ONCE` calls in flight."""
    waiting = iter(items)

    async def work() -> None:
        for item in waiting:
            await act(item)

    async with asyncio.TaskGroup() as tasks:
        for _ in range(CALLS_AT_ONCE):
            tasks.create_task(work())


async def until(count: Callable[[], int], goal: int, what: str) -> None:
    """Waits for a count to reach its goal. Raises TimeoutError if it stalls."""
    clock = asyncio.get_running_loop().time
    last, since = count(), clock()
    while (now := count()) < goal:
        if now != last:
            last, since = now, clock()
        elif clock() > since + STALL_S_MAX:
            raise TimeoutError(f"{what}: {now} of {goal}, and no more for {STALL_S_MAX:g} s")
        await asyncio.sleep(0.05)
