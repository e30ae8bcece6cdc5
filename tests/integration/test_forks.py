"""Programs that use the SDK and fork: neither parent nor child is disturbed."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.certificates import variables
from tests.integration.secured_cluster import secured
from tests.unit.holdfast.scripted_node import served

pytestmark = pytest.mark.slow


def test_only_the_child_counts_a_fork():
    """The parent's count stays the same."""
    program = (
        "import multiprocessing; from holdfast._process import fork_guard;"
        "fork = multiprocessing.get_context('fork');"
        "there, here = fork.Pipe(); child = fork.Process(target=lambda: there.send(fork_guard.count()));"
        "child.start(); print(here.recv(), fork_guard.count()); child.join()"
    )
    said = subprocess.run([sys.executable, "-c", program], check=True, capture_output=True, text=True)
    assert said.stdout.split() == ["1", "0"]


FORKING_PROGRAM = """
import asyncio, gc, logging, os, signal, sys, threading, time, holdfast
from holdfast.patterns import BlockingLock

logging.basicConfig(level=logging.DEBUG)
used, forks = sys.argv[1] == "used", int(sys.argv[2])
near = holdfast.NearCache(prefixes="near/")
client = holdfast.connect_blocking(namespace="shared", wait=False, timeout_s=60, near_cache=near)
assert len(os.listdir("/proc/self/task")) == 1 if os.path.isdir("/proc") else True

def followed(key, value):
    while (found := client.get(key, bound_ms=1000)).value != value or not found.served.age_ms:
        time.sleep(0.005)

async def write(key):
    async with holdfast.connect(namespace="shared", timeout_s=60, direct=False) as own:
        await own.put("large", bytes(1 << 20))
        assert [len(found.value) for found in await own.get_many(["large"] * 5)] == [1 << 20] * 5
        await own.put(key, "new")

def child(number):
    signal.alarm(100)
    gc.collect()
    key = f"near/{used}/{number}"
    with client.watch(prefix=key, or_snapshot=True) as watch:
        client.put(key, "old")
        followed(key, b"old")
        asyncio.run(write(key))
        followed(key, b"new")
        next(item for item in watch if getattr(item, "value", None) == b"new")
    with BlockingLock(client, f"lock/{number}").hold():
        client.increment(f"children/{used}")
    try:
        holdfast.connect_blocking(api_token="holdfast_wrong", timeout_s=60)
    except holdfast.UnauthenticatedError:
        return
    raise AssertionError("a wrong token was accepted")

counts, is_over = [], False
def count():
    while not is_over:
        counts.append(client.increment("parent").value)
threads = [threading.Thread(target=count, daemon=True) for _ in range(2 * used)]
if used:
    client.get("near/parent", bound_ms=1000)
for thread in threads:
    thread.start()
for number in range(forks):
    if (pid := os.fork()) == 0:
        child(number)
        sys.exit(0)
    assert os.waitpid(pid, 0)[1] == 0
is_over = True
for thread in threads:
    thread.join()
assert sorted(counts) == list(range(1, len(counts) + 1))
print(client.get(f"children/{used}").value.decode())
client.close()
"""


@pytest.fixture(scope="module")
def secured_environment(tmp_path_factory):
    with secured(tmp_path_factory.mktemp("forks"), nodes=1) as cluster:
        cluster.run("namespace create shared --noevict")
        settings = {"HOLDFAST_ENDPOINTS": cluster.endpoints, "HOLDFAST_TOKEN": cluster.token}
        yield os.environ | variables(cluster.tls._asdict()) | settings


@pytest.mark.parametrize(("parent", "forks"), [("unused", 1), ("used", 4)])
def test_a_client_that_does_not_wait_serves_each_process(secured_environment, parent, forks):
    """With TLS, a token, a near cache, watches and locks, also while threads of the parent use it."""
    command = [sys.executable, "-c", FORKING_PROGRAM, parent, str(forks)]
    said = subprocess.run(
        command, env=secured_environment, check=False, capture_output=True, text=True, timeout=110
    )

    assert (said.returncode, said.stdout.strip()) == (0, str(forks)), said.stderr
    assert "holdfast_wrong" not in said.stderr  # no token is logged


