"""`holdfast role ...`: manages roles and their permissions."""

from __future__ import annotations

import click

from holdfast_cli.access.calls import RIGHT_COLUMNS, change
from holdfast_cli.calls import call_admin, sendable
from holdfast_cli.commands import Function, Options, cluster_options, command_group, subcommand
from holdfast_cli.lazy import access_pb2 as pb
from holdfast_cli.output import json_fields, parse_bytes, print_rows

PERMISSIONS = ("read", "write", "consume", "admin", "monitor", "device")

_CREATE = """
# Create a role without permissions
$ holdfast role create reader

# Create a role and grant its first permissions
$ holdfast role create app read write -n default
"""

_GRANT = """
# Allow reading a whole namespace
$ holdfast role grant reader read -n devices

# Let each device use its own keys: {user} stands for the caller's name
$ holdfast role grant device read write -n devices --prefix '{user}/'

# Let each device sync its own document
$ holdfast role grant sensor device -n fleet
"""


def register(root: click.Group) -> None:
    group = command_group(root, "role", "Manages roles and their permissions (RBAC).", _GRANT)
    subcommand(group, "create", _CREATE)(create)
    subcommand(group, "list", "# List all roles with their permissions\n$ holdfast role list")(list_roles)
    subcommand(group, "show", "# Show the permissions of a role\n$ holdfast role show reader")(show)
    subcommand(group, "grant", _GRANT)(grant)
    subcommand(group, "revoke", "# Revoke a permission\n$ holdfast role revoke reader read -n devices")(
        revoke
    )
    subcommand(group, "delete", "# Delete a role that no user has\n$ holdfast role delete reader")(delete)


def _print(options: Options, name: str) -> None:
    """Prints the named role, or all roles if `name` is empty, with one row per permission."""
    roles = json_fields(call_admin(options, lambda admin: admin.list_roles(pb.ListRolesRequest(name=name))))[
        "roles"
    ]
    none = [{"permission": None, "namespace": None}]
    rows = [{"role": role["name"], **right} for role in roles for right in role["rights"] or none]
    print_rows(options, rows, {"ROLE": "role", **RIGHT_COLUMNS}, document=roles[0] if name else roles)


def _right_options(function: Function) -> Function:
    function = cluster_options(function)
    function = click.option("--prefix", help="Only the keys with this prefix. Default: all keys.")(function)
    function = click.option(
        "-n",
        "--namespace",
        "where",
        required=True,
        help="Namespace that the permissions apply to, or '*' for all.",
    )(function)
    function = click.argument("permissions", nargs=-1, required=True, type=click.Choice(PERMISSIONS))(
        function
    )
    return click.argument("name")(function)


def _permissions(permissions: tuple[str, ...], namespace: str, prefix: str | None) -> list[pb.Right]:
    if prefix is not None and (
        not prefix or prefix.endswith("*")
    ):  # an empty prefix may come from an unset shell variable
        raise click.UsageError(
            "--prefix is a key prefix, not a pattern, so write it without *. For all keys, leave it out"
        )
    values = (pb.Right.Permission.Value(f"PERMISSION_{each.upper()}") for each in dict.fromkeys(permissions))
    return [
        pb.Right(permission=each, namespace=namespace, prefix=parse_bytes(prefix or "")) for each in values
    ]


@click.argument("name")
@click.argument("permissions", nargs=-1, type=click.Choice(PERMISSIONS))
@click.option("-n", "--namespace", "where", help="Namespace that PERMISSIONS apply to, or '*' for all.")
@cluster_options
def create(options: Options, name: str, permissions: tuple[str, ...], where: str | None) -> None:
    """Creates a role. The roles admin, monitor and backup are built in."""
    if bool(permissions) != (where is not None):
        raise click.UsageError("permissions and -n go together, as in: read write -n default")
    with sendable():
        request = pb.SetRoleRequest(
            name=name, create=True, grant=_permissions(permissions, where or "", None)
        )
    done = f"role {name} is created" + ("" if permissions else "; `holdfast role grant` gives it permissions")
    change(options, lambda admin: admin.set_role(request), done)


@cluster_options
def list_roles(options: Options) -> None:
    """Lists all roles with their permissions."""
    _print(options, "")


@click.argument("name")
@cluster_options
def show(options: Options, name: str) -> None:
    """Shows the permissions of a role."""
    _print(options, name or " ")


@_right_options
def grant(options: Options, name: str, permissions: tuple[str, ...], where: str, prefix: str | None) -> None:
    """Grants permissions to a role.

    \b
    read     Read keys.
    write    Write keys. This does not include read.
    consume  Take and confirm the changes in a consumer's queue.
    admin    All three, and change or delete the namespace.
             On '*' it allows everything.
    monitor  See nodes, shards and metrics. Only valid on '*'.
    device   Report to the device document that has the caller's own
             name, and read its settings.
    """  # noqa: D301 click keeps the line breaks after \b
    with sendable():
        request = pb.SetRoleRequest(name=name, grant=_permissions(permissions, where, prefix))
    change(options, lambda admin: admin.set_role(request), f"role {name} is changed")


@_right_options
def revoke(options: Options, name: str, permissions: tuple[str, ...], where: str, prefix: str | None) -> None:
    """Revokes permissions from a role. Specify them exactly as they were granted."""
    with sendable():
        request = pb.SetRoleRequest(name=name, revoke=_permissions(permissions, where, prefix))
    change(options, lambda admin: admin.set_role(request), f"role {name} is changed")


@click.argument("name")
@cluster_options
def delete(options: Options, name: str) -> None:
    """Deletes a role that is not assigned to any user."""
    done = f"role {name} is deleted"
    change(options, lambda admin: admin.delete_role(pb.DeleteRoleRequest(name=name)), done)
