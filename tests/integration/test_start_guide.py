"""The commands of docs/start.md print what it shows, on the cluster that `make run` starts."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from tests.integration.dev_cluster import dev, free_base_port
from tests.integration.guides import COMMAND
from tests.integration.other_systems import imitation
from tests.repo.sources import ROOT

pytestmark = pytest.mark.slow

GUIDE = (ROOT / "docs/start.md").read_text()


@contextmanager
def terminal(command, folder, base):
    """Runs a command of a page, with the ports of the test's cluster."""
    (export,) = re.findall(r"(?m)^export .*", GUIDE)
    script = re.sub(r":740(\d)", lambda port: f":{base + int(port[1])}", f"{export}; {command}")
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen(
        ["timeout", "90", "bash", "-c", script], cwd=folder, env=environment, **output
    ) as shell:
        try:
            yield shell
        finally:
            shell.terminate()


def check(printed, shown):
    """Three dots match any text, and the width of spaces does not count."""
    pattern = re.escape(" ".join(shown.split())).replace(r"\.\.\.", ".*")
    assert re.fullmatch(pattern, " ".join(printed.split())), f"{printed}\nis not\n{shown}"


def check_next_lines(shell, shown):
    check("".join(shell.stdout.readline() for _ in shown.splitlines()), shown)


def check_readme(base):
    """Sends the JSON of its grpcurl commands by HTTP, which needs no tool."""
    readme, answer = (ROOT / "README.md").read_text(), {}
    for body, node, method in re.findall(r"grpcurl -plaintext -d '(.*)' 127.0.0.1:740(\d) (\S+)", readme):
        url = f"http://127.0.0.1:{base + int(node)}/{method}"
        request = Request(url, body.encode(), {"content-type": "application/json"})
        with build_opener(ProxyHandler({})).open(request, timeout=60) as response:
            answer = json.load(response)
    assert answer["item"]["valueText"] == "eco"


@pytest.mark.parametrize("system", ["this one", "an imitated macOS"])
def test_the_commands_print_what_the_guide_shows(system, tmp_path, monkeypatch):
    """In order and without pauses. The watch stays open. The README shares the cluster."""
    if system != "this one":
        monkeypatch.setenv("PYTHONPATH", imitation("darwin", tmp_path)["PYTHONPATH"])
    base = free_base_port()
    with dev(tmp_path / ".holdfast", base) as cluster, ExitStack() as stack:
        for command, shown in COMMAND.findall(GUIDE):
            leader = cluster.json("shard", "list")[0]["leader"] if command.startswith("kill") else 1
            shell = stack.enter_context(terminal(command.replace("node-1", f"node-{leader}"), tmp_path, base))
            if command.startswith("holdfast watch"):
                check_next_lines(watch := shell, shown)
            else:
                check(shell.stdout.read(), shown)
                assert shell.wait() == 0
        (later,) = re.findall(r"(?s)```text\n(.*?)```", GUIDE)
        check_next_lines(watch, later)
        assert "SIGKILL" in cluster.said("restarting it")
        check_readme(base)
    assert [log for log in tmp_path.glob(".holdfast/node-*/log") if "Traceback" in log.read_text()] == []
