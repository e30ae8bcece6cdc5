"""The Django backend under gunicorn, with real nodes."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys

import httpx
import pytest

from tests.integration.process_cluster import ROOT, running

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("django")) as started:
        yield started


@pytest.fixture(scope="module")
def browser(cluster, tmp_path_factory):
    """Workers are forked from a master that has used the cache, and replaced after five requests."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        flags = f"--preload --workers 2 --max-requests 5 --bind fd://{listener.fileno()}".split()
        home = str(tmp_path_factory.mktemp("home"))  # gunicorn may put a control socket there
        server = subprocess.Popen(
            [sys.executable, "-m", "gunicorn", *flags, "tests.integration.django_site"],
            cwd=ROOT,
            env={
                **os.environ,
                "HOLDFAST_ENDPOINTS": cluster.endpoints,
                "HOME": home,
                "XDG_RUNTIME_DIR": home,
            },
            pass_fds=[listener.fileno()],
        )
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
    try:
        with httpx.Client(base_url=url, timeout=60, trust_env=False) as client:
            yield client
    finally:
        server.terminate()
        server.wait(60)


def test_forked_workers_share_the_cache(browser):
    """Each reads its own writes, also with a near cache. A page of 1.6 MB is cached."""
    answers = [browser.get("/count").json() for _ in range(12)]

    assert [(each["number"], each["read"]) for each in answers] == [(n, n) for n in range(1, 13)]
    assert len({each["motto"] for each in answers}) == 1
    assert len({each["pid"] for each in answers}) > 2
    assert len({browser.get("/page").text[:32] for _ in range(3)}) == 1


def test_an_election_loses_no_session(cluster, browser):
    """With the default timeout, reads and writes of sessions wait for the new leader."""
    assert browser.get("/visit").text == "1"
    leader = cluster.leader()
    leader.signal(signal.SIGSTOP)  # the others would notice a kill within the timeout
    try:
        assert [browser.get("/visit").text for _ in range(3)] == ["2", "3", "4"]
    finally:
        leader.signal(signal.SIGCONT)
