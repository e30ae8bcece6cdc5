"""The errors that the node shares with the restore command.

The command makes the same checks before it closes a namespace, and in a dry run.
"""

from __future__ import annotations

from collections.abc import Collection

from holdfast.errors import HoldfastError, Reason, error


def not_empty(namespace: str) -> HoldfastError:
    message = (
        f"namespace {namespace} is not empty: restore beside it with -n NAME --as NEW, or delete it first"
        f" with `holdfast namespace delete {namespace}`"
    )
    return error(Reason.CONDITION_FAILED, message, field="namespace")


def check_covers(names: Collection[str], staged: Collection[str]) -> None:
    """Raises HoldfastError unless a new restore replaces all that an unfinished one has written."""
    if unfinished := sorted(set(staged).difference(names)):
        message = f"a restore of {', '.join(unfinished)} is unfinished: retry it, or run"
        raise error(Reason.CONDITION_FAILED, f"{message} `holdfast backup restore --abort`")
