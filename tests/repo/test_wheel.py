"""The wheel has the packages of the product, nothing from the tests, no planted bug and no switch for one.

The wheel is built once, by the project's own backend, without a network.
"""

from __future__ import annotations

import ast
import re
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest
from holdfast_node.__main__ import _parser
from holdfast_node.config.settings import SETTINGS

from tests.planted.bugs import EVERY_BUG
from tests.repo.sources import PACKAGES, ROOT, text_files

pytestmark = pytest.mark.slow

SHIPPED = sorted(set(PACKAGES.values()) - {"holdfast_chaos"})

# file -> why it may touch the environment.
ENVIRONMENT = {
    "holdfast_node/__main__.py": "hands it to config.load, which knows the settings below and no others",
    "holdfast_node/process/systemd.py": "NOTIFY_SOCKET of systemd, and the channel to the supervisor",
    "holdfast_node/tracing/otlp.py": "the standard OTEL_* variables, which turn tracing on",
    "holdfast_cli/tools/dev/supervisor.py": "passes it on to the nodes that `holdfast dev` starts",
    "holdfast_cli/shell/prompt.py": "XDG_STATE_HOME, where the history of the prompt is kept",
    "holdfast_cli/commands.py": "keeps the log lines of gRPC out of a command's messages",
    "holdfast_cli/context_file.py": "where the contexts of the command line are",
    "holdfast_worker/config.py": "the secrets that a destination names by url_env, password_env or token_env",
    "holdfast/_connect.py": "HOLDFAST_ENDPOINTS and HOLDFAST_DIRECT, if the program does not say",
    "holdfast/patterns/_caches/switch.py": "HOLDFAST_CACHE, which turns caching off without a deployment",
    "holdfast/_shared/network/settings.py": "the credentials of a client, if the program gives none",
    "holdfast/_shared/network/credentials.py": "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH, as grpcio did",
    "holdfast_cli/files/redis/urls.py": "the password of Redis, under the names that its own tools read",
}
# Environment variables that set an option of the command line.
VARIABLES = {"HOLDFAST_CONTEXT", "HOLDFAST_ENDPOINTS", "VARIABLES[field]"}  # the last: _network/settings.py
# All settings of a node, from file, environment or flag. Add a new one only after checking that no value
# within its bounds weakens a safety rule of the guard, the WAL or reads.
JUDGED = {
    "web.mode", "web.hosts", "shared_port",
    "cluster_id", "node", "join", "seeds", "weight",
    "data_dir", "address", "advertise", "http_address", "zone", "init", "log_level", "log_format",
    "raft.election_min_ms", "raft.election_max_ms", "raft.heartbeat_ms",
    "wal.segment_bytes", "wal.total_bytes_max",
    "nodes[].id", "nodes[].address", "nodes[].http", "nodes[].zone",
    "namespaces[].name", "namespaces[].budget_bytes", "namespaces[].eviction", "namespaces[].strict_ttl",
    "namespaces[].max_bytes", "namespaces[].max_keys", "namespaces[].max_operations_per_s",
    "namespaces[].max_bytes_per_s", "namespaces[].max_watches",
    "namespaces[].leases",  # makes reads depend on clocks, within the limits of docs/internals/replication.md
    "namespaces[].splits", "peer_port", "nodes[].peer_port", "insecure", "connections_max",
    "tls.ca_file", "tls.cert_file", "tls.key_file", "tls.mode", "tls.node_names", "tls.require_client_cert",
    "tls.connection_age_ms", "restore", "join_token", "auth.open_metrics", "auth.open_health",
    "auth.open_reflection", "audit.file", "audit.when_full", "audit.file_bytes_max", "audit.files_max",
    "direct", "direct_port", "device_port", "processes", "tls.client_ca_file", "compare_interval_ms",
    "slow_ms",
    "memory_limit_bytes",
}  # fmt: skip
FLAGS = {
    "-h", "--help", "--config", "--init", "--restore", "--join", "--address", "--advertise", "--http-address",
    "--data-dir", "--zone", "--weight", "--peer-port", "--insecure", "--tls-ca", "--tls-cert", "--tls-key",
    "--processes", "--process", "--shared-port", "--seeds",
}  # fmt: skip


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> dict[str, bytes]:
    """File name -> content, for all files in the wheel."""
    folder = tmp_path_factory.mktemp("wheel")
    subprocess.run(
        [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(folder)],
        cwd=ROOT, check=True, capture_output=True, timeout=60,
    )  # fmt: skip
    (built,) = folder.glob("*.whl")
    with zipfile.ZipFile(built) as files:
        return {name: files.read(name) for name in files.namelist()}


