"""`holdfast auth ...`: turns access control on and off, and sets what is recorded about a namespace."""

from __future__ import annotations

import contextlib

import click

from holdfast_cli.access.calls import RIGHT_COLUMNS, change, warn_of_nodes_behind
from holdfast_cli.calls import call_admin, sendable
from holdfast_cli.commands import CommandError, Options, cluster_options, command_group, subcommand
from holdfast_cli.lazy import access_pb2 as pb
from holdfast_cli.lazy import survey
from holdfast_cli.output import json_fields, print_notes, print_rows, warn
from holdfast_cli.parameters import MILLISECONDS

_ENABLE = """
# Turn access control on, and save the administrator's token in a private file
$ (umask 077; set -C; holdfast auth enable > admin.token)
"""

_NAMESPACE = """
# Record writes in the audit log, and keep their authors for `holdfast history`
$ holdfast auth namespace devices --audit-writes --authors

# Stop serving the namespace on a node that may have missed revocations for a minute
$ holdfast auth namespace secrets --refuse-after 1m
"""


def register(root: click.Group) -> None:
    group = command_group(root, "auth", "Turns access control on or off, and shows who you are.", _ENABLE)
    subcommand(group, "enable", _ENABLE)(enable)
    subcommand(group, "disable", "# Let every client do everything\n$ holdfast auth disable")(disable)
    subcommand(group, "status", "# Show whether access control is on\n$ holdfast auth status")(status)
    subcommand(group, "whoami", "# Show your user and its permissions\n$ holdfast auth whoami")(whoami)
    subcommand(group, "namespace", _NAMESPACE)(namespace)


@cluster_options
def enable(options: Options) -> None:
    """Turns access control on, and prints an API token for the user admin.

    All nodes must be up and must require TLS. From then on every client has to authenticate as a user, so
    first create the users for programs that are already running.
    """
    change(
        options,
        lambda admin: admin.enable_access(pb.EnableAccessRequest()),
        "access control is on, and the user admin may do everything",
    )


@cluster_options
def disable(options: Options) -> None:
    """Turns access control off. Users, roles and tokens are kept.

    It is refused while a node that other machines can reach has `tls.require_client_cert = false`, because
    that node would be open to anyone.
    """
    change(
        options,
        lambda admin: admin.disable_access(pb.DisableAccessRequest()),
        "access control is off: every client may do everything",
    )
    _warn_of_open_nodes(options)


def _warn_of_open_nodes(options: Options) -> None:
    if not options.is_json:
        with contextlib.suppress(CommandError):  # the command itself has succeeded
            warn(options, *call_admin(options, survey.nodes)[1])


@cluster_options
def status(options: Options) -> None:
    """Shows whether access control is on.

    It also lists the nodes that have not received the latest change yet, and the settings made with `holdfast
    auth namespace`.
    """
    access = json_fields(call_admin(options, lambda admin: admin.get_access(pb.GetAccessRequest())))
    print_notes(
        options, f"access control is {'on' if access['enabled'] else 'off'}, version {access['version']}"
    )
    warn_of_nodes_behind(options, access)
    if not access["enabled"]:
        _warn_of_open_nodes(options)
    columns = {
        "NAMESPACE": "name", "AUDIT WRITES": "audit_writes", "AUTHORS": "keep_authors",
        "REFUSE AFTER MS": "refuse_after_ms",
    }  # fmt: skip
    print_rows(options, access["namespaces"], columns, document=access, empty="")


@cluster_options
def whoami(options: Options) -> None:
    """Shows which user you are authenticated as, and your permissions."""
    identity = json_fields(call_admin(options, lambda admin: admin.who_am_i(pb.WhoAmIRequest())))
    by = f", with token {identity['token_id']}" if identity["token_id"] else ""
    by += f", only for device {identity['device']!r}" if identity["device"] else ""
    user = f"user {identity['user']}{by}" if identity["user"] else "no user"
    print_notes(options, user if identity["enabled"] else f"{user}; access control is off")
    print_rows(options, identity["rights"], RIGHT_COLUMNS, document=identity)


@click.argument("name")
@click.option(
    "--audit-writes/--no-audit-writes", default=None, help="Whether to record writes in the audit log."
)
@click.option(
    "--authors/--no-authors", default=None, help="Whether the history records who made each change, and when."
)
@click.option(
    "--refuse-after", metavar="DURATION|never",
    help="A node refuses requests for the namespace if it has not heard from the placement leader for this"
    " long, because its copy of the permissions may be outdated.",
)  # fmt: skip
@cluster_options
def namespace(
    options: Options, name: str, audit_writes: bool | None, authors: bool | None, refuse_after: str | None
) -> None:
    """Configures auditing for a namespace, and how stale a node's copy of the permissions may be."""
    if (audit_writes, authors, refuse_after) == (None, None, None):
        raise click.UsageError("nothing to change: give --audit-writes, --authors or --refuse-after")
    after_ms = None
    if refuse_after is not None:
        after_ms = 0 if refuse_after == "never" else MILLISECONDS.convert(refuse_after, None, None)
    with sendable():
        wanted = pb.NamespaceAccess(
            name=name, audit_writes=audit_writes, keep_authors=authors, refuse_after_ms=after_ms
        )
    request = pb.SetNamespaceAccessRequest(namespace=wanted)
    change(options, lambda admin: admin.set_namespace_access(request), f"namespace {name} is changed")
