"""Builds the programs of examples/ with npm, Go and Maven.

Each build works on a copy, and takes its libraries from the tool's own cache or fetches them into it.
A language whose tools are missing is skipped, and the reason says what to install.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "examples"
GO_PROTOS = [f"holdfast/v1/{name}.proto" for name in ("types", "cache", "devices")]
# These programs run for seconds, so the JVM should not optimise them.
QUICK = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")

Command = list[str]


class Missing(Exception):
    """A language cannot be tried here. Says why."""


class Programs(NamedTuple):
    """Command lines to which a program's arguments are added."""

    first: Command
    watch: Command


def run(*command: str | Path, cwd: Path, environment: dict[str, str] | None = None) -> str:
    """Runs a command that must succeed."""
    everything = {**os.environ, **(environment or {})}
    done = subprocess.run(command, cwd=cwd, env=everything, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
    return done.stdout


def need(packages: str, *found: str | bool | None) -> None:
    """Raises Missing unless all are there."""
    if not all(found):
        raise Missing(f"not installed: apt-get install {packages}")


def copied(language: str, home: Path, *outputs: str) -> Path:
    """Copies a folder of examples/, without the outputs of earlier builds, so that it still finds proto/."""
    (home / "proto").symlink_to(ROOT / "proto")
    place = home / "examples" / language
    shutil.copytree(EXAMPLES / language, place, ignore=shutil.ignore_patterns(*outputs))
    return place


def build_node(home: Path) -> Programs:
    """Installs the packages of the lock file."""
    need("nodejs npm", shutil.which("node"), shutil.which("npm"))
    place = copied("node", home, "node_modules")
    install = ["npm", "ci", "--no-audit", "--no-fund", "--prefer-offline", "--ignore-scripts"]
    done = subprocess.run(install, cwd=place, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Missing(f"npm could not install the packages: {done.stderr}")
    return Programs(["node", str(place / "first.js")], ["node", str(place / "watch.js")])


def go(module: Path, verb: str, *arguments: str | Path) -> None:
    """Runs `go build` or `go vet` in a module."""
    if not shutil.which("go"):
        raise Missing("not installed: Go, see https://go.dev/doc/install")
    done = subprocess.run(["go", "mod", "download"], cwd=module, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Missing(f"Go could not fetch what {module / 'go.mod'} needs: {done.stderr}")
    # With -trimpath the cache knows no folders, so a copy of a module needs only linking.
    run("go", verb, "-trimpath", *arguments, cwd=module)


def go_examples(home: Path) -> Path:
    """Copies the module, and generates its stubs with the plugins that its go.mod names."""
    need("protobuf-compiler", shutil.which("protoc"))
    module = copied("go", home, "bin", "v1")
    go(module, "build", "-o", "bin/", "tool")
    plugins = {"PATH": f"{module / 'bin'}{os.pathsep}{os.environ['PATH']}"}
    outputs = ("--go_out=.", "--go-grpc_out=.")
    run("protoc", "-I../../proto", *outputs, *GO_PROTOS, cwd=module, environment=plugins)
    return module


def compile_go(home: Path, *folders: Path) -> None:
    """Compiles these programs of examples/go to home/bin."""
    go(go_examples(home), "build", "-o", f"{home}/bin/", *(f"./{each.name}" for each in folders))


def build_go(home: Path) -> Programs:
    compile_go(home, EXAMPLES / "go/first", EXAMPLES / "go/watch")
    return Programs([f"{home}/bin/first"], [f"{home}/bin/watch"])


def compile_java(home: Path, *more: Path) -> Command:
    """Compiles the examples and further source files. Returns the command, which lacks the main class."""
    need("default-jdk-headless maven", shutil.which("javac"), shutil.which("mvn"))
    place = copied("java", home, "target")
    for source in more:
        shutil.copy(source, place / "src/main/java")
    run("mvn", "--batch-mode", "--quiet", "compile", cwd=place, environment={"MAVEN_OPTS": " ".join(QUICK)})
    return ["java", *QUICK, "-cp", f"{place}/target/classes:{place}/target/dependency/*"]


def build_java(home: Path) -> Programs:
    java = compile_java(home)
    return Programs([*java, "First"], [*java, "WatchKeys"])


LANGUAGES: dict[str, Callable[[Path], Programs]] = {"node": build_node, "go": build_go, "java": build_java}
