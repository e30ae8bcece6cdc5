"""An error that the node shares with the restore command.

The command makes the same check before it closes a namespace, and in a dry run.
"""

from __future__ import annotations

from holdfast.errors import HoldfastError, Reason, error


def not_empty(namespace: str) -> HoldfastError:
    message = (
        f"namespace {namespace} is not empty: restore beside it with -n NAME --as NEW, or delete it first"
        f" with `holdfast namespace delete {namespace}`"
    )
    return error(Reason.CONDITION_FAILED, message, field="namespace")
