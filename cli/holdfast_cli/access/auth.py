"""`holdfast auth ...`: turns rights on and off, and sets what is recorded about a namespace."""

from __future__ import annotations

import contextlib

import click

from holdfast_cli.access.calls import ask, change, note_behind, print_rows, right_cells
from holdfast_cli.commands import CommandError, Options, cluster_options, note, noun, verb
from holdfast_cli.parameters import MILLISECONDS
from holdfast_cli.placement.calls import ask_placement

_ENABLE = """
# Turn rights on, and keep the administrator's token in a private file
$ (umask 077; set -C; holdfast auth enable > admin.token)
"""

_NAMESPACE = """
# Record writes in the audit log, and keep their authors for `holdfast history`
$ holdfast auth namespace devices --audit-writes --authors

# Refuse it on a node that has not heard of revocations for a minute
$ holdfast auth namespace secrets --refuse-after 1m
"""


def register(root: click.Group) -> None:
    """Registers the commands."""
    group = noun(root, "auth", "Turns rights on, and shows who you are.", _ENABLE)
    verb(group, "enable", _ENABLE)(enable)
    verb(group, "disable", "# Let every client do everything\n$ holdfast auth disable")(disable)
    verb(group, "status", "# Show whether rights are on\n$ holdfast auth status")(status)
    verb(group, "whoami", "# Show your user and its rights\n$ holdfast auth whoami")(whoami)
    verb(group, "namespace", _NAMESPACE)(namespace)


@cluster_options
def enable(options: Options) -> None:
    """Turns rights on, and prints a token of the user admin.

    All nodes must be up and require TLS. From then on clients need a user: create those of running programs
    first.
    """
    change(options, "EnableAccess", "rights are on, and the user admin may do everything")


@cluster_options
def disable(options: Options) -> None:
    """Turns rights off. Users, roles and tokens are kept.

    A node with `tls.require_client_cert = false` is then open to anyone: change that setting first.
    """
    change(options, "DisableAccess", "rights are off: every client may do everything")
    _warn_of_open_nodes(options)


def _warn_of_open_nodes(options: Options) -> None:
    if not options.is_json:
        with contextlib.suppress(CommandError):  # the command itself has succeeded
            ask_placement(options, lambda placement: placement.nodes())


@cluster_options
def status(options: Options) -> None:
    """Shows whether rights are on, which nodes lack a change, and the settings of namespaces."""
    found = ask(options, "GetAccess")
    if not options.is_json:
        note(f"rights are {'on' if found['enabled'] else 'off'}, version {found['version']}")
        note_behind(found)
    if not found["enabled"]:
        _warn_of_open_nodes(options)
    if options.is_json or found["namespaces"]:
        columns = ("NAMESPACE", "AUDIT WRITES", "AUTHORS", "REFUSE AFTER MS")
        print_rows(options, found, columns, lambda _: [tuple(each.values()) for each in found["namespaces"]])


@cluster_options
def whoami(options: Options) -> None:
    """Shows as which user the cluster knows you, and your rights."""
    found = ask(options, "WhoAmI")
    if not options.is_json:
        by = f", by token {found['token_id']}" if found["token_id"] else ""
        by += f", only for device {found['device']!r}" if found["device"] else ""
        note(
            (f"user {found['user']}{by}" if found["user"] else "no user")
            + ("" if found["enabled"] else "; rights are off")
        )
    print_rows(
        options, found, ("PERMISSION", "NAMESPACE", "PREFIX"), lambda _: [*map(right_cells, found["rights"])]
    )


@click.argument("name")
@click.option("--audit-writes/--no-audit-writes", default=None, help="Whether writes go to the audit log.")
@click.option("--authors/--no-authors", default=None, help="Whether the history keeps who wrote, and when.")
@click.option(
    "--refuse-after", metavar="DURATION|never",
    help="A node refuses the namespace when it has not heard the placement leader for so long.",
)  # fmt: skip
@cluster_options
def namespace(
    options: Options, name: str, audit_writes: bool | None, authors: bool | None, refuse_after: str | None
) -> None:
    """Sets what is recorded about a namespace, and how fresh the rights to it must be."""
    if (audit_writes, authors, refuse_after) == (None, None, None):
        raise click.UsageError("nothing to change: give --audit-writes, --authors or --refuse-after")
    wanted: dict[str, object] = {"name": name, "audit_writes": audit_writes, "keep_authors": authors}
    if refuse_after is not None:
        wanted["refuse_after_ms"] = (
            0 if refuse_after == "never" else MILLISECONDS.convert(refuse_after, None, None)
        )
    change(options, "SetNamespaceAccess", f"namespace {name} is changed", namespace=wanted)
