"""`holdfast dev --secure`: makes the certificates, and turns rights on."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from pathlib import Path

from holdfast._shared.network.settings import Tls
from holdfast.errors import ConditionFailedError, UnauthenticatedError

from holdfast_cli.certs.authority import Authority
from holdfast_cli.certs.command import NODE_NAME
from holdfast_cli.placement.access import AccessClient
from holdfast_cli.server.dev_layout import HOST, Shape, certs_home

VALID_FOR = timedelta(days=3650)
TIMEOUT_S = 15.0
ATTEMPTS = 20


def make_certificates(folder: Path) -> None:
    """Unless an earlier start has made them."""
    authority = Authority(certs_home(folder))
    if not (authority.folder / "node.crt").exists():
        authority.create(VALID_FOR)
        authority.issue("node", NODE_NAME, (HOST, "localhost"), VALID_FOR)
    if not (authority.folder / "worker.crt").exists():
        authority.issue("worker", "admin", (), VALID_FOR)


async def enable_rights(folder: Path, shape: Shape) -> str | None:
    """Returns the administrator's token; None if rights were on. Raises HoldfastError."""
    attempts = ATTEMPTS
    async with AccessClient(shape.address(1), TIMEOUT_S, Tls(certs_home(folder) / "ca.crt")) as client:
        while True:
            try:
                return str((await client.ask("EnableAccess", {}, writes=True))["secret"])
            except UnauthenticatedError:
                return None
            except ConditionFailedError:  # nodes are ready before all of them are connected
                if not (attempts := attempts - 1):
                    raise
            await asyncio.sleep(0.2)
