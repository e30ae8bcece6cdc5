"""`holdfast token ...`: manages API tokens."""

from __future__ import annotations

import sys
from pathlib import Path

import click
from holdfast._shared import system
from holdfast._shared.device_names import SignedToken, id_of, revocation_key

from holdfast_cli.access import signing
from holdfast_cli.access.calls import change, warn_of_nodes_behind
from holdfast_cli.access.devices import bridges_only_option, device_options, names_of, revoke_device
from holdfast_cli.calls import call_admin, sendable
from holdfast_cli.commands import CommandError, Options, cluster_options, command_group, subcommand
from holdfast_cli.lazy import access_pb2 as pb
from holdfast_cli.output import (
    Columns,
    Fields,
    count_text,
    json_fields,
    json_line,
    print_line,
    print_notes,
    print_rows,
    time_text,
)
from holdfast_cli.parameters import MILLISECONDS

_CREATE = """
# Create a 90-day token for the user billing, and save it in a private file
$ (umask 077; holdfast token create billing > billing.token)

# Create tokens for one device, or for a whole fleet. The user lamps has the `device` permission
$ holdfast token create lamps --device a4:cf:12:00:00:01
$ (umask 077; holdfast token create lamps --devices names.txt --key lamps.key > tokens.jsonl)

# If you are locked out, run this on any node as the owner of its data directory
$ holdfast token create admin --endpoints unix:/var/lib/holdfast/data/admin.sock
"""

_REVOKE = """
# Revoke a token
$ holdfast token {name} 3f9c2a7b10d4e865

# Revoke all tokens and certificates of a device
$ holdfast token {name} --device lamp-17
"""


def _has_expired(expires_ms: int) -> bool:
    return 0 < expires_ms <= system.wall_ms()


def _expiry_text(expires_ms: int) -> str:
    text = time_text(expires_ms) or "never"
    return f"{text} (expired)" if _has_expired(expires_ms) else text


def _fields(token: pb.ApiToken) -> Fields:
    return json_fields(token) | {"expired": _has_expired(token.expires_ms)}


_COLUMNS: Columns[Fields] = {
    "ID": "id", "USER": "user", "CREATED": ("created_ms", time_text),
    "EXPIRES": ("expires_ms", _expiry_text), "DESCRIPTION": "description",
    "DEVICE": lambda token: "(many)" if token["signs"] else token["device"],
}  # fmt: skip


def register(root: click.Group) -> None:
    group = command_group(root, "token", "Manages API tokens.", _CREATE)
    subcommand(group, "create", _CREATE)(create)
    subcommand(group, "list", "# List the tokens of a user\n$ holdfast token list --user billing")(
        list_tokens
    )
    subcommand(group, "show", "# Show which user a token belongs to\n$ holdfast token show 3f9c2a7b10d4e865")(
        show
    )
    for name in ("revoke", "delete"):
        _register_revoke(group, name)


def _id(text: str) -> str:
    """Returns the token id, given either an id or a whole token.

    Only the id is sent, so that the secret stays on this machine.
    """
    return text.strip().removeprefix("holdfast_").partition("_")[0] or " "


@click.argument("user")
@click.option(
    "--ttl", metavar="DURATION|never", default="90d", help="Time until the token expires. Default: 90d."
)
@click.option("--description", default="", help="A note on what the token is for.")
@device_options
@click.option(
    "--key", type=click.Path(path_type=Path, dir_okay=False),
    help="Sign device tokens with the key in this file. The file is created if it does not exist.",
)  # fmt: skip
@cluster_options
def create(
    options: Options, user: str, ttl: str, description: str, device: str | None, devices: Path | None,
    key: Path | None,
) -> None:  # fmt: skip
    """Creates an API token with a user's permissions, and prints it only once.

    With --devices it prints one line of JSON for each device. Tokens created with --devices or --key are
    signed, so the cluster stores only the public key, however many tokens there are. All tokens signed with
    the same key expire together, and signing with that key again extends all of them. So
    --devices needs --key, unless the tokens never expire.
    """
    is_lasting = ttl == "never"
    ttl_ms = 0 if is_lasting else MILLISECONDS.convert(ttl, None, None)
    names, done = names_of(user, device, devices), f"a token of {user} is created"
    with sendable():
        plain = pb.CreateTokenRequest(
            user=user, ttl_ms=ttl_ms, never_expires=is_lasting, description=description
        )
        request = pb.CreateDeviceTokenRequest(
            user=user, ttl_ms=ttl_ms, never_expires=is_lasting, description=description
        )
    if not names:
        if key is not None:
            raise click.UsageError("--key signs device tokens: add --device or --devices")
        change(options, lambda admin: admin.create_token(plain), done)
    elif devices is None and key is None:
        request.device = names[0]
        change(options, lambda admin: admin.create_device_token(request), done)
    elif key is None and not is_lasting:
        raise click.UsageError(
            "without a saved key these tokens could never be extended, so all devices would be locked out"
            f" after {ttl}: add --key FILE, which is created if necessary, or --ttl never"
        )
    else:
        _create_signed(options, request, names, signing.Signer(key), as_lines=devices is not None)


