"""Makes the user confirm the deletion of all keys of a namespace by typing its name."""

from __future__ import annotations

import sys

import click


def confirm_deletion(namespace: str, confirm: str | None) -> None:
    """Requires the namespace's name as confirmation, from `confirm` or a prompt on a terminal.

    Raises click.UsageError if the name is missing or wrong.
    """
    if confirm is None and is_interactive():
        confirm = click.prompt(f"This deletes all keys of {namespace}. Type its name to confirm", err=True)
    if confirm is None:
        raise click.UsageError(f"this deletes all keys of {namespace}: confirm it with --confirm {namespace}")
    if confirm != namespace:
        raise click.UsageError(f"{confirm!r} is not {namespace!r}: nothing was deleted")


def is_interactive() -> bool:
    """Returns whether stdin is a terminal, so that a person can answer a prompt."""
    return sys.stdin.isatty()
