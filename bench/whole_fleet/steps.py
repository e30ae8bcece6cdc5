"""The steps, as a user of each system would take them.

A step is a generator: the part before its `yield` is measured, and the part after it checks the result.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import grpc
import holdfast
from holdfast.v1.devices_pb2 import DevicesCountRequest
from holdfast.v1.devices_pb2_grpc import DevicesStub

from bench import postgres_side
from bench.postgres_side import Postgres
from bench.whole_fleet.records import desired_of, members_of, name_of
from tests.integration import secured_cluster
from tests.integration.process_cluster import ProcessCluster, eventually

SAMPLE_DEVICES = 200
FOUND_SITE = 4
PATIENCE_S = 4 * 3600
COLUMNS = "id text PRIMARY KEY, row_version bigint, desired jsonb, reported jsonb, labels jsonb"
WARM_QUERY = "SELECT id, row_version, desired FROM fleet"

Checked = Iterator[None]


@dataclass
class Fleet:
    """The two systems, and a folder for their files."""

    cluster: ProcessCluster
    client: holdfast.BlockingClient
    postgres: Postgres
    folder: Path
    devices: int

    @property
    def sample(self) -> list[int]:
        return [*range(0, self.devices, max(1, self.devices // SAMPLE_DEVICES)), self.devices - 1]

    def run(self, line: str, *more: str) -> None:
        """Runs the command line in the folder."""
        environment = self.cluster.environment | {"HOLDFAST_ENDPOINTS": self.cluster.endpoints}
        words = [sys.executable, "-m", "holdfast_cli", *line.split(), *more]
        done = subprocess.run(
            words, check=False, cwd=self.folder, env=environment, capture_output=True, text=True
        )
        assert not done.returncode, f"{line}: {done.stderr[-1000:]}"

    def sql(self, statement: str, database: str = "postgres") -> list[str]:
        return self.postgres.sql(statement, database)

    def check_devices(self, namespace: str) -> None:
        """Checks the number of devices, and the settings of a sample."""
        with holdfast.connect_blocking(self.cluster.endpoints, namespace=namespace, timeout_s=600) as client:
            assert (total := client.devices.count().total) == self.devices, f"there are {total} devices"
            for number in self.sample:
                desired = client.devices.get_desired(name_of(number))
                assert desired == desired_of(number), f"{name_of(number)} has {desired}"

    def check_rows(self, rows: str, database: str = "postgres") -> None:
        assert self.sql(f"SELECT count(*) FROM {rows}", database) == [str(self.devices)], "rows are missing"

    def firmware(self) -> Counter[str]:
        return Counter(desired_of(number)["firmware"] for number in range(self.devices))


def import_devices(fleet: Fleet) -> Checked:
    fleet.run("device import in.jsonl -n fleet")
    yield
    fleet.check_devices("fleet")


def import_rows(fleet: Fleet) -> Checked:
    fleet.sql(rf"\copy fleet from '{fleet.folder}/in.tsv'")
    yield
    fleet.check_rows("fleet")
    fleet.sql("VACUUM ANALYZE")


def count_devices(fleet: Fleet) -> Checked:
    counts = fleet.client.devices.count(by="reported/firmware")
    yield
    assert dict(counts.groups) == fleet.firmware(), "the counts are wrong"


def count_rows(fleet: Fleet) -> Checked:
    rows = fleet.sql("SELECT reported->>'firmware', count(*) FROM fleet GROUP BY 1")
    yield
    assert set(rows) == {f"{name}|{count}" for name, count in fleet.firmware().items()}, (
        "the counts are wrong"
    )


def index_devices(fleet: Fleet) -> Checked:
    """Ends when no replica is building. A count that needs no scan shows that the leaders have the path."""

    def is_indexed() -> bool:
        request = DevicesCountRequest(namespace="fleet", by=["reported/firmware"], paged=True)
        return not stub.Count(request, timeout=60).HasField("scan") and not building()

    def building() -> int:
        return secured_cluster.command(fleet.cluster, "namespace show fleet")["index"]["building"]

    with grpc.insecure_channel(fleet.cluster.endpoints.split(",")[0]) as channel:
        stub = DevicesStub(channel)
        fleet.run("namespace set fleet --index reported/firmware")
        eventually(is_indexed, "the index is built", PATIENCE_S)
    yield
    assert fleet.client.devices.count().total == fleet.devices, "the count is wrong"


def index_rows(fleet: Fleet) -> Checked:
    fleet.sql("CREATE INDEX ON fleet ((reported->>'firmware')); CREATE INDEX ON fleet ((labels->>'site'))")
    yield
    fleet.sql("VACUUM ANALYZE")


def find_devices(fleet: Fleet) -> Checked:
    devices = [*fleet.client.devices.list(labels={"site": f"site-{FOUND_SITE}"})]
    yield
    assert sorted(device.name for device in devices) == members_of(FOUND_SITE), "the devices are wrong"


def find_rows(fleet: Fleet) -> Checked:
    rows = fleet.sql(f"SELECT * FROM fleet WHERE labels->>'site' = 'site-{FOUND_SITE}'")
    yield
    assert sorted(row.partition("|")[0] for row in rows) == members_of(FOUND_SITE), "the rows are wrong"


def export_devices(fleet: Fleet) -> Checked:
    fleet.run("device export out.jsonl -n fleet")
    yield
    with (fleet.folder / "out.jsonl").open() as lines:
        names = sorted(record["device"] for record in map(json.loads, lines) if "device" in record)
    assert names == [*map(name_of, range(fleet.devices))], "devices are missing, or came twice"


def export_rows(fleet: Fleet) -> Checked:
    said = fleet.sql(rf"\copy fleet to '{fleet.folder}/out.tsv'")
    yield
    assert said == [f"COPY {fleet.devices}"], "rows are missing"


def back_up_devices(fleet: Fleet) -> Checked:
    fleet.run("backup create backups --load 100")
    yield
    fleet.run("backup verify backups")


def back_up_rows(fleet: Fleet) -> Checked:
    _run_on(fleet, "postgres", "pg_dump", "--format=custom", "--table=fleet", "--file=dump")
    yield
    _run_on(fleet, "postgres", "pg_restore", "--list", "dump")


def restore_devices(fleet: Fleet) -> Checked:
    fleet.run("backup restore backups -n fleet --as restored")
    yield
    fleet.check_devices("restored")


def restore_rows(fleet: Fleet) -> Checked:
    _run_on(fleet, "restored", "pg_restore", "dump")
    yield
    fleet.check_rows("fleet", "restored")


def _run_on(fleet: Fleet, database: str, program: str, *flags: str) -> None:
    words = [postgres_side.program(program), "--dbname", fleet.postgres.url(database), *flags]
    subprocess.run(words, check=True, cwd=fleet.folder, stdout=subprocess.DEVNULL)


def warm_devices(fleet: Fleet) -> Checked:
    url = fleet.postgres.url(scheme="postgresql+psycopg")
    fleet.run("warm --devices -n warmed --rate 10000000", "--database", url, "--query", WARM_QUERY)
    yield
    fleet.check_devices("warmed")


def warm_rows(fleet: Fleet) -> Checked:
    fleet.sql(f"INSERT INTO warmed {WARM_QUERY}")
    yield
    fleet.check_rows("warmed")


class Step(NamedTuple):
    """A step of Holdfast, its counterpart in PostgreSQL, and the earlier step that it needs."""

    what: str
    ours: Callable[[Fleet], Checked]
    theirs: Callable[[Fleet], Checked]
    needs: str = "import"


STEPS = {
    "import": Step("import all devices from a file", import_devices, import_rows),
    "count": Step("count them by firmware", count_devices, count_rows),
    "find": Step("find the 20 devices of a site", find_devices, find_rows),
    "index": Step("index the firmware, and in PostgreSQL also the site", index_devices, index_rows),
    "recount": Step("count with that index", count_devices, count_rows, needs="index"),
    "refind": Step("find with that index", find_devices, find_rows, needs="index"),
    "export": Step("export all devices to a file", export_devices, export_rows),
    "backup": Step("take a backup at full speed", back_up_devices, back_up_rows),
    "restore": Step("restore it under another name", restore_devices, restore_rows, needs="backup"),
    "warm": Step("copy all settings from PostgreSQL", warm_devices, warm_rows),
}
"""The steps, in the order in which they run."""