def _create_signed(
    options: Options,
    request: pb.CreateDeviceTokenRequest,
    names: list[str],
    signer: signing.Signer,
    *,
    as_lines: bool,
) -> None:
    options.announce_cluster()
    token_id = id_of(signer.public_key)
    known = call_admin(options, lambda admin: admin.list_revocations(pb.ListRevocationsRequest()))
    revoked = {entry.key for entry in known.revocations}
    for name in names if revoked else ():
        if revocation_key(name) in revoked:
            raise CommandError(f"device {name!r} is revoked: leave it out, or see `certs unrevoke --device`")
        if revocation_key(name, token_id) in revoked:
            raise CommandError(f"this key's token of {name!r} is revoked: create another without --key")
    request.public_key = signer.public_key
    response = call_admin(options, lambda admin: admin.create_device_token(request), writes=True)
    fields = json_fields(response.change) | json_fields(response.token)
    if as_lines:
        rows = ({"device": name, "id": token_id, "secret": signer.token(name)} for name in names)
        sys.stdout.buffer.writelines(f"{json_line(entry)}\n".encode() for entry in rows)
        sys.stdout.buffer.flush()
    else:
        secret = signer.token(names[0])
        print_line(options, fields | {"device": names[0], "secret": secret}, secret)
    until = time_text(fields["expires_ms"]) or "never"
    print_notes(
        options, f"signed {count_text(len(names), 'token')}. All with the id {token_id} expire {until}"
    )
    warn_of_nodes_behind(options, fields)


@click.option("--user", help="Only this user's tokens.")
@cluster_options
def list_tokens(options: Options, user: str | None) -> None:
    """Lists tokens, without their secrets."""
    tokens = call_admin(options, lambda admin: admin.list_tokens(pb.ListTokensRequest())).tokens
    print_rows(options, [_fields(token) for token in tokens if user in (None, token.user)], _COLUMNS)


@click.argument("token_id", metavar="ID")
@cluster_options
def show(options: Options, token_id: str) -> None:
    """Shows one token, without its secret."""
    answer = call_admin(options, lambda admin: admin.list_tokens(pb.ListTokensRequest(id=_id(token_id))))
    token = _fields(answer.tokens[0])
    print_rows(options, [token], _COLUMNS, document=token)


def _register_revoke(group: click.Group, name: str) -> None:
    @subcommand(group, name, _REVOKE.format(name=name))
    @click.argument("token_id", metavar="[ID]", required=False)
    @click.option(
        "--device", metavar="NAME",
        help="Revoke all tokens and certificates of this device. With ID, revoke only that signed token.",
    )  # fmt: skip
    @click.option(
        "--all-devices", is_flag=True, help="Revoke all signed tokens with this id, and their signing key."
    )
    @bridges_only_option
    @cluster_options
    def revoke(
        options: Options, token_id: str | None, device: str | None, all_devices: bool, bridges_only: bool
    ) -> None:
        """Revokes a token, even on connections that are already open.

        ID is the id that `token list` shows, or the token itself. `revoke` and `delete` are synonyms.
        """
        if token_id is None:
            if device is None or all_devices:
                raise click.UsageError("give the ID of a token, or only --device NAME")
            revoke_device(options, device, bridges_only=bridges_only)
            return
        if bridges_only:
            raise click.UsageError("--bridges-only needs --device NAME without an ID")
        if device is None and not all_devices and (signed := SignedToken.parse(token_id.strip())):
            device = signed.device
        done = f"token {_id(token_id)}{f' of device {device!r}' if device else ''} is revoked"
        with sendable():
            request = pb.RevokeTokenRequest(id=_id(token_id), device=device or "", all_devices=all_devices)
        change(options, lambda admin: admin.revoke_token(request), done)
