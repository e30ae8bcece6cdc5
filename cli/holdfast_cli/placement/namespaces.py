"""Requests about namespaces: list, create, change the policy, delete."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from holdfast.v1 import placement_pb2 as pb

from holdfast_cli.placement.plans import enum_word

if TYPE_CHECKING:
    from holdfast_cli.placement.client import PlacementClient


class NamespaceFacts(NamedTuple):
    """A namespace: its policy and its size."""

    name: str
    budget_bytes: int = 0  # per shard; 0: the default
    eviction: str = "clock"  # clock | noevict
    strict_ttl: bool = False
    replicas: int = 3
    unit_parts: int = 0
    unit_separator: bytes = b"/"
    hashed: bool = False
    shards: int = 0
    keys: int = 0
    bytes: int = 0
    uncounted_shards: int = 0  # missing in `keys` and `bytes`


class NamespaceChange(NamedTuple):
    """A namespace after a change (or, in a dry run, as it would be), and the server's sentence about it."""

    namespace: NamespaceFacts
    explanation: str


async def namespaces(placement: PlacementClient) -> list[NamespaceFacts]:
    """All namespaces, ordered by name."""
    answer = await placement.query("ListNamespaces", pb.ListNamespacesRequest())
    return sorted(map(_facts, answer.namespaces))


async def create(
    placement: PlacementClient, wanted: NamespaceFacts, *, cuts: tuple[bytes, ...], dry_run: bool
) -> NamespaceChange:
    """Creates a namespace with the policy and the number of shards of `wanted`."""
    namespace = pb.Namespace(
        name=wanted.name,
        budget_bytes=wanted.budget_bytes,
        eviction=_eviction(wanted.eviction == "noevict"),
        strict_ttl=wanted.strict_ttl,
        replicas=wanted.replicas,
        unit_parts=wanted.unit_parts,
        unit_separator=wanted.unit_separator,
        hashed=wanted.hashed,
    )
    request = pb.CreateNamespaceRequest(namespace=namespace, shards=wanted.shards, cuts=cuts, dry_run=dry_run)
    return _change(await placement.change("CreateNamespace", request))


async def set_policy(
    placement: PlacementClient, name: str, *, budget_bytes: int | None, noevict: bool | None,
    strict_ttl: bool | None, replicas: int | None, dry_run: bool,
) -> NamespaceChange:  # fmt: skip
    """Changes a namespace's policy. None leaves a setting as it is."""
    request = pb.SetNamespaceRequest(
        name=name, budget_bytes=budget_bytes, strict_ttl=strict_ttl, replicas=replicas, dry_run=dry_run
    )
    if noevict is not None:
        request.eviction = _eviction(noevict)
    return _change(await placement.change("SetNamespace", request))


async def delete(placement: PlacementClient, name: str, confirm: str, *, dry_run: bool) -> NamespaceChange:
    """Deletes a namespace and all its keys."""
    request = pb.DeleteNamespaceRequest(name=name, confirm=confirm, dry_run=dry_run)
    return _change(await placement.change("DeleteNamespace", request))


def _eviction(noevict: bool) -> pb.Namespace.Eviction.ValueType:
    return pb.Namespace.EVICTION_NOEVICT if noevict else pb.Namespace.EVICTION_CLOCK


def _change(answer: Any) -> NamespaceChange:
    return NamespaceChange(_facts(answer.namespace), answer.explanation)


def _facts(message: Any) -> NamespaceFacts:
    eviction = message.eviction or pb.Namespace.EVICTION_CLOCK
    return NamespaceFacts(
        name=message.name,
        budget_bytes=message.budget_bytes,
        eviction=enum_word(pb.Namespace.Eviction, eviction, "EVICTION_"),
        strict_ttl=message.strict_ttl,
        replicas=message.replicas or 3,
        unit_parts=message.unit_parts,
        unit_separator=message.unit_separator or b"/",
        hashed=message.hashed,
        shards=message.shards,
        keys=message.keys,
        bytes=message.bytes,
        uncounted_shards=message.uncounted_shards,
    )