@pytest.fixture(scope="module")
def sources(wheel: dict[str, bytes]) -> dict[str, str]:
    """The Python files of the wheel, including stubs."""
    return {name: data.decode() for name, data in wheel.items() if name.endswith(".py")}


def test_the_wheel_only_has_the_packages(wheel: dict[str, bytes]) -> None:
    """It has all their modules, and nothing from the tests, the chaos harness or the planted bugs."""
    tops = {name.partition("/")[0] for name in wheel}
    expected = {
        path.relative_to(ROOT / top).as_posix()
        for top, package in PACKAGES.items()
        if package in SHIPPED
        for path in (ROOT / top / package).rglob("*.py")
    }

    assert sorted(top for top in tops if not top.endswith(".dist-info")) == SHIPPED
    assert {name for name in wheel if name.endswith(".py")} == expected
    assert [name for name in wheel if "planted" in name or "tests" in Path(name).parts] == []


def test_only_the_list_of_packages_determines_the_wheel() -> None:
    """There is no build hook and no force-included file."""
    hatch = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]

    assert set(hatch) == {"build"}
    assert set(hatch["build"]) == {"targets", "dev-mode-dirs"}
    assert set(hatch["build"]["targets"]["wheel"]) == {"packages"}


def test_nothing_installs_the_other_project_called_holdfast() -> None:
    """No page, message or file asks a registry for `holdfast` or its extras."""
    asks = re.compile(r"\bholdfast\[\w|\b(pip install|uv add)\b[^`\n]* ['\"]?holdfast(?![\w./-])")
    found = [
        f"{path.relative_to(ROOT)}: {line.strip()}"
        for path in text_files()
        if path != Path(__file__)
        for line in path.read_text().splitlines()
        if asks.search(line)
    ]

    assert found == []


def test_no_shipped_source_has_a_planted_bug(sources: dict[str, str]) -> None:
    """No module has the planted code of an edit or imports tests. Each module has the original code."""
    planted = [
        (bug.name, name)
        for bug in EVERY_BUG.values()
        for edit in bug.edits
        for name, text in sources.items()
        if not edit.after or edit.after in text
    ]
    missing = [
        (bug.name, edit.module)
        for bug in EVERY_BUG.values()
        for edit in bug.edits
        if edit.before not in sources[edit.module.replace(".", "/") + ".py"]
    ]
    aware = [name for name, text in sources.items() if "tests.planted" in text or "import tests" in text]

    assert planted + missing + aware == []


def environment_uses(text: str) -> bool:
    """Whether a source file reads or changes environment variables."""
    names = {"environ", "environb", "getenv", "getenvb", "putenv", "unsetenv"}
    if not any(name in text for name in names):  # spares most files the parser
        return False
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Attribute) and node.attr in names:
            return True
        if isinstance(node, ast.ImportFrom) and node.module == "os" and names & {a.name for a in node.names}:
            return True
    return False


def test_only_the_listed_modules_read_the_environment(sources: dict[str, str]) -> None:
    """click only reads the listed variables."""
    readers = {name for name, text in sources.items() if environment_uses(text)}
    variables = {
        ast.unparse(keyword.value).strip("'\"")
        for text in sources.values()
        if "envvar" in text
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Call)
        for keyword in node.keywords
        if keyword.arg in {"envvar", "auto_envvar_prefix"}
    }

    assert readers == set(ENVIRONMENT)
    assert variables == VARIABLES


def test_every_setting_is_listed_as_safe() -> None:
    """A new setting must be checked and added to the list."""
    assert {setting.name for setting in SETTINGS} == JUDGED
    assert {flag for action in _parser()._actions for flag in action.option_strings} == FLAGS
