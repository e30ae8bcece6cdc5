"""Workers as processes, on a cluster with rights. Their user administers only the namespace `default`."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import urllib.error
import urllib.request
from contextlib import contextmanager, suppress

import holdfast
import httpx
import pytest
from holdfast._admin.jobs import Jobs
from holdfast._shared.jobs.records import Job
from holdfast_chaos.cluster.layout import free_ports

from tests import warm
from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import secured
from tests.repo.sources import ROOT

pytestmark = pytest.mark.slow

PASSWORD = "plain-words"
JOBS = "holdfast.jobs"
CONFIG = """
[destinations.main]
url = "postgresql://shop@127.0.0.1/shop"
password_env = "SHOP_PASSWORD"

[destinations.reserved]
url = "sqlite:///reserved.db"
namespaces = ["other"]
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with secured(tmp_path_factory.mktemp("worker"), nodes=1) as started:
        started.run("namespace create other")
        started.owner = started.user("owner", "admin -n default")
        (started.home / "worker.toml").write_text(CONFIG)
        yield started


@pytest.fixture(scope="module")
def keys(cluster):
    with cluster.connect(cluster.owner) as client:
        yield client


@contextmanager
def worker(cluster):
    http = f"127.0.0.1:{free_ports(1)[0]}"
    words = ["worker", "--config", cluster.home / "worker.toml", "--http", http]
    words += ["--endpoints", cluster.endpoints, "--tls-ca", cluster.tls.ca]
    words += ["--tls-cert", cluster.tls.cert, "--tls-key", cluster.tls.key]
    environment = {**os.environ, "HOLDFAST_TOKEN": cluster.owner, "SHOP_PASSWORD": PASSWORD}
    log = cluster.home / f"worker-{http}.log"
    with log.open("w") as output:
        command = [sys.executable, "-m", "tests.integration.probe_worker", *words]
        with warm.Popen(command, imports=warm.WORKER, cwd=ROOT, env=environment, stderr=output) as process:
            process.log, process.http = log.read_text, http
            try:
                eventually(lambda: "worker.ready" in process.log() or process.poll(), "the worker is ready")
                assert process.poll() is None, process.log()
                yield process
            finally:
                process.kill()


def with_jobs(cluster, act, token=None):
    async def run():
        settings = {"tls": cluster.tls, "api_token": token or cluster.owner, "timeout_s": 30}
        async with holdfast.connect(cluster.endpoints, **settings) as client:
            return await act(Jobs(client))

    return asyncio.run(run())


def create(cluster, name, token=None, **fields):
    job = Job(**{"namespace": "default", "name": name, "kind": "probe", "destination": "main", **fields})
    with_jobs(cluster, lambda jobs: jobs.create(job), token)


def reaches(cluster, name, phase):
    """Returns the job's JSON."""
    seen = []
    eventually(lambda: seen.append(cluster.run(f"job show {name}")) or seen[-1]["phase"] == phase, phase)
    return seen[-1]


def beat(keys, name):
    """The pid and the count that a probe has last written."""
    return tuple(map(int, (keys.get(name).value or b"0 0").split()))


def unheld(cluster):
    lines = cluster.nodes[1].ask("/metrics", cluster.token)[1].splitlines()
    return "\n".join(line for line in lines if line.startswith("holdfast_job_unheld"))


def test_only_the_administrators_of_a_namespace_write_its_jobs(cluster):
    """The node refuses others, whatever they may write. The first job creates the namespace of jobs."""
    writer = cluster.user("writer", "write -n *", "read -n *")
    assert cluster.run("job list", 0, {"HOLDFAST_TOKEN": cluster.owner}) == {"jobs": [], "workers": []}
    with pytest.raises(holdfast.PermissionDeniedError):
        create(cluster, "first", writer)
    create(cluster, "first")
    cluster.run(f"role grant writer admin -n {JOBS}")
    cluster.settle()
    for token, namespace in ((writer, "default"), (cluster.owner, "other")):
        with pytest.raises(holdfast.PermissionDeniedError):
            create(cluster, "second", token, namespace=namespace)
    with pytest.raises(holdfast.InvalidError, match="already exists"):
        create(cluster, "first")
    cluster.run("job pause first", 3, {"HOLDFAST_TOKEN": writer})
    assert "only its budget" in str(cluster.run(f"namespace set {JOBS} --eviction lru", 3))

    assert "no worker is running" in cluster.run("job list")["jobs"][0]["problem"]
    assert 'name="first",namespace="default",phase="waiting"' in unheld(cluster)
    cluster.run("job delete first")
    assert cluster.run("job list") == {"jobs": [], "workers": []}


def test_a_client_with_rights_finds_a_namespace_that_is_newer_than_its_map(cluster):
    """As a worker must, which has connected before the first job."""
    with cluster.connect(cluster.owner, namespace="later") as client:
        cluster.run("namespace create later")
        cluster.run("role grant owner read -n later")
        cluster.settle()
        eventually(lambda: _can_read(client), "the client has fetched the map")


