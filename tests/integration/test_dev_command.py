"""`holdfast dev -- COMMAND`: a throwaway cluster for one command, with or without faults."""

from __future__ import annotations

import json
import os
import pty
import re
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.integration.dev_cluster import CLI
from tests.integration.macos import FULL_SYNCS
from tests.integration.other_systems import imitation
from tests.integration.process_cluster import eventually

pytestmark = pytest.mark.slow

ONE_NODE = ("--nodes", "1")
CONNECT = "import holdfast, os, signal, sys\ncache = holdfast.connect_blocking(timeout_s=60)\n"
# Waits for a signal, and then uses the cluster, as a test's teardown does.
# The signals are blocked, because `pause` would miss one that comes just before it.
TEARDOWN = f"""import signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT, signal.SIGTERM])
{CONNECT}
print("waiting", flush=True)
signal.sigwait([signal.SIGINT, signal.SIGTERM])
print("counted", cache.increment("teardowns").value, flush=True)
sys.exit(9)
"""
# Counts until a kill, a pause and a split are over, which are the first faults of its seed.
COUNTS_ONCE = f"""{CONNECT}
import holdfast.admin
with holdfast.admin.connect_blocking(timeout_s=60) as admin:
    count = 0
    while len(admin.list_shards()) == 1:
        for _ in range(100):
            count += 1
            assert cache.increment("visits").value == count
"""
ECHOES_TWICE = "print(input(), flush=True); print(input())"
RETRIES_BLINDLY = """
import itertools, os, grpc
from holdfast.v1 import cache_pb2, cache_pb2_grpc
stubs = itertools.cycle(
    cache_pb2_grpc.CacheStub(grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)]))
    for address in os.environ["HOLDFAST_ENDPOINTS"].split(",")
)
for count in itertools.count(1):
    while True:
        try:
            request = cache_pb2.IncrementRequest(key={"key": b"visits"}, increment={"by": 1})
            total = next(stubs).Increment(request, timeout=2).number
            break
        except grpc.RpcError:
            pass
    assert total == count, "counted twice"
"""


class Runs:
    """Starts `holdfast dev`, with a temporary folder and a variable that mark all that it makes."""

    def __init__(self, folder: Path) -> None:
        self.temporary = folder / "tmp"
        self.temporary.mkdir()
        self.environment = {**os.environ, "TMPDIR": str(self.temporary), "MARK_OF_THE_TEST": str(folder)}
        self._mark = f"MARK_OF_THE_TEST={folder}\0".encode()

    @contextmanager
    def start(self, *words: str, before=(), **streams):
        streams = streams or {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        command = [*before, *CLI, "dev", *words]
        with subprocess.Popen(
            command, env=self.environment, text=True, start_new_session=not before, **streams
        ) as process:
            try:
                yield process
            finally:
                process.terminate()

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        with self.start(*words) as process:
            return ended(process)

    def processes(self) -> list[int]:
        found = []
        for file in Path("/proc").glob("[0-9]*/environ"):
            with suppress(OSError):
                found += [int(file.parent.name)] if self._mark in file.read_bytes() else []
        return found

    def check_nothing_is_left(self) -> None:
        eventually(lambda: not self.processes(), "all processes have ended")
        assert list(self.temporary.iterdir()) == []


def ended(process: subprocess.Popen[str]) -> subprocess.CompletedProcess[str]:
    output, errors = process.communicate(timeout=240)
    return subprocess.CompletedProcess(process.args, process.returncode, output, errors)


def python(code: str) -> tuple[str, ...]:
    return "--", sys.executable, "-c", code


@pytest.fixture
def runs(tmp_path):
    return Runs(tmp_path)


class Terminal:
    def __init__(self) -> None:
        self.keyboard, self.device = pty.openpty()

    def type(self, keys: str) -> None:
        os.write(self.keyboard, keys.encode())


@pytest.fixture
def terminal():
    made = Terminal()
    yield made
    os.close(made.keyboard)
    os.close(made.device)


def test_two_runs_at_once_have_their_own_clusters_and_statuses(runs):
    code = CONNECT + "print(cache.increment('runs').value, flush=True); sys.exit(int(input()))"
    with runs.start(*ONE_NODE, *python(code)) as first, runs.start(*ONE_NODE, *python(code)) as second:
        assert [first.stdout.readline(), second.stdout.readline()] == ["1\n", "1\n"]
        first.stdin.write("0\n")
        second.stdin.write("7\n")
        ends = [ended(first), ended(second)]

    assert [(end.returncode, end.stdout) for end in ends] == [(0, ""), (7, "")]
    runs.check_nothing_is_left()


def test_a_command_that_crashes_takes_its_children_along(runs):
    end = runs.run(*ONE_NODE, "--", "sh", "-c", "sleep 600 & kill -KILL $$")

    assert end.returncode == 128 + signal.SIGKILL
    runs.check_nothing_is_left()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=lambda number: number.name)
