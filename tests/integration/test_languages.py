"""Other languages: the programs of examples/ and the commands of the guide, while nodes die and return.

All languages are built at once and watch the same cluster, so the module takes one outage of each node.
"""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.certificates import Certificates, variables
from tests.integration.direct import Node
from tests.integration.example_programs import LANGUAGES, ROOT, Missing, Programs, go, go_examples, run
from tests.integration.process_cluster import NodeProcess, ProcessCluster, eventually, running

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]  # the first build of a language takes most of it

GUIDE = ROOT / "docs/guide/other-languages.md"
GUIDE_PORTS = {"7400": 1, "7401": 2, "7402": 3}
FIRST = """\
put
linearizable eco
session eco
bounded eco
any eco
many off failed 0
txn true true
refused REASON_CONDITION_FAILED OUTCOME_REFUSED
"""
PREFIX = "watched/"


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Future[Programs]]]:
    """Starts to build all languages."""
    with ThreadPoolExecutor() as pool:
        yield {name: pool.submit(build, tmp_path_factory.mktemp(name)) for name, build in LANGUAGES.items()}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with running(tmp_path_factory.mktemp("languages"), splits=(f"{PREFIX}m",)) as cluster:
        yield cluster


class Tried(NamedTuple):
    """What the programs of one language printed."""

    first: list[str]  # with all nodes, and with each node dead
    watch: str


@pytest.fixture(scope="module")
def tried(
    cluster: ProcessCluster, built: dict[str, Future[Programs]], tmp_path_factory: pytest.TempPathFactory
) -> dict[str, Tried]:
    """Runs the programs of all languages while each node is killed and started again."""
    programs = {name: made.result() for name, made in built.items() if made.exception() is None}
    home = tmp_path_factory.mktemp("watches")
    first = {name: [run_first(cluster, program)] for name, program in programs.items()}
    waiting = {name: home / name for name in programs}
    put(cluster.nodes[1], "a0", "z0")
    with ExitStack() as stack:
        for name, program in programs.items():
            target = stack.enter_context(waiting[name].open("wb"))
            command = [*program.watch, cluster.endpoints, PREFIX]
            watch = stack.enter_context(subprocess.Popen(command, stdout=target, stderr=subprocess.STDOUT))
            stack.callback(watch.kill)
        wait_shown(waiting, "a0", "z0")
        for number, node in cluster.nodes.items():
            node.kill()
            put(cluster.nodes[number % 3 + 1], f"a{number}", f"z{number}")
            for name, program in programs.items():
                first[name].append(run_first(cluster, program))
            wait_shown(waiting, f"a{number}", f"z{number}")
            cluster.start()
    return {name: Tried(first[name], (home / name).read_text()) for name in programs}


def put(node: NodeProcess, *keys: str) -> None:
    with Node(node.address) as stubs:
        for key in keys:
            stubs.put(PREFIX + key, "new")


def wait_shown(output: dict[str, Path], *keys: str) -> None:
    """Waits until all watches have printed the keys. Gives up one that does not: its test will fail."""
    for name, path in list(output.items()):
        try:
            eventually(lambda p=path: all(key in p.read_text() for key in keys), f"{name} shows {keys}")
        except AssertionError:
            del output[name]


def run_first(cluster: ProcessCluster, program: Programs) -> str:
    command = [*program.first, cluster.endpoints]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    return done.stdout + done.stderr


def results(name: str, built: dict[str, Future[Programs]], tried: dict[str, Tried]) -> Tried:
    """What a language printed. Skips if it is not installed, fails if it does not compile."""
    programs_of(name, built)
    return tried[name]


def programs_of(name: str, built: dict[str, Future[Programs]]) -> Programs:
    try:
        return built[name].result()
    except Missing as missing:
        pytest.skip(f"the {name} examples were not run: {missing}")


@pytest.mark.parametrize("name", LANGUAGES)
def test_every_call_of_the_example_works_with_a_dead_node(
    name: str, built: dict[str, Future[Programs]], tried: dict[str, Tried]
) -> None:
    """Reads at each level, rows, a transaction and a refused write print the same, whichever node is dead."""
    assert results(name, built, tried).first == [FIRST] * 4


