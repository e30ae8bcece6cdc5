"""Runs every case with every client on every route, and prints the matrix. Exit status 1: a cell failed."""

from __future__ import annotations

import argparse
import asyncio
import shutil
import sys
import tempfile
import traceback
from contextlib import AsyncExitStack, ExitStack, closing
from pathlib import Path

from holdfast_chaos.cluster import releases

from tests.certificates import Certificates, variables
from tests.conformance import cases
from tests.conformance.clients import Route, Unable
from tests.conformance.programs import CLIENTS
from tests.conformance.proxies import proxy
from tests.integration.example_programs import Missing
from tests.integration.process_cluster import ProcessCluster
from tests.release import released

ROUTES = ("direct", "tls", "nginx", "haproxy")
CASES = {case.__name__: case for case in (*cases.ALONE, *cases.TOGETHER)}
CASE_S, TOGETHER_S = 20, 60
OK, UNABLE, FAILED = "ok", "-", "FAILED"


class Matrix:
    """The outcomes by client and route, and then by case. notes: why cells are not ok, or are missing."""

    def __init__(self) -> None:
        self.rows: dict[tuple[str, str], dict[str, str]] = {}
        self.notes: dict[str, None] = {}

    async def run(self, row: tuple[str, str], case, *arguments) -> str:
        outcome, name = OK, case.__name__
        try:
            await asyncio.wait_for(case(*arguments), CASE_S if case in cases.ALONE else TOGETHER_S)
        except Unable as why:
            outcome = UNABLE
            self.notes[f"{UNABLE} {name}: {why}"] = None
        except (AssertionError, TimeoutError) as error:
            outcome = FAILED
            frames = traceback.extract_tb((error.__cause__ or error).__traceback__)
            lines = [frame.line for frame in frames if frame.name == name]
            why = str(error)[:300] or "".join(lines)
            self.notes[f"{FAILED} {', '.join(row)}, {name}: {type(error).__name__}: {why}"] = None
        self.rows.setdefault(row, {})[name] = outcome
        return outcome

    async def run_together(self, clients: dict, case, cluster: ProcessCluster) -> None:
        """The event of the case happens when each client waits for it, or has ended."""
        arrived = {row: asyncio.Event() for row in clients}

        async def cause() -> None:
            for each in arrived.values():
                await each.wait()
            await cases.TOGETHER[case](cluster)

        async def take_part(row) -> None:
            async def event() -> None:
                arrived[row].set()
                await asyncio.shield(caused)

            await self.run(row, case, clients[row], event)
            arrived[row].set()

        caused = asyncio.create_task(cause())
        await asyncio.gather(caused, *map(take_part, clients))

    def __str__(self) -> str:
        names = next(iter(self.rows.values()), {})
        lines = [("client", "route", *names), *((*row, *cells.values()) for row, cells in self.rows.items())]
        widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
        table = ("  ".join(map(str.ljust, line, widths, strict=False)).rstrip() for line in lines)
        return "\n".join((*table, "", *sorted(self.notes)))


def _started(home: Path, certificates: Certificates, release: str | None, stack: ExitStack) -> ProcessCluster:
    """Three nodes that take both TLS and plaintext."""
    certificate = certificates.client("holdfast-node", hosts=("127.0.0.1", "localhost"))
    files = dict(zip(("ca_file", "cert_file", "key_file"), certificate, strict=False))
    environment = variables({**files, "mode": "prefer"})
    if release:
        environment |= released.environment(release)
    cluster = stack.enter_context(closing(ProcessCluster(home, environment=environment)))
    cluster.start(init=True)
    cluster.leader()
    return cluster


async def _fill(matrix: Matrix, wanted: argparse.Namespace, home: Path, stack: ExitStack) -> None:
    commands, routes = {}, {}
    for name in wanted.clients:
        (home / name).mkdir()
        try:
            commands[name] = CLIENTS[name][1](home / name)
        except Missing as why:
            matrix.notes[f"SKIPPED {name}: {why}"] = None
    certificates = Certificates(home / "certs")
    cluster, tls = _started(home, certificates, wanted.release, stack), certificates.client()
    for name in wanted.routes:
        try:
            if name in ("direct", "tls"):
                routes[name] = Route(cluster.endpoints.split(","), tls if name == "tls" else None)
            else:
                address = stack.enter_context(proxy(name, cluster, certificates, home / name))
                routes[name] = Route([address], tls, blocks_all=name == "haproxy")
        except Missing as why:
            matrix.notes[f"SKIPPED {name}: {why}"] = None
    chosen = [case for name, case in CASES.items() if name in wanted.cases]
    async with AsyncExitStack() as running:
        clients = {}
        for row in ((client, route) for client in commands for route in routes):
            sys.stderr.write(f"{', '.join(row)}\n")
            client = CLIENTS[row[0]][0](commands[row[0]], routes[row[1]])
            clients[row] = await running.enter_async_context(client)
            for case in (case for case in chosen if case in cases.ALONE):
                if await matrix.run(row, case, client, cluster) == FAILED:  # its channel may be stuck
                    await client.__aexit__()
                    await client.__aenter__()
        for case in (case for case in chosen if case in cases.TOGETHER):
            await asyncio.to_thread(cluster.start)  # the nodes that an earlier case has stopped
            await matrix.run_together(clients, case, cluster)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.conformance", description=__doc__)
    for flag, names in (("--clients", CLIENTS), ("--routes", ROUTES), ("--cases", CASES)):
        parser.add_argument(flag, nargs="+", choices=list(names), default=list(names))
    parser.add_argument("--release", metavar="VERSION", help="run the nodes of this version or commit")
    wanted, matrix = parser.parse_args(), Matrix()
    if wanted.release and (obstacle := releases.obstacle(wanted.release)):
        parser.error(obstacle)
    home = Path(tempfile.mkdtemp(prefix="conformance-"))
    try:
        with ExitStack() as stack:
            asyncio.run(_fill(matrix, wanted, home, stack))
    finally:
        sys.stdout.write(f"{matrix}\n")
    if any(FAILED in cells.values() for cells in matrix.rows.values()):
        sys.stdout.write(f"The logs of nodes and proxies are in {home}\n")
        return 1
    shutil.rmtree(home)
    return 0


if __name__ == "__main__":
    sys.exit(main())
