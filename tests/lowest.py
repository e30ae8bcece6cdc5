"""Runs the code that uses each dependency with the lowest version that pyproject.toml permits.

`make test-lowest` starts this. It installs those versions into .cache/lowest, and passes its arguments on to
pytest.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tomllib
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

ROOT = Path(__file__).parents[1]
ENVIRONMENT = ROOT / ".cache/lowest"
UV = Path(sys.executable).with_name("uv")
NEEDED_BY_TESTS = (
    *("pytest", "pytest-timeout", "hypothesis", "attrs", "werkzeug", "starlette", "psycopg[binary]"),
    *("aiosqlite", "greenlet", "pydantic", "awsiotsdk"),
)

_SDK, _CLI, _NODE = "unit/holdfast", "unit/holdfast_cli", "unit/holdfast_node"
_REAL_NODE = "integration/test_api.py"
_EXPORT = "integration/test_tracing.py::test_the_standard_variables_apply_and_a_stop_sends_what_is_left"
USED_IN = {
    "click": [_CLI, "integration/test_cli.py::test_commands_that_use_the_system_work_on_windows"],
    "cryptography": [f"{_CLI}/certs", f"{_CLI}/backup", f"{_NODE}/access/test_authorizer_devices.py"],
    "django": [f"{_SDK}/django", f"{_SDK}/patterns/_transactions/test_django_db.py"],
    "dnspython": [f"{_SDK}/_shared/network/test_channels.py"],
    "fsspec": [f"{_CLI}/backup"],
    "grpcio": [
        _REAL_NODE,
        f"{_SDK}/test_client.py",
        "integration/test_forks.py::test_a_client_that_does_not_wait_serves_each_process",
        "integration/test_tls.py::test_a_client_is_told_why_it_cannot_connect",
    ],
    "grpcio-health-checking": [_REAL_NODE],
    "grpcio-reflection": [_REAL_NODE],
    "h11": [f"{_NODE}/network/test_http.py"],
    "h2": [f"{_SDK}/_shared/network", "virtual/test_unary.py"],
    "jsonschema-rs": [f"{_SDK}/_shared/documents/test_schema.py"],
    "msgspec": [f"{_SDK}/patterns/_values", f"{_SDK}/devices", f"{_NODE}/cache/encoding"],
    "opentelemetry-exporter-otlp-proto-grpc": [f"{_NODE}/tracing/test_otlp.py", _EXPORT],
    "opentelemetry-exporter-otlp-proto-http": [f"{_NODE}/tracing/test_otlp.py", _EXPORT],
    "opentelemetry-sdk": [f"{_SDK}/_session/test_tracing.py", f"{_NODE}/tracing/test_otlp.py"],
    "paho-mqtt": [
        "unit/holdfast_worker/mqtt/test_connection.py",
        "integration/test_mqtt.py::test_the_sdk_of_aws_gets_updates_and_receives_deltas",
    ],
    "prometheus-client": [f"{_NODE}/monitoring", "unit/holdfast_worker/test_main.py"],
    "prompt-toolkit": [f"{_CLI}/shell", "integration/test_cli.py::test_the_shell_at_a_terminal"],
    "protobuf": [
        f"{_CLI}/test_calls.py",
        f"{_CLI}/test_output_messages.py",
        f"{_CLI}/admin/test_overview.py",
        f"{_SDK}/_shared/protocol",
        f"{_SDK}/test_client.py",
        f"{_NODE}/web/test_json_mapping.py",
        f"{_REAL_NODE}::test_reflection_describes_every_symbol_that_it_lists",
    ],
    "rdb-py": [f"{_CLI}/files/test_redis.py"],
    "redis": [f"{_CLI}/files/test_redis_urls.py", "integration/test_load_from_redis.py"],
    "rich": [f"{_CLI}/tools/bench/test_screen.py", f"{_CLI}/data/test_load.py"],
    "sqlalchemy": [
        f"{_CLI}/warm",
        f"{_SDK}/patterns/_transactions/test_sqlalchemy_orm.py",
        "integration/test_write_behind_tables.py",
    ],
    "tomlkit": [f"{_CLI}/test_context.py"],
    "uvloop": [_REAL_NODE],
    "xxhash": [f"{_NODE}/cache/encoding/test_snapshot.py"],
    "zstandard": [
        f"{_NODE}/cache/keyspace/test_pages.py",
        f"{_NODE}/cache/keyspace/test_event_log.py",
        f"{_NODE}/cache/encoding/test_snapshot.py",
    ],
}
"""Each dependency with a lower bound -> the tests of the code that uses it. All tests use the pinned ones."""


def _project() -> dict:
    return tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]


def extras() -> list[str]:
    """Those that users install."""
    return [name for name in _project()["optional-dependencies"] if name != "dev"]


def lower_bounds() -> dict[str, Version]:
    project = _project()
    optional = (line for extra in extras() for line in project["optional-dependencies"][extra])
    return {
        canonicalize_name(needed.name): Version(bound.version)
        for needed in map(Requirement, [*project["dependencies"], *optional])
        if needed.marker is None or needed.marker.evaluate()
        for bound in needed.specifier
        if bound.operator == ">="
    }


def _uv(*words: str | Path) -> bytes:
    return subprocess.check_output([UV, *words], cwd=ROOT)


def install() -> None:
    project = f".[{','.join(extras())}]"
    _uv("pip", "install", "-q", "--python", ENVIRONMENT, "--resolution=lowest-direct", "-e", project)


def check_versions() -> None:
    """Another package may have raised one, and then its bound would be untested."""
    listed = json.loads(_uv("pip", "list", "-q", "--python", ENVIRONMENT, "--format=json"))
    installed = {canonicalize_name(each["name"]): Version(each["version"]) for each in listed}
    higher = {
        name: str(installed[name]) for name, bound in lower_bounds().items() if installed[name] != bound
    }
    if higher:
        sys.exit(f"the lowest versions that can be installed are {higher}: require them in pyproject.toml")


def run_tests(names: list[str]) -> None:
    # A folder includes the files in it.
    widest = [name for name in names if not any(name.startswith((f"{n}/", f"{n}::")) for n in names)]
    paths = sorted({f"tests/{name}" for name in widest})
    pytest = [ENVIRONMENT / "bin/python", "-m", "pytest", "-p", "no:cacheprovider", "-m", "not extended"]
    if status := subprocess.call([*pytest, *paths, *sys.argv[1:]], cwd=ROOT):
        sys.exit(status)


def main() -> None:
    _uv("venv", "-q", "--clear", "--python", sys.executable, ENVIRONMENT)
    install()
    _uv("pip", "install", "-q", "--python", ENVIRONMENT, *NEEDED_BY_TESTS)
    check_versions()
    run_tests([name for names in USED_IN.values() for name in names])


if __name__ == "__main__":
    main()
