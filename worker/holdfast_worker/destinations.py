"""The destinations that jobs write to.

A job knows only a destination's name; addresses and secrets stay in the worker's configuration.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

import holdfast
from holdfast._shared import host_port

if TYPE_CHECKING:
    from holdfast._connect import Connecting


@dataclass(frozen=True)
class Database:
    """A database. `url` is in SQLAlchemy's form, and includes the password."""

    type: ClassVar[str] = "database"
    url: str = field(repr=False)


@dataclass(frozen=True)
class Cluster:
    """Another cluster. The attributes are arguments of `holdfast.connect`."""

    type: ClassVar[str] = "cluster"
    endpoints: str
    tls: holdfast.Tls | bool = False
    api_token: str | Path = field(default="", repr=False)

    def connect(self, **options: Any) -> Connecting[holdfast.Client]:
        """Connects to this cluster, never with the credentials that the worker has for its own."""
        return holdfast.connect(self.endpoints, tls=self.tls, api_token=self.api_token, **options)


@dataclass(frozen=True)
class Broker:
    """An MQTT broker. Without `tls` the connection is plain."""

    type: ClassVar[str] = "broker"
    host: str
    port: int
    tls: holdfast.Tls | None = None
    user: str = ""
    password: str = field(default="", repr=False)

    @property
    def address(self) -> str:
        """The host and port, formatted for messages."""
        return host_port.join(self.host, self.port)


Destination = Database | Cluster | Broker
