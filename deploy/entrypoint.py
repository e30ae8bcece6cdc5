#!/opt/holdfast/bin/python -IS
"""The entry point of the image. With the argument --health, it is the image's health check.

It passes its arguments to `holdfast`. Many CI systems can give a service variables but no command, so
HOLDFAST_DEV replaces the image's default command with `holdfast dev`.

Invariant: HOLDFAST_DEV has no effect on any other command, or in a container that has a node's configuration
or data. A stray variable therefore neither opens a production node nor stops it.

The health check runs every few seconds, so this script imports nothing from Holdfast.
"""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Mapping
from pathlib import Path

VARIABLE = "HOLDFAST_DEV"
DEFAULT_COMMAND = ["serve", "--config", "/etc/holdfast/node.toml"]
READY_PORT = "7399"
ON = {"1", "true", "yes", "on"}
OFF = {"", "0", "false", "no", "off"}
NODE_VARIABLES = ("CLUSTER_ID", "NODE", "SEEDS", "JOIN", "DATA_DIR", "ADVERTISE", "TLS_CERT_FILE")
NODE_FOLDERS = ("etc/holdfast", "var/lib/holdfast/data")


def sign_of_a_node(environment: Mapping[str, str], root: Path) -> str:
    """Returns the evidence that the container is meant to be a node, or "" if there is none."""
    for name in NODE_VARIABLES:
        if environment.get(f"HOLDFAST_{name}"):
            return f"HOLDFAST_{name} is set"
    for folder in NODE_FOLDERS:
        if os.path.lexists(root / folder):
            return f"/{folder} exists"
    return ""


def dev_options(value: str) -> list[str]:
    """Returns the options of `holdfast dev` in the variable's value. Exits if the value is invalid."""
    if value.lower() in ON:
        return []
    if not value.startswith("-"):
        sys.exit(f"{VARIABLE} must be 1, 0 or options of `holdfast dev`, such as --nodes 1, not {value!r}")
    try:
        return shlex.split(value)
    except ValueError as error:
        sys.exit(f"{VARIABLE}: {error} in {value!r}. Quote it as you would in a shell")


def resolve(arguments: list[str], environment: Mapping[str, str], root: Path) -> list[str]:
    """Translates the container's arguments into the arguments for `holdfast`."""
    value = environment.get(VARIABLE, "").strip()
    if value.lower() not in OFF:
        obstacle = sign_of_a_node(environment, root) if arguments == DEFAULT_COMMAND else "a command is given"
        if obstacle:
            sys.stderr.write(f"warning: {VARIABLE} is ignored, because {obstacle}\n")
        else:
            arguments = ["dev", "--all-interfaces", *dev_options(value)]
    if arguments[:1] == ["dev"]:
        return ["dev", "--ready-port", READY_PORT, *arguments[1:]]
    return arguments


def running_arguments(environment: Mapping[str, str], root: Path) -> list[str]:
    """Returns the arguments of the container's `holdfast`, even if it has not started yet.

    Process 1 is this script, `holdfast`, or an init process that has this script among its arguments.
    """
    words = os.fsdecode((root / "proc/1/cmdline").read_bytes()).split("\0")[:-1]
    if not words:  # The file is empty for a moment during exec.
        sys.exit("the container is starting")
    for index, word in enumerate(words):
        if Path(word).name == "holdfast-entrypoint":
            return resolve(words[index + 1 :], environment, root)
        if Path(word).name == "holdfast":
            return words[index + 1 :]
    return resolve(DEFAULT_COMMAND, environment, root)


def ready_port(arguments: list[str]) -> int | None:
    """Returns the port of the last --ready-port option, which is the one that takes effect."""
    words = [part for argument in arguments for part in argument.split("=", 1)]
    ports = [words[index + 1] for index, word in enumerate(words[:-1]) if word == "--ready-port"]
    return int(ports[-1]) if ports else None


def check_health(port: int | None) -> None:
    """Exits with status 1 if the container runs a development cluster that is not ready.

    Nodes and workers always pass. A node is not ready before it has reached its peers, and orchestrators
    restart an unhealthy container or keep traffic away from it, so a check could prevent a cluster's start.
    """
    if port is None:
        sys.stdout.write("not checked: only a development cluster has a built-in health check\n")
        return
    import http.client  # Unlike urllib, it ignores http_proxy.

    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=20)
    try:
        connection.request("GET", "/readyz")
        response = connection.getresponse()
        if response.status != http.HTTPStatus.OK:
            sys.exit(f"the cluster is not ready: {response.read().decode()}")
    except (OSError, http.client.HTTPException) as error:
        sys.exit(f"the cluster is not ready: port {port}: {error}")
    finally:
        connection.close()


def main() -> None:
    """Runs the health check, or replaces this process with `holdfast`."""
    arguments, root = sys.argv[1:], Path("/")
    if arguments == ["--health"]:
        check_health(ready_port(running_arguments(os.environ, root)))
    else:
        program = Path(sys.executable).with_name("holdfast")
        os.execv(program, [program, *resolve(arguments, os.environ, root)])  # noqa: S606 - it needs no shell


if __name__ == "__main__":
    main()