def test_a_signal_goes_to_the_command_and_the_cluster_serves_its_teardown(number, runs):
    with runs.start(*ONE_NODE, *python(TEARDOWN)) as process:
        assert process.stdout.readline() == "waiting\n"
        process.send_signal(number)
        end = ended(process)

    assert (end.returncode, end.stdout) == (9, "counted 1\n"), end.stderr
    runs.check_nothing_is_left()


def test_a_command_that_dies_of_ctrl_c_ends_the_loop_of_a_shell(runs):
    """A shell tells that by the way in which its child has ended."""
    end = runs.run(*ONE_NODE, "--", "sh", "-c", "kill -INT $$")

    assert end.returncode == -signal.SIGINT
    runs.check_nothing_is_left()


def test_a_cancelled_run_is_no_success_even_if_the_command_ends_well(runs):
    with runs.start(*ONE_NODE, "--", "sh", "-c", "trap 'exit 0' TERM; echo waiting; read line") as process:
        assert process.stdout.readline() == "waiting\n"
        process.terminate()
        assert process.wait(60) == 128 + signal.SIGTERM


@pytest.mark.parametrize("reads", [False, True], ids=["in the background", "after it has read a line"])
def test_ctrl_c_at_a_terminal_reaches_the_command_once(reads, runs, terminal):
    """A second one would interrupt its teardown. The child that it leaves is killed."""
    code = "import subprocess; subprocess.Popen(['sh', '-c', 'trap \"\" INT HUP; sleep 600'])\n"
    code += "assert input() == 'typed'\n" * reads + TEARDOWN
    streams = {"stdin": terminal.device, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with runs.start(*ONE_NODE, *python(code), before=("setsid", "--ctty"), **streams) as process:
        terminal.type("typed\n")
        assert process.stdout.readline() == "waiting\n"
        terminal.type("\x03")
        end = ended(process)

    assert (end.returncode, end.stdout) == (9, "counted 1\n"), end.stderr
    runs.check_nothing_is_left()


def test_ctrl_z_returns_to_the_shell_and_fg_continues_the_command(runs, terminal):
    script = 'set -m; "$@"; echo "stopped $?"; fg >/dev/null'
    shell = ("setsid", "--ctty", "bash", "-c", script, "bash")
    streams = {"stdin": terminal.device, "stdout": subprocess.PIPE, "stderr": terminal.device}
    with runs.start(*ONE_NODE, *python(ECHOES_TWICE), before=shell, **streams) as process:
        terminal.type("one\n")
        assert process.stdout.readline() == "one\n"
        terminal.type("\x1a")
        assert process.stdout.readline() == f"stopped {128 + signal.SIGTSTP}\n"
        terminal.type("two\n")
        end = ended(process)

    assert (end.returncode, end.stdout) == (0, "two\n")
    runs.check_nothing_is_left()


def test_a_signal_during_the_start_is_no_success(runs):
    with runs.start("--", "echo", "it ran") as process:
        assert process.stderr.readline().startswith("starting 3 nodes")
        process.terminate()
        end = ended(process)

    assert (end.returncode, end.stdout) == (128 + signal.SIGTERM, "")
    runs.check_nothing_is_left()


def test_nodes_do_not_outlive_a_killed_supervisor(runs):
    with runs.start(*ONE_NODE, "--", "sh", "-c", "echo ready; cat") as process:
        assert process.stdout.readline() == "ready\n"
        process.kill()
        ended(process)

    eventually(lambda: not runs.processes(), "the node has ended")


def test_variables_of_another_cluster_reach_neither_nodes_nor_command(runs, tmp_path):
    other = {
        "HOLDFAST_CONTEXT": "production",
        "HOLDFAST_TOKEN": "secret",
        "HOLDFAST_ENDPOINTS": "127.0.0.1:1",
    }
    runs.environment |= other | {"HOLDFAST_DATA_DIR": str(tmp_path / "other")}
    code = (
        CONNECT
        + "print(cache.increment('n').value, os.getenv('HOLDFAST_CONTEXT'), os.getenv('HOLDFAST_TOKEN'))"
    )

    end = runs.run(*ONE_NODE, *python(code))

    assert end.stdout == "1 None None\n", end.stderr
    assert not (tmp_path / "other").exists()


def test_a_secure_cluster_on_macos_syncs_fully_and_keeps_its_data(runs, tmp_path):
    """The second run needs a new token from the node's socket, whose path is too long for macOS."""
    runs.environment |= imitation("darwin", tmp_path)
    data = tmp_path / ("deep" * 25)
    words = (
        *ONE_NODE,
        "--secure",
        "--data",
        str(data),
        *python(CONNECT + "print(cache.increment('runs').value)"),
    )

    ends = [runs.run(*words), runs.run(*words)]

    assert [end.stdout for end in ends] == ["1\n", "2\n"], ends
    synced = {Path(line) for line in (tmp_path / FULL_SYNCS).read_text().splitlines()}
    wal = data / "node-1/data/wal"
    assert wal in synced & {path.parent for path in synced}
    assert "Traceback" not in (data / "node-1/log").read_text()
    assert json.loads((data / "cluster.json").read_text())["base_port"] == 7400, "as `make run` needs it"
    runs.check_nothing_is_left()


def test_only_the_flag_opens_a_cluster_to_other_addresses(runs):
    code = "import os, socket; port = int(os.environ['HOLDFAST_ENDPOINTS'].split(':')[1])\n"
    code += "print(socket.socket().connect_ex(('127.0.0.2', port)) == 0)"

    ends = [runs.run(*ONE_NODE, *flags, *python(code)) for flags in ([], ["--all-interfaces"])]

    assert [end.stdout for end in ends] == ["False\n", "True\n"], ends


def test_the_sdk_counts_once_under_chaos_and_the_faults_are_listed(runs):
    end = runs.run("--chaos", "--seed", "8", *python(COUNTS_ONCE))

    assert end.returncode == 0, end.stderr
    faults = re.findall(r"(?m)^  \d\d:\d\d:\d\d\.\d{3}  \+[\d.]+ s  (\w+)", end.stderr)
    assert {"killed", "paused", "split"} <= set(faults), end.stderr
    assert "--seed 8 plans the same faults again" in end.stderr
    runs.check_nothing_is_left()


def test_chaos_exposes_a_retry_without_an_idempotency_key(runs):
    end = runs.run("--chaos", "--seed", "1", *python(RETRIES_BLINDLY))

    assert end.returncode == 1
    assert "AssertionError: counted twice" in end.stderr
    runs.check_nothing_is_left()


@pytest.mark.parametrize(
    ("words", "status", "text"),
    [
        (["--", "no-such-program"], 127, "there is no program 'no-such-program'"),
        (["--chaos", "--nodes", "2", "--", "true"], 2, "--chaos needs at least 3 nodes, not 2"),
        (["--"], 2, "there is no command after --"),
        (["--seed", "1", "--", "true"], 2, "--seed only applies to --chaos"),
    ],
)
def test_a_run_that_cannot_work_is_refused_before_any_node_starts(words, status, text, runs):
    end = runs.run(*words)

    assert (end.returncode, text in end.stderr, "starting" in end.stderr) == (status, True, False), end.stderr
    runs.check_nothing_is_left()
