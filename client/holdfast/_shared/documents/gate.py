"""Refuses the writes that need groups, until a namespace's standing rollouts of 0.7.0 have become rules."""

from __future__ import annotations

from typing import Final

from holdfast.errors import HoldfastError, Reason, error

FIELD: Final = "upgrade"
"""The `field` of the refusal."""
RETRY_AFTER_MS: Final = 500


def not_finalized(namespace: str, what: str = "this call needs groups") -> HoldfastError:
    """Returns the error for a call that must wait for the rules of its namespace."""
    message = (
        f"{what}, and those of namespace {namespace} cannot change until the upgrade is finalized: upgrade"
        " all nodes, run `holdfast cluster upgrade --finalize`, and try again"
    )
    return error(Reason.BUSY, message, field=FIELD, retry_after_ms=RETRY_AFTER_MS)
