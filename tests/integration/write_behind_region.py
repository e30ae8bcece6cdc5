"""A cluster with its own worker, which writes behind into a database that other clusters may share."""

from __future__ import annotations

import shlex
import sys

import holdfast
import psycopg
from click.testing import CliRunner
from holdfast._shared.job_keys import WORKERS
from holdfast_cli.app import root

from tests import warm
from tests.integration.process_cluster import eventually
from tests.integration.workers import EAGER_WORKER
from tests.release.working import sql

WORKER = f"from holdfast_worker.write_behind.copies import claim; claim.STILL_S = 0.1{EAGER_WORKER}"


class Region:
    def __init__(self, name, cluster, home, url=None):
        """url: of PostgreSQL, in place of a SQLite file."""
        self.name, self.cluster, self.home, self.url, self.worker = name, cluster, home, url, None

    def __call__(self, line, fails=False):
        """Returns all that the command prints."""
        environment = {"HOLDFAST_CONFIG": str(self.home / "contexts.toml")}
        words = [*shlex.split(line), "--endpoints", self.cluster.endpoints]
        done = CliRunner().invoke(root, words, env=environment, catch_exceptions=False)
        assert bool(done.exit_code) == fails, f"{line}: {done.output}"
        return done.output

    def start_worker(self, other, faults=""):
        """faults: a program that runs in its process first."""
        words = ["worker", "--endpoints", self.cluster.endpoints, "--http", "127.0.0.1:0", "-n", "*"]
        words += [
            "--database",
            f"db={self.url or f'sqlite:///{self.home}/rows.db'}",
            "--cluster",
            f"{other.name}={other.cluster.endpoints}",
        ]
        self.worker = warm.Popen([sys.executable, "-c", faults + WORKER, *words], imports=warm.WORKER)
        eventually(self._has_worker, "the worker has started")

    def _has_worker(self):
        try:
            with self.client("holdfast.jobs") as jobs:
                return bool(list(jobs.scan(prefix=WORKERS)))
        except holdfast.HoldfastError:
            return False

    def stop_worker(self):
        with self.worker:
            self.worker.terminate()

    def client(self, namespace):
        return holdfast.connect_blocking(self.cluster.endpoints, namespace=namespace, timeout_s=60)

    def create(self, name, options="", fails=False):
        return self(
            f"write-behind create {name} -n {name} --to db --table {name} --create-table {options}", fails
        )

    def write(self, name, waits=True, **values):
        with self.client(name) as client:
            for key, value in values.items():
                client.remove(key) if value is None else client.put(key, value)
            for key in values if waits else ():
                client.changes.wait(key)

    def keys(self, name):
        with self.client(name) as client:
            return {item.key.decode(): item.value.decode() for item in client.scan()}

    def rows(self, name):
        return dict(self.sql(f"SELECT key, value FROM {name}"))

    def sql(self, statement):
        if self.url is None:
            return sql(self.home / "rows.db", statement)
        with psycopg.connect(self.url) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []
