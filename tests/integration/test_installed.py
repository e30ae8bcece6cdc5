"""The installed package does its main job outside the checkout: from a git URL and a wheel.

Packages come from a cache or the registry.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.console.browser import chromium, launched, new_page
from tests.integration.dev_cluster import dev, free_base_port
from tests.integration.http_channel import HttpChannel
from tests.repo.sources import ROOT

INSTALL_WITHIN_S = 300
pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

# The SDK's part of the job. Prints where the package is, so that the checkout cannot stand in for it.
PROGRAM = """
import sys, holdfast
with holdfast.connect_blocking(sys.argv[1]) as client:
    client.put("device/17/mode", "eco")
    print(client.get("device/17/mode").value.decode(), holdfast.__version__, holdfast.__file__)
"""


def run(*command: str | Path, cwd: Path) -> str:
    """Runs a command as in a new shell. Its output is the message if it fails."""
    clean = {
        name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "VIRTUAL_ENV"))
    }
    done = subprocess.run(
        command, cwd=cwd, env=clean, capture_output=True, text=True, check=False, timeout=INSTALL_WITHIN_S
    )
    assert done.returncode == 0, f"{command}: {done.stdout[-2000:]}{done.stderr[-4000:]}"
    return done.stdout


class Environment:
    """A new virtual environment."""

    def __init__(self, folder: Path, python: str) -> None:
        self.folder = folder
        self.python = folder / "env" / "bin" / "python"
        self.command = [str(folder / "env" / "bin" / "holdfast")]
        run(python, "-m", "venv", "--without-pip", folder / "env", cwd=folder)

    def pip(self, *arguments: str) -> None:
        """Runs pip for this environment."""
        run(sys.executable, "-m", "pip", "--python", self.python, "-q", *arguments, cwd=self.folder)

    def install(self, package: str) -> None:
        """Installs a package with what it needs. Compiles only modules that are used, and only once."""
        self.pip("install", "--no-compile", package)
        run(self.python, "-c", "import holdfast_node.process.server", cwd=self.folder)

    def does_the_job(self) -> None:
        """Starts a cluster, writes and reads with the SDK, kills a node, and reads in the other ways."""
        with dev(self.folder / "data", free_base_port(), command=self.command) as cluster:
            value, version, place = run(
                self.python, "-c", PROGRAM, cluster.endpoints, cwd=self.folder
            ).split()
            os.kill(cluster.json("node", "list")[0]["pid"], signal.SIGKILL)
            other = cluster.facts["nodes"][1]["address"]

            assert cluster.json("get", "device/17/mode", "--endpoints", other)["value"] == value == "eco"
            with HttpChannel(other) as web:
                assert web.key("GET", "device/17/mode").body == b"eco"
                assert web.post("Cache/Get", {"key": {"keyText": "device/17/mode"}}).json()["found"]
                assert web.ask("GET", "/openapi.json").json()["paths"]
            assert cluster.run("--version").stdout.split()[-1] == version
            assert Path(place).is_relative_to(self.folder)
        shutil.rmtree(self.folder / "data")


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The path of a wheel of this checkout."""
    folder = tmp_path_factory.mktemp("wheel")
    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", folder, cwd=ROOT)
    return str(next(folder.glob("*.whl")))


@pytest.fixture(scope="module")
def own(tmp_path_factory: pytest.TempPathFactory) -> Environment:
    """An environment with the Python of the tests. They share it, because its dependencies take long."""
    return Environment(tmp_path_factory.mktemp("own"), sys.executable)


def test_a_git_url_and_a_wheel_run_a_cluster(own: Environment, wheel: str) -> None:
    """The extra `server` is enough for all of it. The wheel takes the place of what git installed."""
    own.install(f"holdfast-cache[server] @ git+file://{ROOT}")
    own.does_the_job()

    own.pip("uninstall", "--yes", "holdfast-cache")
    own.install(f"{wheel}[server]")
    own.does_the_job()


def test_the_wheel_has_the_whole_console(tmp_path: Path, own: Environment, wheel: str) -> None:
    """The first page loads every module, style sheet and font, and none from another origin."""
    if chromium() is None:
        pytest.skip("chromium is not installed")
    own.install(f"{wheel}[server]")
    with (
        dev(tmp_path, free_base_port(), "--nodes", "1", command=own.command) as cluster,
        launched() as browser,
    ):
        page, problems = new_page(browser)
        page.goto(f"http://{cluster.endpoints}/")
        page.get_by_text("1 of 1").wait_for()
        assert page.evaluate("document.fonts.load('1em Inter').then((found) => found.length)") == 1
        assert problems == []
