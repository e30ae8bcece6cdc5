"""Fetches namespace settings, fills in their defaults, and parses and formats their limits."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

import click
from holdfast._shared.status.overview import word

from holdfast_cli.commands import CommandError
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.output import size_text
from holdfast_cli.parameters import BANDWIDTH_LIMIT, COUNT_LIMIT, RATE_LIMIT, SIZE_LIMIT

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast.v1.placement_pb2 import Namespace, SetNamespaceRequest

# Maps each field of NamespaceLimits to its option, the option's type, and its help text.
_OPTIONS = {
    "bytes": (
        "--max-bytes",
        SIZE_LIMIT,
        "Quota for the size of the keys in all shards together, such as 10GiB",
    ),
    "keys": ("--max-keys", COUNT_LIMIT, "Quota for the number of keys in all shards together, such as 1M"),
    "operations_per_s": (
        "--max-rate",
        RATE_LIMIT,
        "Cluster-wide rate limit in operations per second, such as 20k",
    ),
    "bytes_per_s": (
        "--max-bandwidth",
        BANDWIDTH_LIMIT,
        "Cluster-wide rate limit in bytes per second, such as 10MiB",
    ),
    "watches": ("--max-watches", COUNT_LIMIT, "Maximum number of open watches in the cluster, such as 100"),
}


async def list_all(admin: Connection) -> tuple[list[Namespace], str]:
    """Returns all namespaces ordered by name, and a warning that may be empty."""
    answer = await admin.list_namespaces(pb.ListNamespacesRequest())
    namespaces = sorted(map(with_defaults, answer.namespaces), key=lambda namespace: namespace.name)
    return namespaces, answer.warning and f"this is one node's copy, because {answer.warning}"


async def find(admin: Connection, name: str) -> tuple[Namespace, str]:
    """Returns the named namespace and any warning, or raises CommandError if it does not exist."""
    namespaces, warning = await list_all(admin)
    for namespace in namespaces:
        if namespace.name == name:
            return namespace, warning
    names = ", ".join(namespace.name for namespace in namespaces) or "none"
    raise CommandError(f"no namespace {name!r}; the namespaces are {names}")


def with_defaults(namespace: Namespace) -> Namespace:
    """Fills in the settings for which a server sends 0 to mean the default."""
    namespace.eviction = namespace.eviction or namespace.EVICTION_CLOCK
    namespace.replicas = namespace.replicas or 3
    namespace.unit_separator = namespace.unit_separator or b"/"
    return namespace


def eviction_name(namespace: Namespace) -> str:
    """Returns the name of the namespace's eviction policy, or "noevict"."""
    evicts = namespace.eviction == namespace.EVICTION_CLOCK
    return namespace.eviction_policy if evicts and namespace.eviction_policy else word(namespace, "eviction")


def limit_options(command: Callable[..., None]) -> Callable[..., None]:
    """Adds an option for each limit. `set_limits` reads them."""
    for field, (option, kind, text) in reversed(_OPTIONS.items()):
        command = click.option(option, f"max_{field}", type=kind, help=f"{text}, or none.")(command)
    return command


def set_limits(message: Namespace | SetNamespaceRequest, given: Mapping[str, int | None]) -> list[str]:
    """Copies the `limit_options` values into the message, and returns the limits to remove."""
    for field in _OPTIONS:
        if value := given[f"max_{field}"]:
            setattr(message.limits, field, value)
    return [field for field in _OPTIONS if given[f"max_{field}"] == 0]


def limit_fields(namespace: Namespace) -> dict[str, int | None]:
    """Returns the JSON fields of a namespace's limits, with None for a limit that is not set."""
    return {f"max_{field}": getattr(namespace.limits, field) or None for field in _OPTIONS}


def limit_texts(namespace: Namespace) -> list[str]:
    """Describes each limit that is set by its option's name, such as `max-bytes 10.0 GiB`."""
    return [
        f"{option.removeprefix('--')} {size_text(value) if kind.name == 'size' else value}"
        for field, (option, kind, _) in _OPTIONS.items()
        if (value := getattr(namespace.limits, field))
    ]