@pytest.mark.parametrize("name", LANGUAGES)
def test_the_watch_of_the_example_misses_and_repeats_nothing(
    name: str, built: dict[str, Future[Programs]], tried: dict[str, Tried]
) -> None:
    """Two shards are watched while each node dies once. Each shows each change once, in order."""
    lines = results(name, built, tried).watch.splitlines()

    for half in "az":
        seen = [line for line in lines if f" {PREFIX}{half}" in line]
        assert seen == [
            f"KIND_SNAPSHOT {PREFIX}{half}0 new",
            *(f"KIND_PUT {PREFIX}{half}{number} new" for number in (1, 2, 3)),
        ], lines
    assert lines.count("start over") == 1


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """One node with a certificate for 127.0.0.1."""
    home = tmp_path_factory.mktemp("secured")
    certificates = Certificates(home / "certs")
    with closing(ProcessCluster(home, nodes=1, environment=variables(certificates.node()))) as cluster:
        cluster.nodes[1].tls = certificates.client()
        cluster.start(init=True)
        yield cluster.nodes[1]


@pytest.mark.parametrize("name", LANGUAGES)
def test_the_example_uses_tls_and_checks_the_host(
    name: str, built: dict[str, Future[Programs]], secured: NodeProcess
) -> None:
    """The same node is refused under a name that its certificate does not have."""
    assert secured.tls
    settings = [f"{key}={value}" for key, value in variables(secured.tls._asdict()).items()]
    command = ["env", *settings, *programs_of(name, built).first]

    right, wrong = (
        subprocess.run([*command, address], capture_output=True, text=True, timeout=60, check=False)
        for address in (secured.address, secured.address.replace("127.0.0.1", "localhost"))
    )

    assert right.stdout + right.stderr == FIRST
    assert wrong.returncode != 0
    assert "localhost" in wrong.stderr


@pytest.mark.parametrize("folder", ["examples/go", "bench/goload", "tests/conformance/drivers"])
def test_a_go_module_passes_vet_and_gofmt(folder: str, tmp_path: Path) -> None:
    """Also those that no test runs."""
    try:
        go(go_examples(tmp_path) if folder == "examples/go" else ROOT / folder, "vet", "./...")
    except Missing as missing:
        pytest.skip(str(missing))

    assert run("gofmt", "-l", folder, cwd=ROOT) == ""


def commands(cluster: ProcessCluster) -> list[list[str]]:
    """The plaintext grpcurl and buf commands of the guide, for this cluster."""
    text = GUIDE.read_text().replace("\\\n", "")
    for port, number in GUIDE_PORTS.items():
        text = text.replace(f"127.0.0.1:{port}", cluster.nodes[number].address)
    blocks = re.findall(r"```console\n(.*?)```", text, re.DOTALL)
    lines = [command for block in blocks for command in re.split(r"^\$ ", block, flags=re.MULTILINE)]
    return [shlex.split(line) for line in lines if line.startswith(("grpcurl -plaintext", "buf curl"))]


def runnable(words: list[str]) -> list[str]:
    """A command as this machine can run it. Without grpcurl, `buf curl` makes the same call."""
    if words[0] == "grpcurl" and not shutil.which("grpcurl"):
        data, address, method = words[-3:]
        words = ["buf", "curl", "--protocol", "grpc", "--http2-prior-knowledge", "-d", data]
        words.append(f"http://{address}/{method}")
    return [str(ROOT / ".ci/buf"), *words[1:]] if words[0] == "buf" else words


def test_the_commands_of_the_guide_work(cluster: ProcessCluster) -> None:
    """Each command succeeds in the order of the page. A watch ends after its first answer."""
    cluster.start()

    answers = [answer(runnable(words)) for words in commands(cluster)]

    assert "eco" in answers[1]
    assert len(answers) > 5


def answer(words: list[str]) -> str:
    """What a command prints: all of it, or of a watch the first answer."""
    with subprocess.Popen(
        words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, cwd=ROOT
    ) as command:
        assert command.stdout
        assert command.stderr
        if "Watch/WatchPrefix" in words[-1]:
            first = next((line for line in command.stdout if re.search("start_over|startOver", line)), "")
            command.kill()
            assert first, command.stderr.read()
            return first
        printed, problem = command.communicate(timeout=60)
    if "SKIPPED" in problem:
        pytest.skip(problem.strip())
    assert command.returncode == 0, f"{words}\n{problem}"
    return printed
