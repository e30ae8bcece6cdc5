"""`holdfast dev --ready-port`: tells CI systems and health checks that the cluster is ready.

The nodes' own ports open before the namespaces exist. This port opens afterwards, so it also suits probes
that only open a TCP connection, as GitLab's do.
"""

from __future__ import annotations

import asyncio
import json
from typing import Final

from holdfast._shared.http.pages import Page, PageRequest, PageServer, text

from holdfast_cli.commands import CommandError
from holdfast_cli.tools.dev.supervisor import Supervisor

POLL_S: Final = 1.0
REQUEST_S: Final = 30.0
CONNECTIONS_MAX: Final = 64


async def serve(host: str, port: int, processes: Supervisor) -> None:
    """Serves /readyz until it is cancelled. Raises CommandError if it cannot listen.

    The status is 200 while a majority of the nodes is ready, so the faults of --chaos do not change it.
    """
    not_ready: dict[int, str] = {}

    def page_of(request: PageRequest) -> Page:
        if request.path != "/readyz":
            return text(404, "this port serves only /readyz")
        has_majority = 2 * len(not_ready) < len(processes.node_ids)
        body = json.dumps({"problems": [f"node {node}: {cause}" for node, cause in not_ready.items()]})
        return Page(200 if has_majority else 503, "application/json", body.encode())

    pages = PageServer(page_of, CONNECTIONS_MAX, REQUEST_S)
    try:
        server = await asyncio.start_server(pages.serve_streams, host, port)
    except OSError as error:
        raise CommandError(
            f"cannot listen on port {port} ({error.strerror}): choose another --ready-port"
        ) from None
    try:
        while True:
            await asyncio.sleep(POLL_S)
            not_ready = await processes.nodes_not_ready()
    finally:
        server.close()
        await pages.close()
