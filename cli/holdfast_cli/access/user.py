"""`holdfast user ...`: manages users and their roles."""

from __future__ import annotations

import click

from holdfast_cli.access.calls import change
from holdfast_cli.calls import call_admin
from holdfast_cli.commands import Options, cluster_options, command_group, subcommand
from holdfast_cli.lazy import access_pb2 as pb
from holdfast_cli.output import json_fields, print_rows

_CREATE = """
# Create a user for a service
$ holdfast user create billing --role reader

# Create one user for all devices whose certificate or token name starts with device-
$ holdfast user create 'device-*' --role device

# Block one of those devices: a user with the exact name takes precedence, and this one has no roles
$ holdfast user create device-17
"""

_COLUMNS = {"USER": "name", "ROLES": "roles"}


def register(root: click.Group) -> None:
    group = command_group(root, "user", "Manages users and their roles.", _CREATE)
    subcommand(group, "create", _CREATE)(create)
    subcommand(group, "list", "# List all users\n$ holdfast user list")(list_users)
    subcommand(group, "show", "# Show the roles of a user\n$ holdfast user show billing")(show)
    subcommand(group, "grant", "# Assign a role to a user\n$ holdfast user grant billing monitor")(grant)
    subcommand(group, "revoke", "# Remove a role from a user\n$ holdfast user revoke billing monitor")(revoke)
    subcommand(group, "delete", "# Delete a user with its credentials\n$ holdfast user delete billing")(
        delete
    )


@click.argument("name")
@click.option("--role", "roles", multiple=True, help="A role to assign to the user. May be repeated.")
@cluster_options
def create(options: Options, name: str, roles: tuple[str, ...]) -> None:
    """Creates a user.

    A client authenticates as this user with one of the user's tokens, or with a certificate whose common name
    is NAME.
    """
    done = f"user {name} is created"
    change(
        options, lambda admin: admin.set_user(pb.SetUserRequest(name=name, create=True, grant=roles)), done
    )


@cluster_options
def list_users(options: Options) -> None:
    """Lists all users."""
    users = call_admin(options, lambda admin: admin.list_users(pb.ListUsersRequest())).users
    print_rows(options, users, _COLUMNS, json_fields)


@click.argument("name")
@cluster_options
def show(options: Options, name: str) -> None:
    """Shows one user."""
    user = call_admin(options, lambda admin: admin.list_users(pb.ListUsersRequest(name=name or " "))).users[0]
    print_rows(options, [user], _COLUMNS, json_fields, document=json_fields(user))


@click.argument("name")
@click.argument("roles", nargs=-1, required=True)
@cluster_options
def grant(options: Options, name: str, roles: tuple[str, ...]) -> None:
    """Assigns roles to a user."""
    done = f"user {name} has {', '.join(roles)}"
    change(options, lambda admin: admin.set_user(pb.SetUserRequest(name=name, grant=roles)), done)


@click.argument("name")
@click.argument("roles", nargs=-1, required=True)
@cluster_options
def revoke(options: Options, name: str, roles: tuple[str, ...]) -> None:
    """Removes roles from a user, even on connections that are already open."""
    done = f"user {name} no longer has {', '.join(roles)}"
    change(options, lambda admin: admin.set_user(pb.SetUserRequest(name=name, revoke=roles)), done)


@click.argument("name")
@cluster_options
def delete(options: Options, name: str) -> None:
    """Deletes a user, and revokes its tokens, signing keys and certificates.

    A later user of this name needs newly issued ones.
    """
    done = f"user {name} is deleted, and its tokens and certificates are revoked"
    change(options, lambda admin: admin.delete_user(pb.DeleteUserRequest(name=name)), done)
