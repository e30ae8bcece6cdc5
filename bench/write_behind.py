"""Measures one worker with PostgreSQL, with all logs synced: `python -m bench.write_behind [rate|copy]`.

rate: writes that reach the table in a second. Every write has a key of its own, so none is coalesced. The
time ends with the commit of the last row. Each round measures every way once, so ratios are of pairs.
With --before, the nodes and the worker of that version or commit take turns with those of this checkout.

copy: the first copy of many keys to a table and to a mirror, each by a new worker, from a terminal.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import os
import re
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import AsyncExitStack, ExitStack, contextmanager
from pathlib import Path

import holdfast
import psycopg
import uvloop
from holdfast._admin.jobs import Jobs
from holdfast.patterns import Cached
from holdfast_chaos.cluster import releases
from holdfast_chaos.cluster.worker_process import PLAIN_COMMAND, WorkerProcess

from bench import holdfast_side, processes, spread
from examples.settings_service import postgres
from tests.integration.command_line import Holdfast, Terminal

CALLERS = 16
BATCH, BATCH_WRITERS = 500, 4
VALUE = "x" * 98  # 100 bytes as JSON
NAMESPACE, JOB = "behind", "rows"
WITHIN_S = 600
UPSERT = "INSERT INTO through VALUES (%s, %s) ON CONFLICT (key) DO UPDATE SET value = excluded.value"
THROUGH = f"write-through, {CALLERS} callers"


def connect(url, kind=psycopg.Connection):
    return kind.connect(url.replace("+psycopg", ""), autocommit=True)


@contextmanager
def database():
    with postgres.Postgres() as server:
        server.stop()
        server.start("-c track_commit_timestamp=on")
        with connect(server.url) as connection:
            for setting in ("fsync", "synchronous_commit"):
                assert connection.execute(f"SHOW {setting}").fetchone() == ("on",)
            for table in ("through", "behind"):
                connection.execute(f"CREATE TABLE {table} (key text PRIMARY KEY, value text)")
            yield server.url, connection


@contextmanager
def worker(home, endpoints, destinations, **environment):
    process = WorkerProcess(1, home, destinations, {"HOLDFAST_ENDPOINTS": endpoints, **environment})
    process.start()
    try:
        asyncio.run(process.ready())
        yield process
    finally:
        process.kill()


async def put_in_batches(client, keys):
    async def write():
        while batch := list(itertools.islice(keys, BATCH)):
            await client.put_many([(key, f'"{VALUE}"') for key in batch])

    await asyncio.gather(*(write() for _ in range(BATCH_WRITERS)))


class Ways:
    """The methods of writing that are compared. Each writes some keys, and returns its start time."""

    def __init__(self, plain, client, connections, job):
        self._client, self._jobs, self._job = client, Jobs(client), job
        self._idle = connections
        self._through = Cached(plain, prefix="row/", ttl=None, store=self._store)
        self._behind = Cached(client, prefix="row/", ttl=None, write_behind=True)

    async def _store(self, key, value):
        connection = self._idle.pop()
        await connection.execute(UPSERT, (key, f'"{value}"'))
        self._idle.append(connection)

    async def _by_callers(self, write, keys):
        async def call():
            for key in keys:
                await write(key, VALUE)

        began = time.time()
        await asyncio.gather(*(call() for _ in range(CALLERS)))
        return began

    async def through(self, keys):
        return await self._by_callers(self._through.write, keys)

    async def behind(self, keys):
        return await self._by_callers(self._behind.set, keys)

    async def batches(self, keys):
        began = time.time()
        await put_in_batches(self._client, (f"row/{key}" for key in keys))
        return began

    async def backlog(self, keys):
        """Queues the writes while the job is paused, and starts the clock just before resuming it."""
        await self._jobs.change(self._job, paused=True)
        await self._jobs.wait(self._job, lambda entry: entry.phase == "paused", WITHIN_S)
        await self.batches(keys)
        began = time.time()
        await self._jobs.change(self._job, paused=False)
        return began


async def last_commit(connection, table, rows):
    """Waits until the table has all rows, and returns the time of the last commit.

    It polls rarely, because counting takes CPU.
    """
    async with asyncio.timeout(WITHIN_S):
        # PostgreSQL does not announce new rows, so this polls.
        while connection.execute(f"SELECT count(*) FROM {table}").fetchone()[0] < rows:  # noqa: ASYNC110
            await asyncio.sleep(1)
    query = f"SELECT extract(epoch FROM max(pg_xact_commit_timestamp(xmin))) FROM {table}"
    return float(connection.execute(query).fetchone()[0])


async def one_round(endpoints, url, connection, pid, options):
    """Measures each method's rate, and the worker's CPU time per write in microseconds."""
    async with AsyncExitStack() as stack:
        plain, client = [
            await stack.enter_async_context(holdfast.connect(endpoints, namespace=name, timeout_s=60))
            for name in ("default", NAMESPACE)
        ]
        connections = [
            await stack.enter_async_context(await connect(url, psycopg.AsyncConnection))
            for _ in range(CALLERS)
        ]
        ways = Ways(plain, client, connections, (await Jobs(client).get(NAMESPACE, JOB)).job)
        plan = (
            (THROUGH, ways.through, "through", options.keys // 10),
            (f"write-behind, {CALLERS} callers", ways.behind, "behind", options.keys // 3),
            (f"write-behind, batches of {BATCH}", ways.batches, "behind", options.keys),
            ("write-behind, a backlog", ways.backlog, "behind", options.keys),
        )
        figures = {}
        for name, way, table, count in plan[2:] if options.before else plan:  # callers limit the first two
            connection.execute(f"TRUNCATE {table}")
            await client.delete_range(prefix="row/")  # so that each way begins with the same memory
            cpu_s = processes.cpu_seconds(pid)
            began = await way(scattered(count))
            rate = count / (await last_commit(connection, table, count) - began)
            figures[name] = rate, 1e6 * (processes.cpu_seconds(pid) - cpu_s) / count
        return figures


def scattered(count):
    """Yields distinct keys in scattered order."""
    return (f"{number * 0x9E3779B1 % 2**32:08x}" for number in range(count))


@contextmanager
def storing(home, environment):
    """Runs a cluster with a write-behind job, in the version that `environment` selects."""
    with (
        holdfast_side.running(home / "cluster", environment=environment) as side,
        database() as (url, connection),
        worker(home, side.endpoints, {"default": {"url": url}}, **environment) as process,
    ):
        create = f"write-behind create {JOB} -n {NAMESPACE} --table behind --prefix row/"
        for line in (f"namespace create {NAMESPACE}", create):
            command = [sys.executable, *PLAIN_COMMAND, *line.split(), "--endpoints", side.endpoints]
            subprocess.run(command, env=os.environ | environment, stdout=subprocess.DEVNULL, check=True)
        yield side.endpoints, url, connection, process.pid


def measure_rates(home, options):
    rates, costs = defaultdict(list), defaultdict(list)
    with ExitStack() as stack:
        sides = [("", stack.enter_context(storing(home / "now", {})))]
        if options.before:
            environment = releases.environment(options.before)
            sides.append((f"{options.before}: ", stack.enter_context(storing(home / "before", environment))))
        for number in range(options.rounds):
            for label, side in reversed(sides) if number % 2 else sides:
                for way, (rate, cost) in uvloop.run(one_round(*side, options)).items():
                    rates[label, way].append(rate)
                    costs[label, way].append(cost)
                    print(f"round {number + 1}: {label}{way}: {spread.shown(rate)}/s", flush=True)
    times = f"times {options.before or 'write-through'}"
    print(f"\n| way | stored writes/s | {times} | worker's CPU, us a write |\n" + "| --- " * 4 + "|")
    for (label, way), own in rates.items():
        ratios = spread.of_ratios(own, rates[sides[-1][0], way if options.before else THROUGH])
        cost = "" if way == THROUGH else spread.of(costs[label, way])
        print(f"| {label}{way} | {spread.of(own)} | {ratios} | {cost} |")


def copy_at_terminal(what, home, endpoints, destinations, command):
    with worker(home, endpoints, destinations) as process:
        began = time.monotonic()
        with Terminal(Holdfast(endpoints), home, *command.split()) as terminal:
            shown = terminal.rest()
            assert terminal.process.returncode == 0, shown[-2000:]
        seconds, peak = time.monotonic() - began, processes.peak_rss_bytes(process.pid)
    bars = list(dict.fromkeys(line.strip() for line in re.split(r"[\r\n]", shown) if "━" in line))
    print(f"to {what}: {seconds:.1f} s; the worker's peak memory: {peak / 1e6:.0f} MB")
    print(f"  the progress bar had {len(bars)} states, such as: {bars[len(bars) // 2] if bars else 'NONE'}")


async def fill(endpoints, count):
    async with holdfast.connect(endpoints, namespace=NAMESPACE, timeout_s=60) as client:
        await put_in_batches(client, scattered(count))


async def count_keys(endpoints):
    async with holdfast.connect(endpoints, namespace=NAMESPACE, timeout_s=60) as client:
        return sum([1 async for _ in client.scan(keys_only=True)])


def measure_copies(home, options):
    with holdfast_side.running(home / "source") as source:
        command = Holdfast(source.endpoints)
        command.json(*f"namespace create {NAMESPACE} --noevict --cut 4 --cut 8 --cut c".split())
        uvloop.run(fill(source.endpoints, options.keys))
        print(f"{options.keys} keys with values of 100 bytes, in 4 shards", flush=True)
        with database() as (url, connection):
            create = f"write-behind create {JOB} -n {NAMESPACE} --table behind --copy"
            copy_at_terminal("a table", home / "table", source.endpoints, {"default": {"url": url}}, create)
            assert connection.execute("SELECT count(*) FROM behind").fetchone() == (options.keys,)
        with holdfast_side.running(home / "target", environment={"HOLDFAST_CLUSTER_ID": "target"}) as target:
            create = f"mirror create {NAMESPACE} --from {source.endpoints}"
            destinations = {"default": {"endpoints": source.endpoints}}
            copy_at_terminal("a mirror", home / "mirror", target.endpoints, destinations, create)
            assert uvloop.run(count_keys(target.endpoints)) == options.keys
    print("both copies had every key when their command ended")


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("what", nargs="?", choices=("rate", "copy"), default="rate")
    parser.add_argument("--keys", type=int, help="default: 100000 for rate, 1000000 for copy; at least 10")
    parser.add_argument("--rounds", type=int, default=5, help="of rate; default: %(default)s")
    parser.add_argument("--before", metavar="VERSION", help="compare the rate with this version or commit")
    options, steal = parser.parse_args(), processes.StealMeter()
    if options.keys is None:
        options.keys = 100_000 if options.what == "rate" else 1_000_000
    if options.keys < 10 or options.rounds < 1:
        parser.error("--keys must be at least 10, and --rounds at least 1")
    if options.before and options.what != "rate":
        parser.error("--before compares only the rate")
    if options.before and not releases.exists(options.before):
        parser.error(releases.why_missing(options.before))
    if not postgres.IS_INSTALLED:
        parser.error("PostgreSQL is not installed: apt-get install postgresql")
    with tempfile.TemporaryDirectory() as home:
        (measure_rates if options.what == "rate" else measure_copies)(Path(home), options)
    print(steal)


if __name__ == "__main__":
    main()
