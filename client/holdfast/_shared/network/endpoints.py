"""Checks what a caller gives to reach a cluster: its endpoints, the TLS files and the API token."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable
from importlib.util import find_spec
from typing import Final

from holdfast._redaction import has_secret
from holdfast._shared import host_port
from holdfast._shared.distribution import install_command
from holdfast._shared.network.api_token import ApiToken
from holdfast._shared.network.credentials import CredentialFiles, Credentials, CredentialsError
from holdfast._shared.network.settings import Tls, from_environment, token_from_environment
from holdfast._shared.protocol.argument_types import invalid, text, wrong_type
from holdfast.errors import InvalidTypeError, Reason, TlsError

# A name, an IPv4 address, or an IPv6 address in brackets.
_HOST: Final = re.compile(r"[^\s\x00-\x1f\x7f:/@?#\[\],]+|\[[0-9a-fA-F:.]+(?:%[\w.-]+)?\]")
_PORT: Final = re.compile(r"0*[1-9][0-9]{0,4}")
_BARE_IPV6: Final = re.compile(r"[0-9a-fA-F]*:[0-9a-fA-F:.]+")
_UNIX_BYTES_MAX: Final = len("unix:") + 107
_TLS_SCHEME: Final = re.compile(r"(?:^|[,\s])(?:https|grpcs)://", re.IGNORECASE)
_SCHEME: Final = re.compile(r"^(?:(?:http|grpc)s?://|dns:/*|ipv[46]:)(?![0-9]+$)", re.IGNORECASE)
NAME_SERVER: Final = re.compile(r"^dns://(?P<server>[^/]+)/", re.IGNORECASE)
"""The start of an endpoint whose name is looked up at a particular name server."""


def demands_tls(endpoints: str | Iterable[str]) -> bool:
    """Returns whether any endpoint is written with https:// or grpcs://."""
    return bool(_TLS_SCHEME.search(endpoints if isinstance(endpoints, str) else ",".join(endpoints)))


def find_credentials(
    tls: Tls | bool | None, endpoints: str | Iterable[str]
) -> Callable[[], Credentials] | None:
    """Returns a function that provides the current credentials, or None if TLS is not used.

    Raises InvalidError if the settings are invalid.
    """
    is_demanded = demands_tls(endpoints)
    if tls is None:
        tls = from_environment() or is_demanded
    if tls is False:
        if is_demanded:
            raise invalid("tls", "is False, but an endpoint asks for TLS: write it as HOST:PORT")
        return None
    settings = Tls() if tls is True else tls
    if not isinstance(settings, Tls):
        raise wrong_type("tls", "holdfast.Tls(ca=..., cert=..., key=...), True or False", settings)
    for field, value in settings._asdict().items():
        if value is not None and not isinstance(value, str if field == "server_name" else str | os.PathLike):
            message = f"tls.{field}: must be a name as str, not {type(value).__name__}"  # never shows a key
            raise InvalidTypeError(Reason.INVALID, message, field=f"tls.{field}")
    try:
        return CredentialFiles(settings).reload
    except CredentialsError as error:
        field = f"tls.{error.field}"
        raise TlsError(Reason.INVALID, f"{field}: {error}", field=field) from None


def find_token(given: str | os.PathLike[str] | None, *, has_tls: bool) -> ApiToken:
    """Returns the given API token, or by default the environment's. Raises InvalidError."""
    if given is None:
        given = token_from_environment() if has_tls else ""
    if given and not has_tls:
        raise invalid("api_token", "is only sent over TLS: give the CA file too")
    return ApiToken(given)


def parse_endpoints(endpoints: str | Iterable[str], source: str = "endpoints") -> tuple[str, ...]:
    """Parses one or more HOST:PORT, separated by commas or white space.

    Raises InvalidError if they are malformed. `source` names the argument or variable in that error.
    """
    if isinstance(endpoints, bytes | bytearray | memoryview) or not isinstance(endpoints, Iterable):
        raise wrong_type(source, "HOST:PORT as str, or a list of them", endpoints)
    given = [endpoints] if isinstance(endpoints, str) else [text(part, source) for part in endpoints]
    parts = [part.strip() for several in given for part in several.split(",")]
    if any(("@" in part or has_secret(part)) and not part.startswith("unix:") for part in parts):
        raise invalid(source, "contains a user, a password or a token: write only HOST:PORT")
    addresses = tuple(_address(part, source) for several in parts for part in _words(several))
    if not addresses:
        raise invalid(source, "give at least one HOST:PORT")
    return addresses


def _words(text: str) -> list[str]:
    """Splits a list of endpoints at white space, unless it is the path of a Unix socket."""
    return [text] if text.startswith("unix:") else text.split()


def _address(written: str, source: str) -> str:
    """Converts one endpoint to the address that gRPC expects."""
    if written.startswith("unix:"):  # the socket in a node's data directory
        if len(os.fsencode(written)) > _UNIX_BYTES_MAX:
            raise invalid(
                source, "the path of the socket is too long: go to its folder and write unix:admin.sock"
            )
        return written
    address = written.removesuffix("/")
    name_server = NAME_SERVER.match(address)
    address = address[name_server.end() :] if name_server else _SCHEME.sub("", address)
    host, port = host_port.split(address)
    if not (host and _PORT.fullmatch(port) and int(port) < 1 << 16):
        missing = f"; with the default port it is {address}:7400" if _HOST.fullmatch(address) else ""
        raise invalid(source, f"{written!r} is not HOST:PORT{missing}")
    written_host = address.removesuffix(f":{port}")  # with its brackets, if it has any
    if not _HOST.fullmatch(written_host):
        brackets = f"; write {host_port.join(host, port)}" if _BARE_IPV6.fullmatch(written_host) else ""
        raise invalid(source, f"{written!r} is not HOST:PORT{brackets}")
    address = host_port.join(host, int(port))
    if name_server is None:
        return address
    if find_spec("dns") is None:
        raise invalid(source, f"{written!r} needs the package dnspython: {install_command('dns')}")
    return f"dns://{name_server['server']}/{address}"
