"""Describes what needs a worker or a second cluster: commands, the JSON of jobs, and the worker's port.

The second cluster is the source of a mirror. At the end it loses its majority, for `holdfast recover`.
"""

from __future__ import annotations

import itertools
import json
import tempfile
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import holdfast
from prometheus_client.parser import text_string_to_metric_families

from tests.integration.process_cluster import ProcessCluster, eventually
from tests.release.steps import TIMEOUT_S, Described, Step, invoke, pages, run_all, shape
from tests.release.working import other_cluster, sql, worker

WITHOUT_WORKER: Final = (
    Step("consumer create search --prefix order/ --copy --queue-size 1MiB"),
    Step("consumer create search --prefix other/"),
    Step("put order/1 paid --ttl 1h"),
    Step("consumer list"),
    Step("consumer read search"),
    Step("consumer read missing"),
    Step("consumer drop search"),
    Step("consumer read search --confirm"),
    Step("consumer drop search --discard"),
    Step("namespace create meters --hashed --noevict"),
    Step("device set meter-1 level=1 --label site=oslo -n meters"),
    Step("device set meter-2 level=1 --label site=oslo -n meters"),
    Step("mqtt create bridge --prefix things --allow desired,delete -n meters"),
    Step("job show bridge -n meters"),
)
ROLLOUT: Final = "rollout start dim level=2 --label site=oslo --canary 1 --deadline 1h -n meters"
STARTS: Final = (
    Step(f"{ROLLOUT} --dry-run"),
    Step(ROLLOUT),
    Step(ROLLOUT, case="again"),
    Step("write-behind create users --prefix user/ --table users --column name,city=address.city"),
    Step("write-behind create lost --prefix lost/ --table missing"),
    Step("put user/1 --file - --wait", '{"name": "Ann"}'),
    Step("put user/2 --file - --wait", "{}"),
    Step("mirror create shop --from {other} --destination other --fence-after 1m --queue-size 1MiB"),
    Step("follow create lamps --devices --label site --install --to fleet -n fleet", added="--column level"),
    Step("follow wait lamps"),
)
RUNNING_JOBS: Final = ("default/users", "meters/dim", "shop/mirror", "fleet/lamps")
RUNNING: Final = (
    Step("job list"),
    Step("job show users"),
    Step("job show dim -n meters"),
    Step("job show missing"),
    Step("rollout status -n meters"),
    Step("rollout status dim -n meters"),
    Step("rollout status dim --devices pending -n meters"),
    Step("rollout status dim --devices unknown -n meters"),
    Step("mirror status shop --max-lag 1m"),
    Step("put a 1 -n shop"),
    Step("follow status lamps"),
    Step("device set lamp-1 level=2 -n fleet"),
    Step("write-behind refused users"),
    Step("consumer read write-behind.users --refused"),
)
ENDS: Final = (
    Step("write-behind retry users"),
    Step("write-behind discard users user/2"),
    Step("write-behind resolve users --trust both"),
    Step("del user/1 --remove --wait"),
    Step("job pause users --wait 30s"),
    Step("job resume users"),
    Step("job delete users --confirm users"),
    Step("follow compare lamps", added="-n fleet"),
    Step("follow delete lamps --uninstall", added="-n fleet"),
    Step("rollout pause dim -n meters"),
    Step("rollout resume dim -n meters"),
    Step("rollout abort dim -n meters"),
    Step("rollout undo dim -n meters"),
    Step("mirror promote shop --from {other}"),
    Step("mirror promote shop --planned --from {other}"),
)
AT_THE_SOURCE: Final = (
    Step("mirror reverse shop --from {own} --save {folder}/saved --no-wait"),
    Step("mirror delete shop --from {own}"),
)
RECOVERY: Final = (Step("recover plan"), Step("recover apply {plan} --confirm-off 2"))


def describe() -> Described:
    """Command line -> exit code and JSON. Key of a job -> its JSON. The worker's paths and metrics."""
    with (
        tempfile.TemporaryDirectory() as folder,
        closing(ProcessCluster(Path(folder, "own"), nodes=1)) as own,
        closing(other_cluster(Path(folder, "other"), nodes=2)) as other,
    ):
        own.nodes[1].start(init=True)
        other.start(init=True)
        own.wait_ready()
        places = {"folder": folder, "own": own.endpoints, "other": other.endpoints}
        found = run_all(WITHOUT_WORKER, own.endpoints) | _device_watch(own.endpoints) | _with_worker(places)
        return found | run_all(AT_THE_SOURCE, other.endpoints, places) | _recovery(other)


