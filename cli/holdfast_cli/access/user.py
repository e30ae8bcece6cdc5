"""`holdfast user ...`: users and their roles."""

from __future__ import annotations

import click

from holdfast_cli.access.calls import Fields, ask, change, print_rows
from holdfast_cli.commands import Options, cluster_options, note, noun, verb

_CREATE = """
# A service
$ holdfast user create billing --role reader

# All devices whose certificate or token has a name that starts with device-
$ holdfast user create 'device-*' --role device

# Shut one of them out: a user of the exact name counts first
$ holdfast user create device-17
"""


def register(root: click.Group) -> None:
    """Registers the commands."""
    group = noun(root, "user", "Manages users and their roles.", _CREATE)
    verb(group, "create", _CREATE)(create)
    verb(group, "list", "# List all users\n$ holdfast user list")(list_users)
    verb(group, "show", "# Show the roles of a user\n$ holdfast user show billing")(show)
    verb(group, "grant", "# Give a user a role\n$ holdfast user grant billing monitor")(grant)
    verb(group, "revoke", "# Take a role away\n$ holdfast user revoke billing monitor")(revoke)
    verb(group, "delete", "# Delete a user with its tokens\n$ holdfast user delete billing")(delete)


def _print(options: Options, found: Fields | list[Fields]) -> None:
    print_rows(options, found, ("USER", "ROLES"), lambda user: [(user["name"], user["roles"])])


@click.argument("name")
@click.option("--role", "roles", multiple=True, help="A role of the user. May be repeated.")
@cluster_options
def create(options: Options, name: str, roles: tuple[str, ...]) -> None:
    """Creates a user.

    A client is this user with one of its tokens, or with a certificate whose common name is NAME.
    """
    change(options, "SetUser", f"user {name} is created", name=name, create=True, grant=roles)


@cluster_options
def list_users(options: Options) -> None:
    """Lists all users."""
    _print(options, ask(options, "ListUsers")["users"])


@click.argument("name")
@cluster_options
def show(options: Options, name: str) -> None:
    """Shows one user."""
    _print(options, ask(options, "ListUsers", name=name or " ")["users"][0])


@click.argument("name")
@click.argument("roles", nargs=-1, required=True)
@cluster_options
def grant(options: Options, name: str, roles: tuple[str, ...]) -> None:
    """Gives a user roles."""
    change(options, "SetUser", f"user {name} has {', '.join(roles)}", name=name, grant=roles)


@click.argument("name")
@click.argument("roles", nargs=-1, required=True)
@cluster_options
def revoke(options: Options, name: str, roles: tuple[str, ...]) -> None:
    """Takes roles from a user, also on its open connections."""
    change(options, "SetUser", f"user {name} no longer has {', '.join(roles)}", name=name, revoke=roles)


@click.argument("name")
@cluster_options
def delete(options: Options, name: str) -> None:
    """Deletes a user and revokes its tokens."""
    other = change(options, "DeleteUser", f"user {name} and its tokens are deleted", name=name)[
        "falls_back_to"
    ]
    if other and not options.is_json:
        note(
            f"warning: a certificate of {name} now has the roles of {other}. To shut it out:"
            f" holdfast user create {name}"
        )