def test_a_fork_waits_until_the_loop_of_a_client_pauses():
    """In the middle of a TLS handshake, the loop's thread may hold a lock that the child needs."""
    program = """
import os, threading
from holdfast._blocking.loop_thread import LoopThread
from holdfast._process import fork_locks
fork_locks.WAIT_S = 60
thread, steps, is_busy, is_forking = LoopThread(), [], threading.Event(), threading.Event()
async def work():
    is_busy.set()
    is_forking.wait()
    steps.append("done")
os.register_at_fork(before=is_forking.set)
threading.Thread(target=thread.run, args=(work(),)).start()
is_busy.wait()
if os.fork() == 0:
    os._exit(not steps)
print(os.wait()[1])
thread.run(work())
"""
    command = [sys.executable, "-c", program]
    assert subprocess.run(command, check=True, capture_output=True, text=True, timeout=100).stdout == "0\n"


def test_a_child_does_not_finalize_the_tasks_of_its_parents_client():
    """They would end the parent's calls, on the sockets and the selector that the two share."""
    program = """
import asyncio, gc, os, sys, weakref, holdfast
gc.disable()
loop = asyncio.new_event_loop()
loop.run_until_complete(holdfast.connect(sys.argv[1]))
tasks = weakref.WeakSet(asyncio.all_tasks(loop))
before = len(tasks)
del loop
if os.fork() == 0:
    gc.collect()
    os._exit(not 0 < before == len(tasks))
print(os.wait()[1])
"""
    with served() as cluster:
        command = [sys.executable, "-c", program, *cluster.endpoints]
        assert subprocess.run(command, check=True, capture_output=True, text=True).stdout == "0\n"


@pytest.mark.parametrize("child", ["os._exit(0)", "sys.exit(0)", "None"], ids=["exits", "ends", "execs"])
def test_a_child_that_does_not_use_the_client_survives(child):
    """Also while threads of the parent use it, whether the child ends normally or starts another program."""
    program = f"""
import collections, os, subprocess, sys, threading, holdfast
client = holdfast.connect_blocking(sys.argv[1])
is_over = False
def use():
    while not is_over:
        client.put("k", "v")
threads = [threading.Thread(target=use, daemon=True) for _ in range(2)]
for thread in threads:
    thread.start()
ended = collections.Counter()
for _ in range(50):
    if {child!r} == "None":
        ended[subprocess.call(["true"], preexec_fn=lambda: None)] += 1
        continue
    number = os.fork()
    if number == 0:
        is_over = True
        {child}
    ended[os.waitstatus_to_exitcode(os.waitpid(number, 0)[1])] += 1
is_over = True
for thread in threads:
    thread.join()
client.close()
print(dict(ended), os.environ.get("GRPC_ENABLE_FORK_SUPPORT"))
"""
    with served() as cluster:
        command = [sys.executable, "-c", program, *cluster.endpoints]
        said = subprocess.run(command, check=True, capture_output=True, text=True, timeout=280)

    assert said.stdout.split("\n")[-2] == "{0: 50} None"


def test_a_fork_that_runs_no_hooks_is_noticed():
    """uWSGI forks so by default. Its workers must not wait for a thread that only the master has."""
    program = """
import ctypes, os, signal, sys, holdfast
from holdfast._process import fork_locks
client = holdfast.connect_blocking(sys.argv[1], wait=False)
client.put("k", "v")
fork_locks._acquire_all()  # the test must not fork in a lookup
if ctypes.PyDLL(None).fork() == 0:
    signal.alarm(15)
    client.put("k", "of the child")
    os._exit(0)
fork_locks._release_all()
sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""
    with served() as cluster:
        subprocess.run([sys.executable, "-c", program, cluster.endpoints[0]], check=True, timeout=60)