def _device_watch(endpoints: str) -> Described:
    """The command prints only what happens after its start, so a device changes until it has ended."""
    has_ended, levels = threading.Event(), itertools.count()

    def change() -> None:
        with holdfast.connect_blocking(endpoints, namespace="meters", timeout_s=TIMEOUT_S) as client:
            while not has_ended.is_set():
                client.devices.update("busy", {"level": next(levels)})

    _document("device set busy level=0 -n meters", endpoints)
    with ThreadPoolExecutor() as threads:
        threads.submit(change)
        try:
            return run_all([Step("device watch --count 1 -n meters")], endpoints)
        finally:
            has_ended.set()


def _with_worker(places: dict[str, str]) -> Described:
    own, folder = places["own"], Path(places["folder"])
    sql(folder / "shop.db", "CREATE TABLE users (id TEXT PRIMARY KEY, name TEXT NOT NULL, city TEXT)")
    sql(folder / "fleet.db", "PRAGMA journal_mode = WAL")
    sql(folder / "fleet.db", "CREATE TABLE lamps (id TEXT PRIMARY KEY, level INTEGER, site TEXT)")
    sql(folder / "fleet.db", "INSERT INTO lamps VALUES ('lamp-1', 1, 'oslo')")
    for line in ("namespace create shop", "put a 1 -n shop"):
        _document(line, places["other"])
    destinations = '[destinations.default]\nurl = "sqlite:///shop.db"\n'
    destinations += f'[destinations.other]\nendpoints = "{places["other"]}"\nnamespaces = ["shop"]\n'
    destinations += '[destinations.fleet]\nurl = "sqlite:///fleet.db"\nfollow.fleet = ["lamps"]\n'
    with worker(own, folder, destinations) as address:
        found = pages(address, "worker ") | run_all(STARTS, own, places)

        keys: dict[str, Any] = {}

        def have_reported() -> bool:
            keys.update(_keys(own))
            users, *_ = statuses = [keys.get(f"v1/status/{job}", {}) for job in RUNNING_JOBS]
            return (
                all(status.get("phase") == "running" for status in statuses)
                and users["progress"].get("set_aside") == 1
                and keys.get("v1/state/meters/dim", {}).get("counts", {}).get("pending") == 1
            )

        try:
            eventually(have_reported, "the jobs run, and have written their progress")
        except AssertionError as late:
            late.add_note(json.dumps({key: value for key, value in keys.items() if "/jobs/" not in key}))
            raise
        found |= {f"job key {key}": {"json": shape(value)} for key, value in keys.items()}
        return found | _metrics(address) | run_all(RUNNING + ENDS, own, places)


def _keys(endpoints: str) -> dict[str, Any]:
    """The keys of jobs and of the worker, whose id is left out."""
    with holdfast.connect_blocking(endpoints, namespace="holdfast.jobs", timeout_s=TIMEOUT_S) as client:
        found = {item.key.decode(): json.loads(item.value) for item in client.scan()}
    return {"v1/workers/ID" if "/workers/" in key else key: value for key, value in found.items()}


def _metrics(address: str) -> Described:
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=TIMEOUT_S) as answer:
        families = list(text_string_to_metric_families(answer.read().decode()))
    return {
        f"worker metric {family.name}": {"type": family.type}
        | {f"label {label}": True for sample in family.samples for label in sample.labels}
        for family in families
        if family.name.startswith("holdfast_")
    }


def _recovery(cluster: ProcessCluster) -> Described:
    survivor = cluster.nodes[1].address
    cluster.nodes[2].kill()
    eventually(lambda: _document("recover plan", survivor).get("plan"), "the survivor misses its majority")
    return run_all(RECOVERY, survivor, {"plan": _document("recover plan", survivor)["plan"]})


def _document(line: str, endpoints: str) -> Any:
    return json.loads(invoke(Step(line), endpoints).stdout or "{}")
