"""Measures following a table of PostgreSQL: `python -m bench.following [latency|trigger]`.

latency: the time from a commit to a device's watch, at 200 changes a second.
trigger: what the trigger costs the database, with pgbench and with one UPDATE of all rows.

Three nodes, one worker and PostgreSQL share the machine, and all logs are synced.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import re
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

import holdfast
import psycopg
import uvloop
from holdfast_chaos.cluster.worker_process import WorkerProcess

from bench import holdfast_side, processes, spread
from examples.settings_service import postgres

RATE, WATCHED, LATENCY_ROWS = 200, 200, 10_000
TABLE = """
    CREATE TABLE {0} (id text PRIMARY KEY, row_version int, brightness int, mode text, net jsonb, site text);
    INSERT INTO {0} SELECT 'lamp-' || n, 1, n % 100, 'eco',
        jsonb_build_object('mtu', 1400, 'ssid', md5(n::text)), 'site-' || n % 100
    FROM generate_series(1, {1}) n
"""
UPDATE = "UPDATE {} SET brightness = brightness + 1, row_version = row_version + 1"


class Setup:
    def __init__(self, endpoints, url, database):
        self.endpoints, self.url, self.database = endpoints, url, database

    def create_table(self, name, rows):
        self.database.execute(TABLE.format(name, rows))
        self.database.execute(f"VACUUM ANALYZE {name}")

    def run(self, *words):
        command = [sys.executable, "-m", "holdfast_cli", *words, "--endpoints", self.endpoints]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    def create_namespace(self):
        self.run("namespace", "create", "fleet", "--hashed", "--noevict", "--shards", "auto")

    def follow(self):
        columns = "--column", "brightness,mode,net", "--label", "site"
        self.run("follow", "create", "lamps", "-n", "fleet", "--devices", *columns, "--install")


def connect(url, kind=psycopg.Connection):
    return kind.connect(url.replace("+psycopg", ""), autocommit=True)


@contextmanager
def worker(home, endpoints, destinations):
    process = WorkerProcess(1, home, destinations, {"HOLDFAST_ENDPOINTS": endpoints})
    process.start()
    try:
        asyncio.run(process.ready())
        yield
    finally:
        process.kill()


@contextmanager
def set_up(rows):
    with (
        tempfile.TemporaryDirectory() as home,
        holdfast_side.running(Path(home, "cluster")) as side,
        postgres.Postgres() as server,
        connect(server.url) as database,
        worker(Path(home), side.endpoints, {"default": {"url": server.url, "follow.fleet": ["lamps"]}}),
    ):
        setup = Setup(side.endpoints, server.url, database)
        setup.create_table("lamps", rows)
        setup.create_namespace()
        yield setup


async def latencies(setup, seconds):
    """Each change is a transaction of its own. Its time counts from just before its statement is sent."""
    sent, took = {}, []

    async def watch(client, name):
        async with client.devices.watch(name) as changes:
            async for change in changes:
                if began := sent.pop(change.patch.get("brightness"), None):
                    took.append(1000 * (time.monotonic() - began))  # noqa: PERF401 - it is cancelled

    async with (
        holdfast.connect(setup.endpoints, namespace="fleet", timeout_s=30) as client,
        await connect(setup.url, psycopg.AsyncConnection) as database,
    ):
        watches = [asyncio.create_task(watch(client, f"lamp-{1 + n}")) for n in range(WATCHED)]
        await asyncio.sleep(2)
        start, rng = time.monotonic(), random.Random(1)
        for step in range(RATE * seconds):
            await asyncio.sleep(start + step / RATE - time.monotonic())
            number = rng.randrange(WATCHED, LATENCY_ROWS) if step % 4 else step // 4 % WATCHED
            if number < WATCHED:
                sent[1000 + step] = time.monotonic()
            await database.execute(
                "UPDATE lamps SET brightness = %s WHERE id = %s", (1000 + step, f"lamp-{1 + number}")
            )
        rate = RATE * seconds / (time.monotonic() - start)
        await client.wait_for_table()
        await asyncio.sleep(1)
        for each in watches:
            each.cancel()
        await asyncio.gather(*watches, return_exceptions=True)
    return took, len(sent), rate


def measure_latency():
    with set_up(LATENCY_ROWS) as setup:
        setup.follow()
        took, missed, rate = uvloop.run(latencies(setup, 30))
    cuts = statistics.quantiles(took, n=100)
    print(f"{rate:.0f} changes/s; {len(took)} watched ones arrived, and {missed} did not")
    print(f"from commit to watch: median {cuts[49]:.0f} ms, 99th percentile {cuts[98]:.0f} ms")


def measure_trigger(rows=100_000):
    """The job is paused, so that only the trigger is measured."""
    pgbench = Path(postgres._INITDB).with_name("pgbench")
    with set_up(rows) as setup, tempfile.NamedTemporaryFile("w") as script:
        setup.create_table("plain", rows)
        setup.follow()
        setup.run("job", "pause", "fleet/lamps")
        figures = {table: ([], [], []) for table in ("plain", "lamps")}
        for number in range(5):
            for table in sorted(figures, reverse=bool(number % 2)):
                rates, seconds, logged = figures[table]
                statement = f"{UPDATE.format(table)} WHERE id = 'lamp-' || :n"
                Path(script.name).write_text(f"\\set n random(1, {rows})\n{statement}\n")
                words = [pgbench, "-n", "-c4", "-T4", "-Mprepared", "-f", script.name]
                said = subprocess.check_output([*words, setup.url.replace("+psycopg", "")], text=True)
                rates.append(float(re.search(r"tps = ([\d.]+)", said)[1]))
                setup.database.execute("VACUUM")
                (position,) = setup.database.execute("SELECT pg_current_wal_lsn()").fetchone()
                began = time.monotonic()
                setup.database.execute(UPDATE.format(table))
                seconds.append(1e6 * (time.monotonic() - began) / rows)
                written = setup.database.execute("SELECT pg_current_wal_lsn() - %s", [position]).fetchone()
                logged.append(float(written[0]) / rows)
    names = ("single-row transactions/s", "µs a row in one UPDATE", "bytes of WAL a row in one UPDATE")
    for name, plain, followed in zip(names, figures["plain"], figures["lamps"], strict=True):
        ratio = spread.of_ratios(followed, plain)
        print(f"{name}: {spread.of(plain)} without, {spread.of(followed)} with; ratio {ratio}")


def main():
    parts = {"latency": measure_latency, "trigger": measure_trigger}
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("what", nargs="?", choices=parts, help="default: all")
    options, steal = parser.parse_args(), processes.StealMeter()
    if not postgres.IS_INSTALLED:
        parser.error("PostgreSQL is not installed: apt-get install postgresql")
    for name in [options.what] if options.what else parts:
        parts[name]()
    print(steal)


if __name__ == "__main__":
    main()