def _can_read(client):
    with suppress(holdfast.PermissionDeniedError):
        return not client.get("k")
    return False


def uptime_ms(cluster, process):
    """As the worker has stored it last. 0 while it is not listed."""
    workers = cluster.run("job list")["workers"]
    return sum(each["uptime_ms"] for each in workers if each["name"].endswith(f":{process.pid}"))


def test_another_worker_goes_on_after_a_freeze_and_after_a_stop(cluster, keys):
    """With the saved state, which the thawed worker cannot overwrite. A clean stop leaves no lease.

    The frozen worker is a finding, although no job waits for it.
    """
    with worker(cluster) as first:
        create(cluster, "moving")
        eventually(lambda: beat(keys, "moving")[1] >= 3, "the job counts")
        with worker(cluster) as second:
            earlier = uptime_ms(cluster, first)  # or the second would count as its replacement
            eventually(lambda: uptime_ms(cluster, first) > earlier, "the first is heard beside the second")
            first.send_signal(signal.SIGSTOP)
            _, before = beat(keys, "moving")
            eventually(lambda: beat(keys, "moving")[0] == second.pid, "the second worker has the job")
            assert beat(keys, "moving")[1] > before
            eventually(
                lambda: f":{first.pid} has been silent" in str(cluster.run("cluster health")), "a finding"
            )
            assert len(cluster.run("job list")["workers"]) == 1
            first.send_signal(signal.SIGCONT)
            eventually(lambda: "its lease has ended" in first.log(), "the first worker lets go")
            second.terminate()
            assert second.wait(60) == 0
            assert not str(cluster.run("job show moving")["worker"]).endswith(f":{second.pid}")
        eventually(lambda: beat(keys, "moving")[0] == first.pid, "the first worker has it again")
        cluster.run("job delete moving")


@pytest.fixture(scope="module")
def running(cluster):
    with worker(cluster) as process:
        yield process


def test_a_web_page_cannot_read_the_metrics_under_its_own_name(running):
    """It can make that name resolve to the worker."""

    def status(headers):
        return httpx.get(f"http://{running.http}/metrics", headers=headers, trust_env=False).status_code

    assert status({"host": "other.example", "accept-language": "en"}) == 403
    assert status({"host": "other.example"}) == 200
    assert status({"accept-language": "en"}) == 200


def test_a_failing_job_retries_beside_others_and_shows_no_secret(cluster, keys, running):
    """It works again by itself. Metrics tell the two apart."""
    keys.put("failing/order", "fail")
    for name in ("failing", "healthy"):
        create(cluster, name)
    shown = reaches(cluster, "failing", "retrying")
    assert reaches(cluster, "healthy", "running")["progress"]["doing"] == "counting"
    assert shown["problem"] == "OSError: postgresql://shop:***@127.0.0.1/shop says no to ***"
    with urllib.request.urlopen(f"http://{running.http}/metrics") as page:
        assert page.headers.get_param("version") == "0.0.4"
        metrics = page.read().decode()
    for name, value in (("failing", 0), ("healthy", 1)):
        assert f'holdfast_job_running{{kind="probe",name="{name}",namespace="default"}} {value}.0' in metrics
    assert PASSWORD not in running.log() + json.dumps(cluster.run("job list"))

    keys.delete("failing/order")
    assert reaches(cluster, "failing", "running")["problem"] is None
    for name in ("failing", "healthy"):
        cluster.run(f"job delete {name}")


def test_pause_returns_when_the_job_rests_and_a_stopped_job_waits_for_resume(cluster, keys, running):
    """A job that is done is not run again."""
    create(cluster, "obeying")
    reaches(cluster, "obeying", "running")
    assert cluster.run("job pause obeying")["worker"] is None
    rested = beat(keys, "obeying")
    keys.put("obeying/order", "stop")
    assert "has stopped again: it was told to stop" in str(cluster.run("job resume obeying", 1))
    assert beat(keys, "obeying") == rested
    eventually(lambda: 'phase="stopped"' in unheld(cluster), "the node reports the stopped job")
    keys.put("obeying/order", "end")
    assert cluster.run("job resume obeying")["phase"] == "done"
    assert "is done" in str(cluster.run("job resume obeying", 1))
    cluster.run("job delete obeying")
    assert unheld(cluster) == ""


