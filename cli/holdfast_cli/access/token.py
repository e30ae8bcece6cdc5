"""`holdfast token ...`: API tokens."""

from __future__ import annotations

import click

from holdfast_cli.access.calls import Fields, ask, change, print_rows, time_text
from holdfast_cli.commands import Options, cluster_options, noun, verb
from holdfast_cli.parameters import MILLISECONDS

_CREATE = """
# A token of the user billing for 90 days, in a private file
$ (umask 077; holdfast token create billing > billing.token)

# Locked out? On any node, as the owner of its data directory
$ holdfast token create admin --endpoints unix:/var/lib/holdfast/data/admin.sock
"""


def register(root: click.Group) -> None:
    """Registers the commands."""
    group = noun(root, "token", "Manages API tokens.", _CREATE)
    verb(group, "create", _CREATE)(create)
    verb(group, "list", "# List the tokens of a user\n$ holdfast token list --user billing")(list_tokens)
    verb(group, "show", "# Show whose token this is\n$ holdfast token show 3f9c2a7b10d4e865")(show)
    for name in ("revoke", "delete"):
        _register_revoke(group, name)


def _print(options: Options, found: Fields | list[Fields]) -> None:
    def rows(token: Fields) -> list[tuple[str, ...]]:
        times = time_text(token["created_ms"]), time_text(token["expires_ms"]) or "never"
        return [(token["id"], token["user"], *times, token["description"])]

    print_rows(options, found, ("ID", "USER", "CREATED", "EXPIRES", "DESCRIPTION"), rows)


def _id(text: str) -> str:
    """The id, also of a whole token. Older nodes would record its secret in their audit log."""
    return text.strip().removeprefix("holdfast_").partition("_")[0] or " "


@click.argument("user")
@click.option("--ttl", metavar="DURATION|never", default="90d", help="When it expires. Default: 90d.")
@click.option("--description", default="", help="What it is for.")
@cluster_options
def create(options: Options, user: str, ttl: str, description: str) -> None:
    """Creates a token with the rights of a user, and prints it once."""
    ttl_ms = 0 if ttl == "never" else MILLISECONDS.convert(ttl, None, None)
    change(
        options,
        "CreateToken",
        f"a token of {user} is created",
        user=user,
        ttl_ms=ttl_ms,
        description=description,
    )


@click.option("--user", help="Only those of this user.")
@cluster_options
def list_tokens(options: Options, user: str | None) -> None:
    """Lists tokens, without their secrets."""
    _print(
        options, [token for token in ask(options, "ListTokens")["tokens"] if user in (None, token["user"])]
    )


@click.argument("token_id", metavar="ID")
@cluster_options
def show(options: Options, token_id: str) -> None:
    """Shows one token, without its secret."""
    _print(options, ask(options, "ListTokens", id=_id(token_id))["tokens"][0])


def _register_revoke(group: click.Group, name: str) -> None:
    @verb(group, name, f"# End a token\n$ holdfast token {name} 3f9c2a7b10d4e865")
    @click.argument("token_id", metavar="ID")
    @cluster_options
    def revoke(options: Options, token_id: str) -> None:
        """Ends a token, also on open connections. revoke and delete do the same."""
        change(options, "RevokeToken", f"token {_id(token_id)} is revoked", id=_id(token_id))
