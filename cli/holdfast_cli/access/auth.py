"""`holdfast auth ...`: turns rights on and off, and sets what is recorded about a namespace."""

from __future__ import annotations

import contextlib

import click

from holdfast_cli.access.calls import RIGHT_COLUMNS, change, warn_of_nodes_behind
from holdfast_cli.calls import ask, sendable
from holdfast_cli.commands import CommandError, Options, cluster_options, noun, verb
from holdfast_cli.lazy import access_pb2 as pb
from holdfast_cli.lazy import survey
from holdfast_cli.output import json_fields, print_rows, remark, warn
from holdfast_cli.parameters import MILLISECONDS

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
    change(
        options,
        lambda admin: admin.enable_access(pb.EnableAccessRequest()),
        "rights are on, and the user admin may do everything",
    )


@cluster_options
def disable(options: Options) -> None:
    """Turns rights off. Users, roles and tokens are kept.

    A node with `tls.require_client_cert = false` is then open to anyone: change that setting first.
    """
    change(
        options,
        lambda admin: admin.disable_access(pb.DisableAccessRequest()),
        "rights are off: every client may do everything",
    )
    _warn_of_open_nodes(options)


def _warn_of_open_nodes(options: Options) -> None:
    if not options.is_json:
        with contextlib.suppress(CommandError):  # the command itself has succeeded
            warn(options, *ask(options, survey.nodes)[1])


@cluster_options
def status(options: Options) -> None:
    """Shows whether rights are on, which nodes lack a change, and the settings of namespaces."""
    found = json_fields(ask(options, lambda admin: admin.get_access(pb.GetAccessRequest())))
    remark(options, f"rights are {'on' if found['enabled'] else 'off'}, version {found['version']}")
    warn_of_nodes_behind(options, found)
    if not found["enabled"]:
        _warn_of_open_nodes(options)
    columns = {
        "NAMESPACE": "name", "AUDIT WRITES": "audit_writes", "AUTHORS": "keep_authors",
        "REFUSE AFTER MS": "refuse_after_ms",
    }  # fmt: skip
    print_rows(options, found["namespaces"], columns, document=found, empty="")


@cluster_options
def whoami(options: Options) -> None:
    """Shows as which user the cluster knows you, and your rights."""
    found = json_fields(ask(options, lambda admin: admin.who_am_i(pb.WhoAmIRequest())))
    by = f", by token {found['token_id']}" if found["token_id"] else ""
    by += f", only for device {found['device']!r}" if found["device"] else ""
    user = f"user {found['user']}{by}" if found["user"] else "no user"
    remark(options, user if found["enabled"] else f"{user}; rights are off")
    print_rows(options, found["rights"], RIGHT_COLUMNS, document=found)


@click.argument("name")
@click.option("--audit-writes/--no-audit-writes", default=None, help="Whether writes go to the audit log.")
@click.option("--authors/--no-authors", default=None, help="Whether the history keeps who wrote, and when.")
@click.option(
    "--refuse-after", metavar="DURATION|never",
    help="A node refuses the namespace when it has not heard the placement leader for this long.",
)  # fmt: skip
@cluster_options
def namespace(
    options: Options, name: str, audit_writes: bool | None, authors: bool | None, refuse_after: str | None
) -> None:
    """Sets what is recorded about a namespace, and how fresh the rights to it must be."""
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
