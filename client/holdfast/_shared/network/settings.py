"""Defines `holdfast.Tls`, which names a client's TLS files without reading them."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final, NamedTuple

from holdfast._redaction import redact

VARIABLES: Final = {
    "ca": "HOLDFAST_TLS_CA",
    "cert": "HOLDFAST_TLS_CERT",
    "key": "HOLDFAST_TLS_KEY",
    "server_name": "HOLDFAST_TLS_SERVER_NAME",
}


class Tls(NamedTuple):
    """The TLS settings of a client. The files are PEM, and are read again for each new connection.

    Attributes:
        ca: The file with the CAs that sign the nodes' certificates. Defaults to the system's CAs.
        cert: The file with this client's certificate, followed by any intermediate certificates. By default
            the client presents no certificate.
        key: The file with the private key for `cert`. By default the key is read from `cert`.
        server_name: The name that every node's certificate must have. Defaults to the host in the node's
            address.
    """

    ca: str | os.PathLike[str] | None = None
    cert: str | os.PathLike[str] | None = None
    key: str | os.PathLike[str] | None = None
    server_name: str | None = None

    def __repr__(self) -> str:
        fields = (f"{name}={redact(repr(value))}" for name, value in self._asdict().items())
        return f"Tls({', '.join(fields)})"  # a key may have been given in place of its file


def from_environment() -> Tls | None:
    """Returns the TLS settings from the environment variables, or None if none of them is set."""
    settings = Tls(*(os.environ.get(variable) or None for variable in VARIABLES.values()))
    return settings if any(settings) else None


def token_from_environment() -> str | Path:
    """Returns the API token or token file from the environment, or "" if neither is set."""
    file = os.environ.get("HOLDFAST_TOKEN_FILE")
    return os.environ.get("HOLDFAST_TOKEN") or (Path(file) if file else "")
