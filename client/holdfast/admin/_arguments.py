"""Checks the types of the arguments of `holdfast.admin`. The rules for their values are the node's."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict
from typing import Any

from holdfast._shared.protocol.argument_types import flag, invalid, text, whole, wrong_type
from holdfast.admin._results import NOEVICT, Limits
from holdfast.v1 import placement_pb2 as pb


def number(given: object, field: str, *, least: int = 1, bits: int = 32) -> int:
    """For most fields 0 would silently mean a default."""
    if not least <= (found := whole(given, field)) < 1 << bits:
        raise invalid(field, f"must be {least} to 2^{bits} - 1, not {found}")
    return found


def id_of(given: object, field: str, attribute: str) -> int:
    """The number of a shard or plan. attribute: where a result has it."""
    if hasattr(given, attribute):
        raise wrong_type(field, "a whole number (int)", given, f"{field}.{attribute}")
    return number(given, field, bits=64)


def several(given: object, field: str, of: str) -> list[Any]:
    if isinstance(given, str | bytes | bytearray) or not isinstance(given, Iterable):
        raise wrong_type(field, f"a list of {of}", given)
    return list(given)


def settings(
    eviction: str | None, limits: Limits | None, budget_bytes: int | None, replicas: int | None,
    strict_ttl: bool | None,
) -> dict[str, Any]:  # fmt: skip
    """The fields that Namespace and SetNamespaceRequest share. None leaves one out."""
    fields: dict[str, Any] = {}
    if eviction == NOEVICT:
        fields["eviction"] = pb.Namespace.EVICTION_NOEVICT
    elif eviction is not None:
        if not text(eviction, "eviction"):
            raise invalid("eviction", f"must be the name of a policy, such as 'lru', or {NOEVICT!r}")
        fields |= {"eviction": pb.Namespace.EVICTION_CLOCK, "eviction_policy": eviction}
    if limits is not None:
        if not isinstance(limits, Limits):
            raise wrong_type("limits", "holdfast.admin.Limits", limits, "Limits(bytes=..., keys=...)")
        given = {name: value for name, value in asdict(limits).items() if value is not None}
        fields["limits"] = {name: number(n, f"limits.{name}", least=0, bits=64) for name, n in given.items()}
    if budget_bytes is not None:
        fields["budget_bytes"] = number(budget_bytes, "budget_bytes", bits=64)
    if replicas is not None:
        fields["replicas"] = number(replicas, "replicas")
    if strict_ttl is not None:
        fields["strict_ttl"] = flag(strict_ttl, "strict_ttl")
    return fields
