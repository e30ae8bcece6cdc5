"""Uses a cluster as a program would: `python -m tests.release.using ENDPOINTS DATABASE NAME`.

It runs with whichever SDK and command line Python imports, so it imports no helper of the tests. It needs a
worker with `destinations(NAME)`, and prints the name of the run that has filled a cache that all runs share.
"""

from __future__ import annotations

import json
import shlex
import sqlite3
import sys
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import holdfast
import holdfast.admin
from click.testing import CliRunner
from holdfast.patterns import BlockingCached, BlockingLock
from holdfast_cli.app import root

WITHIN_S: Final = 60
WITH_GROUPS: Final = "finalized"
"""The name of the run that also starts a standing rollout, which waits until an upgrade is finalized."""


def destinations(database: Path, name: str) -> str:
    """Returns the configuration of the worker for a run."""
    permitted = f'namespaces = ["{name}", "{name}-rows"]\nfollow.{name}-rows = ["lamps"]\n'
    return f'[destinations.default]\nurl = "sqlite:///{database}"\n{permitted}'


class Run:
    """Each method uses one feature, in namespaces that begin with the run's name."""

    def __init__(self, endpoints: str, database: Path, name: str) -> None:
        self._endpoints = endpoints
        self._database = database
        self._name = name

    def _connect(self, namespace: str) -> holdfast.BlockingClient:
        return holdfast.connect_blocking(self._endpoints, namespace=namespace, timeout_s=WITHIN_S)

    def _command(self, line: str) -> Any:
        words = ["--timeout", f"{WITHIN_S}s", *shlex.split(line), "-o", "json"]
        done = CliRunner().invoke(root, words, env={"HOLDFAST_ENDPOINTS": self._endpoints})
        assert done.exit_code == 0, (line, done.output, done.exception)
        return json.loads(done.stdout)

    def _sql(self, statement: str) -> list[Any]:
        with closing(sqlite3.connect(self._database, timeout=WITHIN_S, isolation_level=None)) as database:
            return database.execute(statement).fetchall()

    def keys(self) -> None:
        with holdfast.admin.connect_blocking(self._endpoints, timeout_s=WITHIN_S) as admin:
            admin.create_namespace(self._name, eviction="noevict", limits=holdfast.admin.Limits(keys=1000))
            assert admin.get_namespace(self._name).limits.keys == 1000
        with self._connect(self._name) as client:
            client.put_many({"a": "1", "b": "2"})
            client.compare_and_set("a", client.get("a").revision, "3")
            client.txn(then=[holdfast.Step.increment("a"), holdfast.Step.delete("b")])
            assert [(item.key, item.value) for item in client.scan()] == [(b"a", b"4")]
            with client.watch(or_snapshot=True) as watch:
                assert next(each for each in watch if isinstance(each, holdfast.Event)).value == b"4"
            with BlockingLock(client, "lock").hold() as lease:
                assert lease.is_held

    def devices(self) -> None:
        namespace = f"{self._name}-fleet"
        self._command(f"namespace create {namespace} --hashed --noevict")
        self._command(f"namespace set {namespace} --index reported/level")
        with self._connect(namespace) as client:
            devices = client.devices
            devices.set_schema({"properties": {"level": {"maximum": 100}}})
            assert devices.update("lamp", {"level": 2, "tz": "own"}, labels={"site": "oslo"}).created
            assert devices.sync("lamp", reported={"level": 1}).patch == {"level": 2, "tz": "own"}
            assert [each.name for each in devices.list(where="reported/level=1")] == ["lamp"]
            assert devices.count(by="labels/site").groups == [("oslo", 1)]
            if self._name == WITH_GROUPS:
                self._give_default(client, namespace)
            assert [devices.delete("lamp"), devices.delete("lamp")] == [True, False]

    def _give_default(self, client: holdfast.BlockingClient, namespace: str) -> None:
        rules = {"standing": True, "canary": "100%", "soak": 0}
        client.rollouts.start("oslo", {"tz": "oslo"}, labels={"site": "oslo"}, **rules)
        assert client.rollouts.wait("oslo").state == "standing"
        self._command(f"device reset lamp tz -n {namespace}")
        assert client.devices.get_desired("lamp") == {"level": 2, "tz": "oslo"}

    def tables(self) -> None:
        self._sql("PRAGMA journal_mode = WAL")
        self._sql("CREATE TABLE stock (key TEXT PRIMARY KEY, value INTEGER)")
        self._sql("CREATE TABLE lamps (id TEXT PRIMARY KEY, level INTEGER)")
        self._command(f"write-behind create stock --prefix stock/ --table stock -n {self._name}")
        self._command(f"follow create lamps --devices --column level --install -n {self._name}-rows")
        with self._connect(self._name) as client:
            client.changes.wait("stock/lamps", client.increment("stock/lamps", 7).revision)
        assert self._sql("SELECT * FROM stock") == [("lamps", 7)]
        self._sql("INSERT INTO lamps VALUES ('lamp', 3)")
        with self._connect(f"{self._name}-rows") as client:
            client.wait_for_table()
            assert client.devices.get_desired("lamp") == {"level": 3}
        self._command(f"job delete stock --confirm stock -n {self._name}")
        self._command(f"follow delete lamps --uninstall -n {self._name}-rows")

    def operations(self) -> None:
        for line in ("cluster status", "cluster upgrade", "node list", "shard list", "job list"):
            self._command(line)
        backups = self._database.with_suffix(".backups")
        self._command(f"backup create {backups}")
        self._command(f"backup restore {backups} -n {self._name} --as {self._name}-copy")
        assert self._command(f"get a -n {self._name}-copy")["value"] == "4"

    def shared_cache(self) -> str:
        with self._connect("default") as client:
            settings = {"prefix": "shared/", "ttl": 3600, "cache_timeout": WITHIN_S}
            return BlockingCached(client, load=lambda _: self._name, **settings).get(1)


def main() -> None:
    endpoints, database, name = sys.argv[1:]
    run = Run(endpoints, Path(database), name)
    run.keys()
    run.devices()
    run.tables()
    run.operations()
    sys.stdout.write(run.shared_cache())


if __name__ == "__main__":
    main()
