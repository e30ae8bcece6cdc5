"""The commands and the programs of docs/clients/grpc.md, on real nodes."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.command_line import Holdfast
from tests.integration.example_programs import GRPCURL, ROOT, Missing, go, run
from tests.integration.process_cluster import ProcessCluster, running

pytestmark = pytest.mark.slow

GUIDE = ROOT / "docs/clients/grpc.md"
GUIDE_PORTS = {"7400": 1, "7401": 2, "7402": 3}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with running(tmp_path_factory.mktemp("guide")) as cluster:
        yield cluster


def blocks_of(language: str, cluster: ProcessCluster, page: Path = GUIDE) -> list[str]:
    """With the addresses of this cluster."""
    text = page.read_text().replace("\\\n", "")
    for port, number in GUIDE_PORTS.items():
        text = text.replace(f"127.0.0.1:{port}", cluster.nodes[number].address)
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)


def test_the_program_of_the_guide_counts(cluster: ProcessCluster) -> None:
    """Each run has a new idempotency key."""
    program, _ = blocks_of("python", cluster)

    printed = [
        run(sys.executable, "-c", program, cwd=ROOT, environment={"no_proxy": "127.0.0.1"}) for _ in range(2)
    ]

    assert printed == ["1\n", "2\n"]


def test_the_streaming_program_of_the_guide_reads_what_it_has_written(cluster: ProcessCluster) -> None:
    _, program = blocks_of("python", cluster)

    printed = run(sys.executable, "-c", program, cwd=ROOT, environment={"no_proxy": "127.0.0.1"})

    values = {int(sequence): value for sequence, _, *value in map(str.split, printed.splitlines())}
    assert values == {1: [], 2: ["eco"], 3: [], 4: ["eco"], 5: [], 6: ["eco"]}


def test_the_go_stub_of_the_guide_reads_what_it_has_written(cluster: ProcessCluster, tmp_path: Path) -> None:
    (program,) = blocks_of("go", cluster)
    (tmp_path / "main.go").write_text(program)
    try:
        go(ROOT / "client/go", "build", "-o", tmp_path / "stream", tmp_path / "main.go")
    except Missing as missing:
        pytest.skip(str(missing))

    printed = run(tmp_path / "stream", cwd=tmp_path)

    values = {int(sequence): value for sequence, _, *value in map(str.split, printed.splitlines())}
    assert values == {1: [], 2: ["eco"], 3: [], 4: ["eco"], 5: [], 6: ["eco"]}


def test_a_second_service_reads_the_write_of_the_first(cluster: ProcessCluster) -> None:
    blocks = blocks_of("python", cluster, ROOT / "docs/consistency.md")
    (program,) = [block for block in blocks if "CacheStub" in block]

    assert run(sys.executable, "-c", program, cwd=ROOT, environment={"no_proxy": "127.0.0.1"}) == "paid\n"


def commands(cluster: ProcessCluster) -> list[list[str]]:
    """The plaintext grpcurl and buf commands of the guide."""
    blocks = blocks_of("console", cluster)
    lines = [command for block in blocks for command in re.split(r"^\$ ", block, flags=re.MULTILINE)]
    return [shlex.split(line) for line in lines if line.startswith(("grpcurl -plaintext", "buf curl"))]


def runnable(words: list[str]) -> list[str]:
    """A command with the path of its program."""
    program = ROOT / ".ci/buf" if words[0] == "buf" else GRPCURL
    if not program:
        pytest.skip("grpcurl is not installed")
    return [str(program), *words[1:]]


def test_the_commands_of_the_guide_work(cluster: ProcessCluster) -> None:
    """Each command succeeds in the order of the page. A watch ends after its first answer."""
    answers = [answer(runnable(words)) for words in commands(cluster)]

    assert "eco" in answers[1]
    assert len(answers) > 5


@pytest.mark.parametrize(
    ("symbol", "comment"),
    [
        ("Cache", "// Reads and writes keys."),
        ("Cache.Get", "// Reads one key."),
        ("DevicesUpdateRequest.desired", "as JSON inside a string"),
        ("DevicesUpdateRequest", "as JSON inside a string"),
        ("Level.LEVEL_ANY", "// Returns whatever the replica has"),
        ("Rollouts.Step", "// Internal: "),
    ],
)
def test_grpcurl_shows_the_comment_of_a_symbol(cluster: ProcessCluster, symbol: str, comment: str) -> None:
    words = ["grpcurl", "-plaintext", cluster.nodes[1].address, "describe", f"holdfast.v1.{symbol}"]

    assert comment in answer(runnable(words))


def test_the_device_operations_of_the_readme_work(cluster: ProcessCluster) -> None:
    (line,) = re.findall(r"(?m)^\$ (grpcurl.*\n.*update_device.*\n.*)$", (ROOT / "README.md").read_text())
    assert Holdfast(cluster.endpoints)("namespace", "create", "fleet", "--noevict").status == 0

    printed = answer(runnable(shlex.split(line.replace("127.0.0.1:7400", cluster.nodes[1].address))))

    assert r'"json": "{\"mode\":\"eco\"}"' in printed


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
