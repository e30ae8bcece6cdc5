"""Makes the user confirm a deletion by typing a name."""

from __future__ import annotations

import sys

import click


def confirm_deletion(namespace: str, confirm: str | None) -> None:
    """Requires the namespace's name before all its keys are deleted."""
    confirm_by_name(namespace, confirm, f"all keys of {namespace}")


def confirm_by_name(name: str, confirm: str | None, deleted: str) -> None:
    """Requires a name as confirmation, from `confirm` or a prompt on a terminal.

    `deleted` says what would be lost. Raises click.UsageError if the name is missing or wrong.
    """
    if confirm is None and is_interactive():
        confirm = click.prompt(f"This deletes {deleted}. Type {name} to confirm", err=True)
    if confirm is None:
        raise click.UsageError(f"this deletes {deleted}: confirm it with --confirm {name}")
    if confirm != name:
        raise click.UsageError(f"{confirm!r} is not {name!r}: nothing was deleted")


def is_interactive() -> bool:
    """Returns whether stdin is a terminal, so that a person can answer a prompt."""
    return sys.stdin.isatty()
