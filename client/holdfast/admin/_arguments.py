"""Checks the argument types of `holdfast.admin`. The node validates the values."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict
from typing import Any

from holdfast._shared.documents.selection import texts_of
from holdfast._shared.indexed_paths import set_indexed_paths
from holdfast._shared.protocol.argument_types import flag, invalid, real, text, whole, wrong_type
from holdfast.admin._results import EXPIRING, NOEVICT, Limits, Namespace
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1.types_pb2 import NamespaceLimits


def number(given: object, field: str, *, least: int = 1, bits: int = 32) -> int:
    """Validates an unsigned integer. By default it rejects 0, which most fields would treat as unset."""
    if not least <= (value := whole(given, field)) < 1 << bits:
        raise invalid(field, f"must be {least} to 2^{bits} - 1, not {value}")
    return value


def id_of(given: object, field: str, attribute: str) -> int:
    """Validates the id of a shard or plan. If given the object itself, the error suggests its `attribute`."""
    if hasattr(given, attribute):
        raise wrong_type(field, "a whole number (int)", given, f"{field}.{attribute}")
    return number(given, field, bits=64)


def checked_list(given: object, field: str, of: str) -> list[Any]:
    if isinstance(given, str | bytes | bytearray) or not isinstance(given, Iterable):
        raise wrong_type(field, f"a list of {of}", given)
    return list(given)


def seconds(given: object, field: str) -> float | None:
    if given is None:
        return None
    if (value := real(given, field)) <= 0:
        raise invalid(field, f"must be more than 0, or None for no limit, not {value:g}")
    return value


def set_settings(
    message: pb.Namespace | pb.SetNamespaceRequest, eviction: str | None, limits: Limits | None,
    budget_bytes: int | None, replicas: int | None, strict_ttl: bool | None, leases: bool | None,
    compression: bool | None, indexed_paths: str | Iterable[str] | None,
) -> None:  # fmt: skip
    """Copies the settings that are not None into a `Namespace` or `SetNamespaceRequest` message."""
    if eviction is not None:
        _set_eviction(message, eviction)
    if limits is not None:
        _set_limits(message.limits, limits)
    if budget_bytes is not None:
        message.budget_bytes = number(budget_bytes, "budget_bytes", bits=64)
    if replicas is not None:
        message.replicas = number(replicas, "replicas")
    if strict_ttl is not None:
        message.strict_ttl = flag(strict_ttl, "strict_ttl")
    if leases is not None:
        message.leases = flag(leases, "leases")
    if compression is not None:
        message.uncompressed = not flag(compression, "compression")
    if indexed_paths is not None:
        set_indexed_paths(message, texts_of(indexed_paths, "indexed_paths"))


def _set_eviction(message: pb.Namespace | pb.SetNamespaceRequest, eviction: str) -> None:
    if eviction == NOEVICT:
        message.eviction = pb.Namespace.EVICTION_NOEVICT
    elif eviction == EXPIRING:
        message.eviction = pb.Namespace.EVICTION_EXPIRING
    elif text(eviction, "eviction"):
        message.eviction, message.eviction_policy = pb.Namespace.EVICTION_CLOCK, eviction
    else:
        raise invalid("eviction", f"must be the name of a policy, such as 'lru', or {NOEVICT!r}")


def _set_limits(message: NamespaceLimits, limits: object) -> None:
    if not isinstance(limits, Limits):
        raise wrong_type("limits", "holdfast.admin.Limits", limits, "Limits(bytes=..., keys=...)")
    for name, value in asdict(limits).items():
        if value is not None:
            setattr(message, name, number(value, f"limits.{name}", bits=64))


def check_guarantees(existing: Namespace, wanted: pb.Namespace) -> None:
    """Raises InvalidError if the namespace lacks a requested guarantee. Tuning settings may differ."""
    units = (wanted.unit_parts, wanted.unit_separator)
    kept = {
        f"eviction={NOEVICT!r}": wanted.eviction != wanted.EVICTION_NOEVICT or existing.eviction == NOEVICT,
        f"eviction={EXPIRING!r}": wanted.eviction != wanted.EVICTION_EXPIRING
        or existing.eviction in (EXPIRING, NOEVICT),
        "strict_ttl=True": existing.strict_ttl or not wanted.strict_ttl,
        "compression=False": not (existing.compression and wanted.uncompressed),
        "hashed=True": existing.hashed or not wanted.hashed,
        "these units": not wanted.unit_parts or units == (existing.unit_parts, existing.unit_separator),
    }
    if lacking := " and ".join(setting for setting, is_kept in kept.items() if not is_kept):
        advice = "change or delete it, or choose another name"
        raise invalid("name", f"the namespace {existing.name!r} already exists without {lacking}: {advice}")
