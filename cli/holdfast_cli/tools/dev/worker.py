"""The worker of `holdfast dev`: its files, when it starts, its destinations, and the job of `--mqtt`.

    worker.toml     its destinations; kept from one start to the next
    worker.log      its output
    worker.token    with --secure: its API token

A command finds the directory of the dev cluster on a port by asking the supervisor, over a Unix socket. It
believes only a process of the same user.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import re
import socket
from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Final

import holdfast
import tomlkit
from holdfast._admin.jobs import Jobs
from holdfast._shared import host_port
from holdfast._shared.jobs.records import Job
from holdfast._shared.network.settings import Tls
from holdfast.errors import HoldfastError, UnauthenticatedError
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast_raft.platform import operating_system
from holdfast_worker.config import Config, ConfigError
from holdfast_worker.destinations import Database
from holdfast_worker.mqtt.topics import DEFAULT_PREFIX, KIND

from holdfast_cli import safe_files
from holdfast_cli.commands import CommandError, note
from holdfast_cli.tools.dev import security as dev_security
from holdfast_cli.tools.dev.layout import HOST, Shape, certs_home

CONFIG_FILE: Final = "worker.toml"
LOG_FILE: Final = "worker.log"
TOKEN_FILE: Final = "worker.token"  # noqa: S105 - the name of a file
POLL_S: Final = 0.5
_HEADER: Final = "# The destinations of jobs. Changes take effect immediately. See docs/guide/workers.md\n"
BRIDGE_JOB: Final = "dev-mqtt"
"""The name of the bridge job.

It differs from the default of `holdfast mqtt create`, so that a user's own bridge is left alone.
"""
START_S: Final = 60.0


def _socket_name(port: int | str) -> str:
    return f"holdfast-dev-{port}"


async def tell_folder(folder: Path, shape: Shape) -> None:
    """Sends the dev cluster's directory path to each Unix socket client, until it is cancelled.

    `folder_of` is the client.
    """

    def answer(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(os.fsencode(folder.absolute()))
        writer.close()

    with contextlib.ExitStack() as stack:
        for node in shape.node_ids():
            with contextlib.suppress(OSError):  # commands then ask for the name of a destination
                name = _socket_name(shape.base_port + node - 1)
                listening = stack.enter_context(operating_system.local_listener(name))
                stack.callback((await asyncio.start_unix_server(answer, sock=listening)).close)
        await asyncio.Event().wait()


def folder_of(addresses: Iterable[str]) -> Path | None:
    """Returns the directory of this user's `holdfast dev` at one of these addresses, or None."""
    for host, port in map(host_port.split, addresses):
        if operating_system.NAME == "win32" or host not in {HOST, "localhost"}:
            continue
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as link:
            link.settimeout(5)
            link.connect(operating_system.local_address(_socket_name(port)))
            user = operating_system.listening_user(link, _socket_name(port))
            if user == os.geteuid() and (path := link.recv(4096)):
                return Path(os.fsdecode(path))
    return None


def add_destination(folder: Path, key: str, address: str, *namespaces: str) -> str:
    """Lets namespaces use a destination, which it adds to the worker's file if needed. Returns its name.

    `key` is the setting that holds the address, as listed in GIVEN_AS. Raises CommandError on failure.
    """
    file = folder / CONFIG_FILE
    try:
        destination = Config(flags=[("new", {key: address})]).bindings["new"].destination
        if isinstance(destination, Database):
            address = destination.url  # with an absolute path
        last_part = address.partition("?")[0].rpartition("@")[2].rpartition("/")[2]
        stem = "-".join(re.findall("[a-z0-9]+", last_part.lower()[:50])) or destination.type
        with safe_files.locked(folder):
            known = Config(file).bindings
            same = [name for name, binding in known.items() if binding.destination == destination]
            names = itertools.chain([stem], (f"{stem}-{number}" for number in itertools.count(2)))
            name = same[0] if same else next(name for name in names if name not in known)
            document = tomlkit.parse(file.read_text(encoding="utf-8"))
            tables = document.setdefault("destinations", tomlkit.table(is_super_table=True))
            if not same:
                tables[name] = {key: address, "namespaces": []}
            _permit(tables[name], namespaces)
            safe_files.replace_file(file, tomlkit.dumps(document).encode())
    except ConfigError as error:
        raise CommandError(str(error).removeprefix("destination 'new': ")) from None
    except OSError as error:
        raise CommandError(f"cannot write {file}: {error.strerror}") from None
    return name


def _permit(table: Any, namespaces: Iterable[str]) -> None:
    """Adds namespaces to a destination's table. One without a list has served `default` so far."""
    table["namespaces"] = sorted({*table.get("namespaces", [DEFAULT_NAMESPACE]), *namespaces})


