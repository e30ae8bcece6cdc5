"""`holdfast dev --secure`: makes the certificates, turns access control on, and gives the worker a token."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta
from pathlib import Path

from holdfast._admin.connection import Connection
from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast._shared.network.settings import Tls
from holdfast.errors import ConditionFailedError, UnauthenticatedError
from holdfast.v1.access_pb2 import CreateTokenRequest, EnableAccessRequest
from holdfast.v1.placement_pb2 import ListNamespacesRequest
from holdfast_raft.platform import operating_system

from holdfast_cli.certs.authority import Authority
from holdfast_cli.certs.command import NODE_NAME
from holdfast_cli.tools.dev.layout import HOST, Shape, certs_home, node_home

VALID_FOR = timedelta(days=3650)
TIMEOUT_S = 15.0
ATTEMPTS = 20


def make_certificates(folder: Path) -> None:
    """Creates the CA and the node certificate, unless an earlier start has done so."""
    authority = Authority(certs_home(folder))
    if not (authority.folder / "node.crt").exists():
        authority.create(VALID_FOR)
        authority.issue("node", NODE_NAME, (HOST, "localhost"), VALID_FOR)


async def enable_permissions(folder: Path, shape: Shape) -> str | None:
    """Turns access control on and returns the administrator's token, or None if it was already on."""
    attempts = ATTEMPTS
    tls = Tls(certs_home(folder) / "ca.crt")
    async with Connection.to(shape.address(shape.first), TIMEOUT_S, tls) as admin:
        while True:
            try:
                return (await admin.enable_access(EnableAccessRequest())).secret
            except UnauthenticatedError:
                return None
            except ConditionFailedError:  # nodes are ready before all of them are connected
                if not (attempts := attempts - 1):
                    raise
            await asyncio.sleep(0.2)


async def token_for_worker(folder: Path, shape: Shape) -> str | None:
    """Creates an administrator token for the worker, or returns None if there has never been a job."""
    async with as_administrator(folder, shape, shape.first) as admin:
        namespaces = (await admin.list_namespaces(ListNamespacesRequest())).namespaces
    if all(each.name != JOBS_NAMESPACE for each in namespaces):
        return None
    return await new_token(folder, shape, "the worker of holdfast dev")


async def new_token(folder: Path, shape: Shape, description: str) -> str:
    """Creates an administrator token, or raises HoldfastError."""
    async with as_administrator(folder, shape, shape.first) as admin:
        request = CreateTokenRequest(user="admin", description=description, never_expires=True)
        return (await admin.create_token(request)).secret


@asynccontextmanager
async def as_administrator(folder: Path, shape: Shape, node: int) -> AsyncIterator[Connection]:
    """Connects to a node without a token. A secure node has a socket for that in its data directory."""
    if not shape.secure:
        async with Connection.to(shape.address(node), TIMEOUT_S) as admin:
            yield admin
        return
    with operating_system.short_path(node_home(folder, node) / "data") as data:
        async with Connection.to(f"unix:{data}/admin.sock", TIMEOUT_S) as admin:
            yield admin
