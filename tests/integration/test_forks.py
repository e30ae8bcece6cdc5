"""Programs that use the SDK and fork: neither parent nor child is disturbed."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.unit.holdfast.test_blocking import served


def test_only_the_child_counts_a_fork():
    """The parent's count stays the same."""
    program = (
        "import multiprocessing; from holdfast._process import fork_guard;"
        "fork = multiprocessing.get_context('fork');"
        "there, here = fork.Pipe(); child = fork.Process(target=lambda: there.send(fork_guard.count));"
        "child.start(); print(here.recv(), fork_guard.count); child.join()"
    )
    said = subprocess.run([sys.executable, "-c", program], check=True, capture_output=True, text=True)
    assert said.stdout.split() == ["1", "0"]


def test_a_child_can_connect_if_the_parent_had_no_client():
    """It is refused if the parent had one, even a closed one, because gRPC may hang there."""
    program = """
import multiprocessing, sys, holdfast
from holdfast._process import fork_guard
def child(result):
    try:
        with holdfast.connect_blocking(sys.argv[1]) as own:
            own.put('k', '2')
            result.send('serves')
    except holdfast.RefusedError as refused:
        assert refused.reason is holdfast.Reason.STOPPED, refused
        result.send('refused')
for _ in range(2):
    fork = multiprocessing.get_context('fork')
    there, here = fork.Pipe()
    process = fork.Process(target=child, args=(there,))
    process.start()
    print(here.recv(), flush=True)
    process.join()
    fork_guard.start_grpc()  # as the first client does
"""
    with served() as cluster:
        command = [sys.executable, "-c", program, *cluster.endpoints]
        said = subprocess.run(command, check=True, capture_output=True, text=True, timeout=60)

    assert said.stdout.split() == ["serves", "refused"]


@pytest.mark.timeout(300)  # fifty interpreters end, one after another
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