def name_namespaces(folder: Path, jobs: Sequence[Job]) -> None:
    """Gives each destination without `namespaces`, as 0.7.0 wrote them, those of the jobs that use it."""
    file = folder / CONFIG_FILE
    with contextlib.suppress(ConfigError, OSError), safe_files.locked(folder):  # the worker reports these
        unnamed = {name for name, binding in Config(file).bindings.items() if binding.namespaces is None}
        if used := unnamed & {job.destination for job in jobs}:
            document: Any = tomlkit.parse(file.read_text(encoding="utf-8"))
            for name in used:
                users = [job.namespace for job in jobs if job.destination == name]
                _permit(document["destinations"][name], users)
            safe_files.replace_file(file, tomlkit.dumps(document).encode())


def permit_following(folder: Path, destination: str, namespace: str, table: str) -> None:
    """Lets a namespace follow a table of a destination, if the worker has that. Raises CommandError."""
    file = folder / CONFIG_FILE
    try:
        with safe_files.locked(folder):
            if (binding := Config(file).bindings.get(destination)) and isinstance(
                binding.destination, Database
            ):
                permitted = binding.follow | {namespace: sorted({*binding.follow.get(namespace, ()), table})}
                document: Any = tomlkit.parse(file.read_text(encoding="utf-8"))
                document["destinations"][destination]["follow"] = permitted
                safe_files.replace_file(file, tomlkit.dumps(document).encode())
    except (ConfigError, OSError) as error:
        raise CommandError(f"cannot change {file}: {error}") from None


def write_config(folder: Path) -> None:
    """Creates the worker's config file if it is missing.

    Errors are ignored, so that a full disk does not keep the cluster from starting.
    """
    if not (folder / CONFIG_FILE).exists():
        with contextlib.suppress(OSError):
            safe_files.replace_file(folder / CONFIG_FILE, _HEADER.encode())


def arguments(folder: Path, shape: Shape) -> list[str]:
    """Returns the command-line arguments that start the worker."""
    words = ["worker", "--config", str(folder / CONFIG_FILE)]
    words += ["--endpoints", shape.endpoints]
    if shape.secure:
        words += ["--tls-ca", str(certs_home(folder) / "ca.crt"), "--token-file", str(folder / TOKEN_FILE)]
    return words


async def until_a_job_exists(folder: Path, shape: Shape) -> None:
    """Waits until the cluster has a job.

    Most dev clusters never have one, and so save the memory of a worker.
    """
    token_file = folder / TOKEN_FILE
    while True:
        with contextlib.suppress(HoldfastError, CommandError, OSError):  # for example while nodes restart
            if shape.secure and not token_file.exists():
                if token := await dev_security.token_for_worker(folder, shape):
                    safe_files.replace_file(token_file, token.encode())
            else:
                try:
                    return await _poll(folder, shape)
                except UnauthenticatedError:  # the token was revoked
                    token_file.unlink()
        await asyncio.sleep(POLL_S)


async def _poll(folder: Path, shape: Shape) -> None:
    tls = shape.secure and Tls(certs_home(folder) / "ca.crt")
    token = folder / TOKEN_FILE if shape.secure else ""
    async with holdfast.connect(
        map(shape.address, shape.node_ids()), tls=tls, api_token=token, name="dev"
    ) as client:
        jobs = Jobs(client)
        while not (await jobs.exist() and await jobs.entries_of(None)):  # noqa: ASYNC110 - as a worker polls
            await asyncio.sleep(POLL_S)
        name_namespaces(folder, [entry.job for entry in await jobs.entries_of(None) if entry.status])


async def start_bridge(folder: Path, shape: Shape, namespace: str, url: str) -> None:
    """Creates or resumes the bridge job, and waits until it runs.

    An existing job keeps its settings. Raises CommandError or HoldfastError on failure.
    """
    destination = add_destination(folder, "broker", url, namespace)
    async with _connect(shape) as client:
        jobs = Jobs(client)
        # The user may have replaced our job with one of another name. Two bridges on the same topics would
        # both respond.
        known = [entry.job for entry in await jobs.entries() if entry.job.kind == KIND]
        own = [job for job in known if (job.namespace, job.name) == (namespace, BRIDGE_JOB)]
        if existing := own or [job for job in known if job.destination == destination]:
            job = (await jobs.change(existing[0], destination=destination, paused=False)).job
        else:
            settings = {"prefix": DEFAULT_PREFIX}
            job = Job(
                namespace=namespace, name=BRIDGE_JOB, kind=KIND, destination=destination, settings=settings
            )
            await jobs.create(job)
        entry = await jobs.wait(job, lambda each: each.phase in {"running", "stopped"}, START_S)
    if entry is None or entry.phase != "running":
        raise CommandError(f"the bridge has not started: see `holdfast job show {job.path}`")


async def pause_bridge(shape: Shape, namespace: str) -> None:
    """Pauses the bridge job, which would otherwise try forever to reach a broker that is not running."""
    async with _connect(shape) as client:
        jobs = Jobs(client)
        if (entry := await jobs.get(namespace, BRIDGE_JOB)) and not entry.job.paused:
            await jobs.change(entry.job, paused=True)
            note(f"job {entry.job.path} is paused until the next start with --mqtt")


def _connect(shape: Shape) -> AbstractAsyncContextManager[holdfast.Client]:
    return holdfast.connect(
        map(shape.address, shape.node_ids()), tls=False, api_token="", timeout_s=15, name="dev"
    )
