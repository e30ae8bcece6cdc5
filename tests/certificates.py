"""A certificate authority for tests."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import holdfast
from holdfast_cli.certs.authority import Authority


class Certificates:
    """A new CA in a folder. shift_days: issue a certificate that lasts 100 days as at that time from now."""

    def __init__(self, folder: Path) -> None:
        self.authority = Authority(folder)
        self.rotate()

    def rotate(self) -> None:
        self.authority.create(timedelta(1000))

    def client(self, name: str = "tester", shift_days: int = 0, hosts: tuple[str, ...] = ()) -> holdfast.Tls:
        now = datetime.now(UTC) + timedelta(shift_days)
        file = self.authority.issue(name, name, hosts, timedelta(100), now)
        return holdfast.Tls(str(self.authority.bundle), str(file), str(file.with_suffix(".key")))

    def node(
        self, name: str = "holdfast-node", shift_days: int = 0, host: str = "127.0.0.1"
    ) -> dict[str, str]:
        """The table [tls] of a node."""
        ca, cert, key, _ = self.client(name, shift_days, (host,))
        return {"ca_file": ca, "cert_file": cert, "key_file": key}


def variables(settings: dict[str, str | None]) -> dict[str, str]:
    """The table [tls] of a node, or `Tls._asdict()`, as environment variables."""
    return {f"HOLDFAST_TLS_{name.upper()}": value for name, value in settings.items() if value}
