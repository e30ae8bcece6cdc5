"""A node, a worker and its databases, and for each test a table that a namespace can follow."""

from __future__ import annotations

import asyncio
import json
import re
import shlex
import sqlite3
import subprocess
import sys
import threading
from contextlib import AsyncExitStack, closing, contextmanager
from types import SimpleNamespace

import holdfast
import psycopg
import pytest
from click.testing import CliRunner
from holdfast._admin.jobs import Jobs
from holdfast._shared.job_keys import STATES
from holdfast._shared.jobs.tables import Settings
from holdfast_cli.app import root
from holdfast_worker.follow.job import Rounds
from holdfast_worker.follow.opening import Opening
from holdfast_worker.follow.pages import Pages
from holdfast_worker.run import Run

from tests import warm
from tests.integration.process_cluster import eventually, running
from tests.integration.workers import EAGER_WORKER
from tests.planted.planting import planted
from tests.repo.sources import ROOT

NAMES = [f"t{number}" for number in range(150)]
ODD_TABLE = '"a ""b"" %s; $$ :c"'
LAMPS = "CREATE TABLE T (id text PRIMARY KEY, level integer, site text)"
REFUSED, USAGE = 3, 2
both = pytest.mark.parametrize("table", ["postgresql", "sqlite"], indirect=True)
sqlite = pytest.mark.parametrize("table", ["sqlite"], indirect=True)


@contextmanager
def region(home, urls):
    """Yields a node whose worker lets each of NAMES follow the tables of that name, and two others."""
    home.mkdir(exist_ok=True)
    permitted = ""
    for name in NAMES:
        tables = [name, f"{name}_customer", f"{name}_settings", f"{name}_empty", ODD_TABLE, "hidden.lamps"]
        permitted += f"follow.{name} = {json.dumps(tables)}\n"
    permitted += 'namespaces = ["*"]\n'
    config = home / "worker.toml"
    config.write_text(
        "".join(f'[destinations.{name}]\nurl = "{url}"\n{permitted}' for name, url in urls.items())
    )
    with running(home / "cluster", nodes=1) as cluster:
        words = ["worker", "--config", config, "--endpoints", cluster.endpoints, "--http", "127.0.0.1:0"]
        with start_worker([*map(str, words)]) as worker:
            try:
                eventually(lambda: "has the destinations" in invoke(cluster, "job list").output, "the worker")
                yield cluster
            finally:
                worker.kill()


def start_worker(words):
    """If a bug is planted in this process, the worker gets it too, since it writes the triggers."""
    if bug := planted():
        with_bug = ["-m", "tests.planted", bug, "holdfast_cli", *words]
        return subprocess.Popen([sys.executable, *with_bug], cwd=ROOT)
    return warm.Popen([sys.executable, "-c", EAGER_WORKER, *words], imports=warm.WORKER)


def invoke(cluster, line):
    words = [*shlex.split(line), "--endpoints", cluster.endpoints]
    return CliRunner().invoke(root, words, catch_exceptions=False)


class Followed:
    """In its SQL, T stands for the table, also in T_customer. In its commands, JOB stands for the job."""

    def __init__(self, cluster, name, destination, url):
        self.cluster, self.name, self.destination, self.url = cluster, name, destination, url
        self.client = holdfast.connect_blocking(cluster.endpoints, namespace=name, timeout_s=60)
        self.devices = self.client.devices
        self.own = f"holdfast_{name}_{name}"

    def connect(self):
        if self.url.startswith("sqlite"):
            return closing(sqlite3.connect(self.url.partition(":///")[2], isolation_level=None, timeout=30))
        return psycopg.connect(self.url.replace("+psycopg", ""), autocommit=True)

    def sql(self, *statements, connection=None):
        if connection is None:
            with self.connect() as opened:
                return self.sql(*statements, connection=opened)
        for each in statements:
            cursor = connection.execute(re.sub(r"(?<= )T(?=[ _]|$)", self.name, each))
        return cursor.fetchall() if cursor.description else None

    def script(self, sql):
        """Runs SQL that a command has printed."""
        with self.connect() as connection:
            (connection.executescript if self.url.startswith("sqlite") else connection.execute)(sql)

    def __call__(self, line, status=0):
        """Runs a command, and returns its result."""
        done = invoke(self.cluster, f"{line} -n {self.name}".replace("JOB", self.name))
        assert done.exit_code == status, done.output
        return done

    def create(self, options="--devices --column level --install", status=0):
        return self(f"follow create JOB --to {self.destination} {options}", status)

    def begin(self, count=3, options=""):
        """Follows a table with the lamps l0, l1 and so on."""
        rows = ", ".join(f"('l{number}', {number}, 'oslo')" for number in range(count))
        self.sql(LAMPS, f"INSERT INTO T VALUES {rows}")
        self.create(f"--devices --column level --label site --install {options}")

    @contextmanager
    def own_worker(self, *, saves=False):
        """Pauses the job, and yields an attempt in this process, whose rounds the test starts."""

        async def begin(stack):
            connection = holdfast.connect(self.cluster.endpoints, namespace=self.name, timeout_s=60)
            jobs = Jobs(client := await stack.enter_async_context(connection))
            job = (await jobs.get(self.name, self.name)).job
            run = Run(job, client, state=await jobs.state(job), jobs_client=jobs.client)
            if saves:
                run.store = lambda state: jobs.client.put(STATES + job.path, json.dumps(state))
            pages = Pages(run, self.url, settings := run.settings(Settings))
            stack.push_async_callback(pages.close)
            await Opening(run, settings, pages).open()
            rounds = Rounds(run, settings, pages)
            return SimpleNamespace(
                run=run,
                pages=pages,
                round=lambda: in_loop(rounds._round()),
                rest=lambda: asyncio.run_coroutine_threadsafe(rounds._rest(), loop),
            )

        def in_loop(work):
            return asyncio.run_coroutine_threadsafe(work, loop).result(120)

        self("job pause JOB")
        loop, stack = asyncio.new_event_loop(), AsyncExitStack()
        (thread := threading.Thread(target=loop.run_forever)).start()
        try:
            yield in_loop(begin(stack))
        finally:
            in_loop(stack.aclose())
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            loop.close()

    def status(self):
        return json.loads(self("follow status JOB -o json").stdout)

    def until(self, phase, words):
        """Waits until the job has this phase and a problem with these words."""
        eventually(lambda: (it := self.status())["phase"] == phase and words in (it["problem"] or ""), words)

    def stored(self):
        """Returns the settings of the devices that have some, at once."""
        return {each.name: each.desired for each in self.devices.list(deleted_rows="include") if each.desired}

    def settings(self):
        """The same after a wait."""
        self.client.wait_for_table()
        return self.stored()

    def levels(self):
        return {name: each["level"] for name, each in self.settings().items()}

    def close(self):
        invoke(self.cluster, f"job delete {self.name}/{self.name} --confirm {self.name}")
        self.client.close()
