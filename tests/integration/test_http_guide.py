"""The commands of docs/clients/http.md and docs/reference/calls.md print what those pages show."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess

import pytest

from tests.integration.guides import COMMAND
from tests.integration.process_cluster import running
from tests.repo.sources import ROOT

pytestmark = pytest.mark.slow

GUIDE = "".join((ROOT / "docs" / page).read_text() for page in ("clients/http.md", "reference/calls.md"))
CONSISTENCY = (ROOT / "docs/consistency.md").read_text()
(SESSION_EXAMPLE,) = re.findall(r"(?s)```console\n\$ ORDER=.*?```", CONSISTENCY)


def output_of(script, is_expected, **options):
    """Runs a script until it has printed what is expected, or ends. A watch would never end."""
    with subprocess.Popen(
        ["bash", "-ec", script], stdout=subprocess.PIPE, text=True, start_new_session=True, **options
    ) as shell:
        try:
            printed = ""
            while not is_expected(printed) and (line := shell.stdout.readline()):
                printed += line
            return printed
        finally:
            os.killpg(shell.pid, signal.SIGKILL)


def test_the_commands_print_what_the_guide_shows(tmp_path):
    """The commands run in order against one node. Three dots in the guide match any text."""
    if not all(map(shutil.which, ("curl", "jq", "npm", "openssl"))):
        pytest.skip("not installed: apt-get install curl jq npm openssl")
    example = tmp_path / "examples/connect"
    shutil.copytree(ROOT / "examples/connect", example, ignore=shutil.ignore_patterns("node_modules"))
    shutil.copytree(ROOT / "proto", tmp_path / "proto")
    options = {"cwd": tmp_path, "env": {**os.environ, "PATH": f"{ROOT / '.ci'}:{os.environ['PATH']}"}}
    variables = ""
    with running(tmp_path, nodes=1, environment={"HOLDFAST_WEB_MODE": "on"}) as cluster:
        examples = (GUIDE + SESSION_EXAMPLE).replace("localhost:7400", cluster.address(1))
        for command, shown in COMMAND.findall(examples):
            if assignment := re.match(r"(\w+)=", command):
                script = f"{variables}{command}; declare -p {assignment[1]}"
                variables += output_of(script, bool, **options)
                continue
            pattern = re.compile(re.escape(shown.strip()).replace(r"\.\.\.", ".*") + "\n?", re.DOTALL)
            printed = output_of(variables + command, pattern.fullmatch if shown else bool, **options)

            assert pattern.fullmatch(printed), f"{command}\n{printed}"
