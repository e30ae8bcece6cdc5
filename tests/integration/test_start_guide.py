"""The commands of the two tutorials print what they show, on the clusters that the pages start."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from tests.integration.dev_cluster import dev, free_base_port
from tests.integration.guides import COMMAND
from tests.integration.other_systems import imitation
from tests.integration.process_cluster import eventually
from tests.repo.sources import ROOT

pytestmark = pytest.mark.slow

FLEET = (ROOT / "docs/start.md").read_text()
KEYS = (ROOT / "docs/start-keys.md").read_text()
BLOCK = re.compile(r"(?ms)^```(\w+)\n(.*?)^```")


@contextmanager
def terminal(command, folder, base):
    """Runs a command of a page, with the ports of the test's cluster."""
    (export,) = set(re.findall(r"(?m)^export .*", FLEET + KEYS))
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


def finished(command, folder, base):
    with terminal(command, folder, base) as shell:
        return shell.stdout.read(), shell.wait()


def run(command, shown, folder, base):
    """Returns what the command has printed. It must fail exactly if the page shows an error."""
    printed, status = finished(command, folder, base)
    check(printed, shown)
    assert status == (1 if "Error:" in shown else 0), printed
    return printed


def undo(command, shown, folder, base):
    """Repeats an undo that names an offline device, as the page says."""

    def has_succeeded():
        printed, status = finished(command, folder, base)
        check(printed, shown)
        assert status == (1 if "may still run the values" in printed else 0), printed
        return status == 0

    eventually(has_succeeded, "an undo that reaches every device", 600)


def count_hanging(cluster):
    listed = cluster.run("device", "list", "--where", "desired/firmware=2.6.0", "-n", "fleet", "-o", "json")
    return len(listed.stdout.splitlines())


def logs_with_tracebacks(folder):
    return [log for log in folder.glob(".holdfast/node-*/log") if "Traceback" in log.read_text()]


def test_the_fleet_tutorial_prints_what_it_shows(tmp_path):
    """In order and without pauses, with its file and its program."""
    (devices,) = re.findall(r"(?m)^make demo DEVICES=(\d+)$", FLEET)
    base = free_base_port()
    point = None
    with dev(tmp_path / ".holdfast", base, "--fleet", devices) as cluster:
        cluster.said(f"{devices} devices are running")
        for language, text in BLOCK.findall(FLEET):
            if language == "toml":
                (tmp_path / text.splitlines()[0].removeprefix("# ")).write_text(text)
            if language == "python":
                run(f"python -c {shlex.quote(text)}", "", tmp_path, base)
            for command, shown in COMMAND.findall(text + "```"):
                if command.startswith("holdfast rollout undo"):
                    undo(command, shown, tmp_path, base)
                    assert count_hanging(cluster) == 0
                    continue
                printed = run(command.replace("POINT", str(point)), shown, tmp_path, base)
                if "--since" in printed:
                    point = printed.split()[-1]
                if "state aborted" in " ".join(shown.split()):
                    assert 0 < count_hanging(cluster) <= 10, "only the canary gets the bad setting"
        assert "SIGKILL" in cluster.said("restarting it")
    assert logs_with_tracebacks(tmp_path) == []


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
def test_the_tutorial_on_keys_prints_what_it_shows(system, tmp_path, monkeypatch):
    """In order and without pauses. The watch stays open. The README shares the cluster."""
    if system != "this one":
        monkeypatch.setenv("PYTHONPATH", imitation("darwin", tmp_path)["PYTHONPATH"])
    base = free_base_port()
    with dev(tmp_path / ".holdfast", base) as cluster, ExitStack() as stack:
        for command, shown in COMMAND.findall(KEYS):
            leader = cluster.json("shard", "list")[0]["leader"] if command.startswith("kill") else 1
            shell = stack.enter_context(terminal(command.replace("node-1", f"node-{leader}"), tmp_path, base))
            if command.startswith("holdfast watch"):
                check_next_lines(watch := shell, shown)
            else:
                check(shell.stdout.read(), shown)
                assert shell.wait() == 0
        (later,) = re.findall(r"(?s)```text\n(.*?)```", KEYS)
        check_next_lines(watch, later)
        assert "SIGKILL" in cluster.said("restarting it")
        check_readme(base)
    assert logs_with_tracebacks(tmp_path) == []
