"""`holdfast dev --namespace`: creates namespaces before the cluster is reported as ready.

The parser of `holdfast namespace create` reads each value, so both commands accept the same settings.
"""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

import click
from holdfast._admin.connection import Connection
from holdfast.errors import HoldfastError
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.v1.placement_pb2 import CreateNamespaceRequest, GetMapRequest, ListNamespacesRequest, Namespace

from holdfast_cli.commands import CommandError, note
from holdfast_cli.namespace import command as namespace_command
from holdfast_cli.output import bytes_text
from holdfast_cli.tools.dev.layout import Shape
from holdfast_cli.tools.dev.security import as_administrator
from holdfast_cli.tools.dev.supervisor import lacks_leader

TIMEOUT_S: Final = 60.0
POLL_S: Final = 0.05


def parse(values: Iterable[str]) -> list[CreateNamespaceRequest]:
    """Returns a request for each value of --namespace. Raises click.UsageError."""
    requests: dict[str, CreateNamespaceRequest] = {}
    for value in values:
        try:
            request = namespace_command.parse_creation(shlex.split(value))
        except click.UsageError as error:
            raise _invalid(value, error.format_message()) from None
        except ValueError as error:
            raise _invalid(value, str(error)) from None
        name = request.namespace.name
        if name == DEFAULT_NAMESPACE:
            raise _invalid(value, f"the namespace {name} always exists, so choose another name")
        if name in requests:
            raise _invalid(value, f"the namespace {name} is given twice")
        requests[name] = request
    return list(requests.values())


def _invalid(value: str, cause: str) -> click.UsageError:
    return click.UsageError(
        f"--namespace {value!r}: {cause}\nRepeat the option for each namespace, with the settings of"
        " `holdfast namespace create`: --namespace shop --namespace 'fleet --noevict'"
    )


async def create_missing(folder: Path, shape: Shape, requests: Sequence[CreateNamespaceRequest]) -> None:
    """Creates the missing namespaces, and waits until every node can serve them.

    Raises CommandError or HoldfastError on failure.
    """
    if not requests:
        return
    async with as_administrator(folder, shape, shape.first) as admin:
        for request in requests:
            await _create_if_missing(admin, request)
    names = {request.namespace.name for request in requests}
    for node in shape.node_ids():
        async with as_administrator(folder, shape, node) as admin:
            await _wait_for_leaders(admin, node, names)


async def _create_if_missing(admin: Connection, request: CreateNamespaceRequest) -> None:
    name = request.namespace.name
    listed = await admin.list_namespaces(ListNamespacesRequest(), timeout_s=TIMEOUT_S)
    existing = next((namespace for namespace in listed.namespaces if namespace.name == name), None)
    if existing is not None:
        check_existing(existing, request.namespace)
        note(f"namespace {name} already exists, and keeps its keys and settings")
        return
    try:
        await admin.create_namespace(request, timeout_s=TIMEOUT_S)
    except HoldfastError as error:
        raise CommandError(f"--namespace {name}: {error.message}") from None
    note(f"namespace {name} is created")


def check_existing(existing: Namespace, wanted: Namespace) -> None:
    """Raises CommandError if an existing namespace lacks a guarantee that --namespace requests."""
    if missing := sorted(_guarantees(wanted) - _guarantees(existing)):
        raise CommandError(
            f"the namespace {wanted.name} already exists without {' '.join(missing)}. Choose another --data,"
            " or start without that option and then change or delete the namespace"
        )


def _guarantees(namespace: Namespace) -> set[str]:
    unit = f"--unit {namespace.unit_parts} --unit-separator {bytes_text(namespace.unit_separator or b'/')}"
    options = {
        "--noevict": namespace.eviction == Namespace.EVICTION_NOEVICT,
        "--strict-ttl": namespace.strict_ttl,
        "--no-compression": namespace.uncompressed,
        "--hashed": namespace.hashed,
        unit: namespace.unit_parts > 0,
    }
    return {option for option, is_set in options.items() if is_set}


async def _wait_for_leaders(admin: Connection, node: int, names: set[str]) -> None:
    """Waits until this node knows the namespaces and the leaders of their shards.

    Nodes learn of a new namespace a moment after its creation, and a client may call any of them.
    """
    waiting = names
    try:
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                shards = (await admin.get_map(GetMapRequest(), timeout_s=TIMEOUT_S)).map.shards
                known = {shard.namespace for shard in shards}
                leaderless = {shard.namespace for shard in shards if lacks_leader(shard, node)}
                waiting = names - (known - leaderless)
                if not waiting:
                    return
                await asyncio.sleep(POLL_S)
    except TimeoutError:
        raise CommandError(
            f"node {node} does not serve {', '.join(sorted(waiting))} after {TIMEOUT_S:.0f} s: see the"
            " node's log, or start with fewer shards"
        ) from None
