"""Parses Redis and Valkey URLs. No error message shows the login or a parameter's value."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, field, replace
from typing import Any, Final
from urllib.parse import parse_qsl, unquote, unquote_to_bytes

from holdfast._shared import host_port

from holdfast_cli.files.errors import FileError

BEGINS: Final = re.compile(r"(?i)(?:(?:redis|valkey)(?:s|[+-]\w+)?|unix)://")
PASSWORD_VARIABLES: Final = ("REDISCLI_AUTH", "VALKEYCLI_AUTH")
_TLS_FILES: Final[tuple[str, ...]] = ("ssl_ca_certs", "ssl_certfile", "ssl_keyfile")
_TLS_CHECKS: Final[dict[str, dict[str, Any]]] = {
    # For a client, `optional` is the same as `required`. Celery's URLs have the prefix CERT_.
    "ssl_cert_reqs": {"required": "required", "optional": "required", "none": "none"},
    "ssl_check_hostname": {"true": True, "false": False},
}
_HOST: Final = re.compile(r"(?:\[([0-9a-fA-F:.]+)\]|([\w.-]+))(?::(\d{1,5}))?(?:/(\d{0,9}))?")
_FORM: Final = "write redis://[USER:PASSWORD@]HOST[:PORT][/DB], rediss://... for TLS, or unix:///PATH[?db=DB]"


@dataclass(frozen=True)
class Address:
    """The address and credentials of a Redis server.

    Attributes:
        host: The host name, or the path of a Unix socket if `port` is None.
        db: The number of the database.
        tls: The TLS arguments for redis-py, or None without TLS.
        login: The user name and password, as arguments for redis-py.
        cluster_host: The host in the URL, if this is a primary that the server there has announced.
    """

    host: str
    port: int | None
    db: int
    tls: dict[str, Any] | None = field(repr=False)
    login: dict[str, Any] = field(repr=False)
    cluster_host: str | None = None

    @property
    def is_unverified(self) -> bool:
        """Whether the URL has turned off a check of the server's certificate."""
        return self.tls is not None and not self.tls["ssl_check_hostname"]

    def of_primary(self, host: str, port: int) -> Address:
        """Returns a copy of this address that points to a primary of the same Redis Cluster."""
        return replace(self, host=host, port=port, cluster_host=self.host)

    def __str__(self) -> str:
        return self.host if self.port is None else host_port.join(self.host, self.port)


def parse(url: str, db: int | None) -> Address:
    """Parses a Redis, Valkey or Unix socket URL that matches BEGINS, or raises FileError.

    Unlike redis-py's parser, it accepts a password with an unescaped `/`, `#` or `?`. `db` is the value of
    --redis-db.
    """
    scheme, _, rest = url.partition("://")
    scheme = scheme.lower().replace("valkey", "redis")
    if scheme not in ("redis", "rediss", "unix"):
        raise FileError(f"{scheme}:// is not supported: name the server itself; {_FORM}")
    if re.search(r"[?&]password=", rest):
        raise FileError(f"the URL has a parameter `password`: set {PASSWORD_VARIABLES[0]} instead")
    login, _, rest = ("", "", rest) if rest.startswith("/") else rest.rpartition("@")
    place, _, query = rest.partition("?")
    given = dict(parse_qsl(query, keep_blank_values=True))
    tls = _pop_tls(given) if scheme == "rediss" else None
    numbers = [given.pop("db", None), None if db is None else str(db)]
    if given:
        known = ", ".join((*_TLS_FILES, *_TLS_CHECKS))
        raise FileError(f"the URL may have only the parameter db, and with rediss:// {known}")
    if scheme == "unix" and place.startswith("/"):
        host, port = unquote(place), None
    elif scheme != "unix" and (match := _HOST.fullmatch(place)) and 0 < int(match[3] or 6379) < 1 << 16:
        host, port = match[1] or match[2], int(match[3] or 6379)
        numbers.append(match[4] or None)
    else:
        raise FileError(f"the URL cannot be read: {_FORM}")
    named = {number for number in numbers if number is not None}
    if len(named) > 1 or not all(re.fullmatch(r"[0-9]{1,9}", number) for number in named):
        raise FileError("the URL and --redis-db must name one database, by its number")
    return Address(host, port, int(named.pop()) if named else 0, tls, _login(login))


def _pop_tls(given: dict[str, str]) -> dict[str, Any]:
    """Pops the TLS parameters from `given`. Every check is on unless a parameter turns it off."""
    tls: dict[str, Any] = {name: given.pop(name) for name in _TLS_FILES if name in given}
    for name, choices in _TLS_CHECKS.items():
        if name in given:
            choice = given.pop(name).lower().removeprefix("cert_")
            if choice not in choices:
                raise FileError(f"{name} in the URL must be one of {', '.join(choices)}")
            tls[name] = choices[choice]
    checks_issuer = tls.setdefault("ssl_cert_reqs", "required") == "required"
    if tls.setdefault("ssl_check_hostname", checks_issuer) and not checks_issuer:
        raise FileError("ssl_check_hostname=true contradicts ssl_cert_reqs=none: remove one from the URL")
    return tls


def _login(text: str) -> dict[str, Any]:
    user, colon, password = text.partition(":")
    outside = next(filter(None, map(os.environ.get, PASSWORD_VARIABLES)), "")
    if not colon and not outside:  # as redis-cli reads it
        user, password = "", user
    secret = unquote_to_bytes(os.fsencode(password)) or os.fsencode(outside)
    return {"username": unquote(user) or None, "password": secret if secret or user else None}