def test_a_job_that_does_not_fit_a_worker_is_left_alone_with_the_reason(cluster, keys, running):
    """It starts once the worker's file has its destination. A definition cannot name another namespace."""
    reasons = {
        "newer": ({"format": 2}, "up to format 1"),
        "unknown": ({"kind": "sweep"}, "does not know the kind 'sweep'"),
        "intruder": ({"destination": "reserved"}, "does not permit namespace default"),
        "foreign": ({"namespace": "other"}, "lacks the admin permission on namespace other"),
        "early": ({"destination": "later"}, "has no destination 'later' (it has: main, reserved)"),
    }
    for name, (fields, _) in reasons.items():
        create(cluster, name, cluster.token, **fields)
    forged = {"namespace": "other", "name": "forged", "kind": "probe", "destination": "reserved", "id": "1"}
    with_jobs(cluster, lambda jobs: jobs.client.put("v1/jobs/default/forged", json.dumps(forged)))
    reasons["forged"] = ({}, "it calls itself 'other/forged'")
    eventually(lambda: running.log().count("job.left_alone") == 5, "the worker says why")
    problems = {job["name"]: job["problem"] for job in cluster.run("job list")["jobs"]}
    assert [name for name, (_, reason) in reasons.items() if reason not in problems[name]] == []

    (cluster.home / "worker.toml").write_text(CONFIG + '[destinations.later]\nurl = "sqlite:///later.db"\n')
    reaches(cluster, "early", "running")
    assert "if you mean other/foreign" in str(cluster.run("job delete foreign", 1))
    for name, (fields, _) in reasons.items():
        cluster.run(f"job delete {name} -n {fields.get('namespace', 'default')}")


def test_a_worker_is_not_ready_while_a_job_lacks_only_the_list_of_namespaces(cluster, running):
    """That is how 0.7.0 leaves a shared destination. The job continues once the list is there."""

    def is_ready():
        try:
            return urllib.request.urlopen(f"http://{running.http}/readyz", timeout=30).status == 200
        except urllib.error.HTTPError as refusal:
            refusal.close()
            return False

    config = cluster.home / "worker.toml"
    create(cluster, "shared")
    reaches(cluster, "shared", "running")  # its user administers nothing else
    cluster.run("role grant owner admin -n other")
    eventually(lambda: not is_ready(), "the worker is not ready")
    assert "add default to its `namespaces`" in reaches(cluster, "shared", "waiting")["problem"]
    assert """names no namespaces, so the jobs of ["default"] do not run""" in running.log()

    config.write_text(CONFIG.replace("password_env", 'namespaces = ["default"]\npassword_env'))
    reaches(cluster, "shared", "running")
    assert is_ready()
    cluster.run("job delete shared")
    cluster.run("role revoke owner admin -n other")
    cluster.settle()
    config.write_text(CONFIG)


def test_delete_asks_before_it_discards_changes(cluster, keys):
    """And it drops the job's consumer."""
    keys.changes.create("queued", prefix="queued/")
    create(cluster, "queued", consumer="queued", paused=True)
    keys.put("queued/1", "x")

    assert "--confirm queued" in str(cluster.run("job delete queued", 2))
    assert cluster.run("job show queued")["queue"] is not None
    assert cluster.run("job delete queued --confirm queued")["discarded"] == 1
    assert keys.changes.list() == []

    create(cluster, "mirror", kind="mirror", paused=True)
    assert "`holdfast mirror delete default`" in str(cluster.run("job delete mirror", 2))
    cluster.run("job delete mirror --confirm mirror")


def test_what_a_stub_has_written_harms_no_other_job(cluster, keys):
    """Deleting a copy leaves the original its queue. Keys without a valid name are no jobs."""
    keys.changes.create("shared")
    for name in ("original", "copy"):
        create(cluster, name, kind="write-behind", consumer="shared", paused=True)
    strays = (b"v1/jobs/default/a/b", b"v1/jobs/default/\xff")
    for key in strays:
        with_jobs(cluster, lambda jobs, key=key: jobs.client.put(key, "{}"))

    cluster.run("job delete copy")
    assert [each.name for each in keys.changes.list()] == ["shared"]
    assert "its settings are invalid" in str(cluster.run("write-behind resolve original --trust both", 1))
    assert "`holdfast job delete default/original`" in str(
        cluster.run(f"namespace delete {JOBS} --confirm {JOBS}", 3)
    )
    cluster.run("job delete original")
    assert (keys.changes.list(), unheld(cluster)) == ([], "")
    assert not any(job["problem"] for job in cluster.run("job list")["jobs"])
    for key in strays:
        with_jobs(cluster, lambda jobs, key=key: jobs.client.delete(key))


def test_a_restore_brings_jobs_back_paused(cluster, keys, running, tmp_path):
    """Also under a running worker. Done jobs stay done, and jobs of the cluster are never replaced."""
    keys.put("ended/order", "end")
    for name, phase in (("ended", "done"), ("saved", "running")):
        create(cluster, name)
        reaches(cluster, name, phase)
    cluster.run(f"backup create {tmp_path}/backup")
    restore = f"backup restore {tmp_path}/backup -n {JOBS}"
    assert "stores the job" in str(cluster.run(restore, 3))
    for job in cluster.run("job list")["jobs"]:
        cluster.run(f"job delete {job['namespace']}/{job['name']}")
    _, before = beat(keys, "saved")

    assert "paused" in cluster.run(restore)["notes"][0]
    assert [cluster.run(f"job show {name}")["phase"] for name in ("ended", "saved")] == ["done", "paused"]
    assert cluster.run("job resume saved")["phase"] == "running"
    eventually(lambda: beat(keys, "saved")[1] > before, "it counts again")
