"""`holdfast role ...`: roles and their rights."""

from __future__ import annotations

import click

from holdfast_cli.access.calls import RIGHT_COLUMNS, change
from holdfast_cli.calls import ask, sendable
from holdfast_cli.commands import Function, Options, cluster_options, noun, verb
from holdfast_cli.lazy import access_pb2 as pb
from holdfast_cli.output import json_fields, parse_bytes, print_rows

PERMISSIONS = ("read", "write", "consume", "admin", "monitor", "device")

_CREATE = """
# Create a role without rights
$ holdfast role create reader

# With its first rights
$ holdfast role create app read write -n default
"""

_GRANT = """
# Read a whole namespace
$ holdfast role grant reader read -n devices

# Let each device use its own keys: {user} is the name of the caller
$ holdfast role grant device read write -n devices --prefix '{user}/'

# Let each device sync its own document
$ holdfast role grant sensor device -n fleet
"""


def register(root: click.Group) -> None:
    """Registers the commands."""
    group = noun(root, "role", "Manages roles and their rights.", _GRANT)
    verb(group, "create", _CREATE)(create)
    verb(group, "list", "# List all roles with their rights\n$ holdfast role list")(list_roles)
    verb(group, "show", "# Show the rights of a role\n$ holdfast role show reader")(show)
    verb(group, "grant", _GRANT)(grant)
    verb(group, "revoke", "# Take a right away\n$ holdfast role revoke reader read -n devices")(revoke)
    verb(group, "delete", "# Delete a role that no user has\n$ holdfast role delete reader")(delete)


def _print(options: Options, name: str) -> None:
    """Prints one role, or all without a name. The table has a row for each right."""
    roles = json_fields(ask(options, lambda admin: admin.list_roles(pb.ListRolesRequest(name=name))))["roles"]
    none = [{"permission": None, "namespace": None}]
    rows = [{"role": role["name"], **right} for role in roles for right in role["rights"] or none]
    print_rows(options, rows, {"ROLE": "role", **RIGHT_COLUMNS}, document=roles[0] if name else roles)


def _right_options(function: Function) -> Function:
    function = cluster_options(function)
    function = click.option("--prefix", help="Only keys that start with this. Default: all keys.")(function)
    function = click.option(
        "-n", "--namespace", "where", required=True, help="Namespace of the rights, or '*' for all."
    )(function)
    function = click.argument("permissions", nargs=-1, required=True, type=click.Choice(PERMISSIONS))(
        function
    )
    return click.argument("name")(function)


def _rights(permissions: tuple[str, ...], namespace: str, prefix: str | None) -> list[pb.Right]:
    if prefix is not None and (
        not prefix or prefix.endswith("*")
    ):  # empty: perhaps a variable that is not set
        raise click.UsageError("--prefix is the start of the keys, without *. For all keys, leave it out")
    values = (pb.Right.Permission.Value(f"PERMISSION_{each.upper()}") for each in dict.fromkeys(permissions))
    return [
        pb.Right(permission=each, namespace=namespace, prefix=parse_bytes(prefix or "")) for each in values
    ]


@click.argument("name")
@click.argument("permissions", nargs=-1, type=click.Choice(PERMISSIONS))
@click.option("-n", "--namespace", "where", help="Namespace of the PERMISSIONS, or '*' for all.")
@cluster_options
def create(options: Options, name: str, permissions: tuple[str, ...], where: str | None) -> None:
    """Creates a role. The roles admin, monitor and backup are built in."""
    if bool(permissions) != (where is not None):
        raise click.UsageError("permissions and -n go together, as in: read write -n default")
    with sendable():
        request = pb.SetRoleRequest(name=name, create=True, grant=_rights(permissions, where or "", None))
    done = f"role {name} is created" + ("" if permissions else "; `holdfast role grant` gives it rights")
    change(options, lambda admin: admin.set_role(request), done)


@cluster_options
def list_roles(options: Options) -> None:
    """Lists all roles with their rights."""
    _print(options, "")


@click.argument("name")
@cluster_options
def show(options: Options, name: str) -> None:
    """Shows the rights of one role."""
    _print(options, name or " ")


@_right_options
def grant(options: Options, name: str, permissions: tuple[str, ...], where: str, prefix: str | None) -> None:
    """Gives a role rights.

    write does not include read. consume takes and confirms the changes of consumers. admin includes all
    three, and changing or deleting the namespace; on '*' it is everything. monitor, only on '*', shows
    nodes, shards and metrics. device lets a caller report to the device document of its own name, and read
    its settings.
    """
    with sendable():
        request = pb.SetRoleRequest(name=name, grant=_rights(permissions, where, prefix))
    change(options, lambda admin: admin.set_role(request), f"role {name} is changed")


@_right_options
def revoke(options: Options, name: str, permissions: tuple[str, ...], where: str, prefix: str | None) -> None:
    """Takes rights from a role, exactly as they were granted."""
    with sendable():
        request = pb.SetRoleRequest(name=name, revoke=_rights(permissions, where, prefix))
    change(options, lambda admin: admin.set_role(request), f"role {name} is changed")


@click.argument("name")
@cluster_options
def delete(options: Options, name: str) -> None:
    """Deletes a role that no user has."""
    done = f"role {name} is deleted"
    change(options, lambda admin: admin.delete_role(pb.DeleteRoleRequest(name=name)), done)
