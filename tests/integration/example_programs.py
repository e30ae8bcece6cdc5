"""Builds the programs of examples/ with what this machine has installed.

A language whose tools are missing is skipped with the command that installs them.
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
PROTOS = (f"-I{ROOT / 'proto'}", "holdfast/v1/types.proto", "holdfast/v1/cache.proto")
GO_LIBRARIES = Path("/usr/share/gocode")  # where Debian has them
JARS = Path("/usr/share/java")
JAVA_NEEDS = (
    "grpc-*.jar", "netty-*.jar", "perfmark-api.jar", "protobuf.jar", "guava.jar", "opencensus-api.jar",
    "geronimo-annotation-1.3-spec.jar",
)  # fmt: skip

GO_PACKAGES = (
    "golang-go golang-google-grpc-dev golang-google-protobuf-dev protobuf-compiler protoc-gen-go-1-5"
    " golang-github-golang-protobuf-1-5-dev"
    " protoc-gen-go-grpc"
)
JAVA_PACKAGES = (
    "default-jdk-headless libgrpc-java libprotobuf-java libguava-java libnetty-java libperfmark-java"
    " libgeronimo-annotation-1.3-spec-java protobuf-compiler protobuf-compiler-grpc-java-plugin"
    " libnetty-tcnative-java libnetty-tcnative-jni"
)
# The compiler runs once, so it should not optimise itself.
QUICK = ("-J-XX:TieredStopAtLevel=1", "-J-XX:+UseSerialGC")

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


def build_node(home: Path) -> Programs:
    """Installs the packages of the lock file."""
    need("nodejs npm", shutil.which("node"), shutil.which("npm"))
    place = home / "examples/node"
    shutil.copytree(EXAMPLES / "node", place, ignore=shutil.ignore_patterns("node_modules"))
    (home / "proto").symlink_to(ROOT / "proto")
    install = ["npm", "ci", "--no-audit", "--no-fund", "--prefer-offline", "--ignore-scripts"]
    done = subprocess.run(install, cwd=place, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Missing(f"npm could not install the packages: {done.stderr}")
    return Programs(["node", str(place / "first.js")], ["node", str(place / "watch.js")])


def compile_go(home: Path, *folders: Path) -> None:
    """Generates stubs and compiles the programs to home/bin, against the libraries of Debian."""
    tools = ("go", "protoc", "protoc-gen-go", "protoc-gen-go-grpc")
    has_library = (GO_LIBRARIES / "src/google.golang.org/grpc").exists()
    need(GO_PACKAGES, *map(shutil.which, tools), has_library)
    module = home / "src/fleet"
    shutil.copytree(EXAMPLES / "go", module)
    for folder in folders:
        shutil.copytree(folder, module / folder.name, dirs_exist_ok=True)
    run("protoc", *PROTOS, "holdfast/v1/devices.proto", "--go_out=.", "--go-grpc_out=.", cwd=module)
    environment = {"GO111MODULE": "off", "GOPATH": f"{home}:{GO_LIBRARIES}", "GOFLAGS": ""}
    run(
        "go",
        "build",
        "-o",
        f"{home}/bin/",
        *(f"./{each.name}" for each in folders),
        cwd=module,
        environment=environment,
    )


def build_go(home: Path) -> Programs:
    compile_go(home, EXAMPLES / "go/first", EXAMPLES / "go/watch")
    repeats = ["env", "GRPC_GO_RETRY=on"]
    return Programs([*repeats, f"{home}/bin/first"], [*repeats, f"{home}/bin/watch"])


def build_java(home: Path) -> Programs:
    """Generates classes and compiles, against the libraries of Debian."""
    plugin = shutil.which("grpc_java_plugin")
    found = [sorted(map(str, JARS.glob(pattern))) for pattern in JAVA_NEEDS]
    jars = [jar for some in found for jar in some]
    tools = map(shutil.which, ("java", "javac", "protoc"))
    openssl = sorted(Path("/usr/lib").glob("*/jni/libnetty-tcnative.so"))
    need(JAVA_PACKAGES, *tools, plugin, all(found), bool(openssl))
    made, classes = home / "made", home / "classes"
    made.mkdir(parents=True)
    flags = (f"--java_out={made}", f"--plugin=protoc-gen-grpc-java={plugin}", f"--grpc-java_out={made}")
    run("protoc", *PROTOS, *flags, cwd=home)
    sources = (*made.rglob("*.java"), *(EXAMPLES / "java").glob("*.java"))
    run("javac", *QUICK, "-proc:none", "-nowarn", "-d", classes, "-cp", ":".join(jars), *sources, cwd=home)
    # Debian's Netty needs this library for TLS, and loads it only under this name.
    shutil.copy(openssl[0], home / "libnetty_tcnative.so")
    paths = (f"-Djava.library.path={home}", "-cp", ":".join((str(classes), *jars)))
    java = ["java", "-XX:TieredStopAtLevel=1", *paths]
    return Programs([*java, "First"], [*java, "WatchKeys"])


LANGUAGES: dict[str, Callable[[Path], Programs]] = {"node": build_node, "go": build_go, "java": build_java}
