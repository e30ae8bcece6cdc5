"""Devices report to the service while its database is stopped for a while: without and with write-behind."""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import shlex
import subprocess
import sys
import tempfile
import textwrap
from collections import Counter
from contextlib import ExitStack, closing

import sqlalchemy as sql

from examples.settings_service import load, postgres
from examples.settings_service.__main__ import started
from examples.settings_service.service import STATUSES, TABLES

REPORT_EVERY_S = 1.0


def holdfast(command: str) -> None:
    """Runs a `holdfast` command, and prints the command and its output."""
    print(f"$ holdfast {command}", flush=True)
    words = [sys.executable, "-m", "holdfast_cli", *shlex.split(command)]
    completed = subprocess.run(
        words, check=False, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )
    print(textwrap.indent(completed.stdout.rstrip(), "    "), flush=True)


async def ask(port: int, request: str, body: object = "") -> tuple[int, bytes]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer):
        return await load.exchange((reader, writer), request, json.dumps(body) if body else "")


class Fleet:
    """Simulated devices that report their growing uptime.

    `accepted` holds the last uptime that the service accepted from each device.
    """

    def __init__(self, port: int, devices: int) -> None:
        self.port, self.devices = port, devices
        self.accepted: dict[int, int] = {}
        self._uptime = 0

    async def report(self, phase: str, times: int, query: str = "") -> None:
        """Sends `times` evenly spread reports from every device, and prints how many were accepted."""
        status_counts: Counter[int] = Counter()

        async def one(device: int) -> None:
            await asyncio.sleep(REPORT_EVERY_S * device / self.devices)
            status = {"battery": 100 - device % 100, "uptime": self._uptime}
            code, _ = await ask(self.port, f"PUT /devices/{device}/status{query}", status)
            status_counts[code] += 1
            if code == 200:
                self.accepted[device] = self._uptime

        for _ in range(times):
            self._uptime += 1
            await asyncio.gather(*map(one, range(self.devices)))
        print(
            f"{phase}: {status_counts[200]} reports accepted,"
            f" {status_counts.total() - status_counts[200]} failed",
            flush=True,
        )

    def rows_behind(self, engine: sql.Engine) -> int:
        with engine.connect() as connection:
            rows = dict(connection.execute(sql.select(STATUSES.c.device, STATUSES.c.uptime)).all())
        return sum(rows.get(device) != uptime for device, uptime in self.accepted.items())


async def without(fleet: Fleet, database: postgres.Postgres) -> None:
    await fleet.report("PostgreSQL runs", 2)
    database.stop()
    await fleet.report("PostgreSQL is stopped", 2)
    database.start()


async def behind(fleet: Fleet, database: postgres.Postgres, engine: sql.Engine, outage_s: int) -> int:
    """Demonstrates a database outage with write-behind.

    Returns the number of rows that differ from their device's last report.
    """
    await fleet.report("PostgreSQL runs", 2)
    database.stop()
    await fleet.report("PostgreSQL is stopped", outage_s)
    _, status = await ask(fleet.port, "GET /devices/0/status")
    print(f"Reads see them: GET /devices/0/status is {status.decode()}")
    holdfast("job list")
    database.start()
    print("\nPostgreSQL runs again. Nobody reports now, so the rows can only come from the queue.")
    for _ in range(120):
        if not (differ := fleet.rows_behind(engine)):
            break
        await asyncio.sleep(0.5)
    print(f"Rows that differ from their device's last report: {differ} of {fleet.devices}")
    await fleet.report("\nWith ?wait", 1, "?wait")
    print(f"Rows that differ right after the answers: {(late := fleet.rows_behind(engine))}")
    print('\nA device reports {"battery": "full"}, which does not fit its column. The others go on.')
    await ask(fleet.port, "PUT /devices/0/status?wait", {"battery": "full"})
    holdfast("write-behind refused statuses")
    return differ + late + fleet.devices - len(fleet.accepted)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    for name, default in {"devices": 200, "outage-seconds": 10, "base-port": 7460}.items():
        parser.add_argument(f"--{name}", type=int, default=default, help="default: %(default)s")
    options, port = parser.parse_args(), postgres.free_port()
    if not postgres.IS_INSTALLED:
        parser.error("PostgreSQL is not installed: apt-get install postgresql")
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        database = stack.enter_context(postgres.Postgres())
        engine = sql.create_engine(database.url, poolclass=sql.NullPool)
        TABLES.create_all(engine)
        print(
            f"== {options.devices} devices report once a second. The service writes each report to its row."
        )
        with started("examples.settings_service.service", port, database.url):
            asyncio.run(without(Fleet(port, options.devices), database))

        print("\n== The same with write-behind. `holdfast dev` runs a cluster, and a worker for the job.")
        dev = started("holdfast_cli", "dev", "--data", folder, "--base-port", options.base_port, "-o", "json")
        endpoints = os.environ["HOLDFAST_ENDPOINTS"] = json.loads(stack.enter_context(dev))["nodes"][0][
            "address"
        ]
        holdfast(
            f"write-behind create statuses --prefix status/ --to {shlex.quote(database.url)}"
            " --table statuses --column battery --column uptime"
        )
        with started("examples.settings_service.service", port, database.url, endpoints):
            wrong = asyncio.run(
                behind(Fleet(port, options.devices), database, engine, options.outage_seconds)
            )
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
