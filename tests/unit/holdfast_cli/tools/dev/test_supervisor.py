"""holdfast_cli.tools.dev.supervisor: a cluster that does not become ready reports the reason."""

from __future__ import annotations

import asyncio
import ssl
import sys

import pytest
from holdfast._shared import children
from holdfast_chaos.cluster.layout import free_ports
from holdfast_cli.commands import CommandError
from holdfast_cli.tools.dev import supervisor
from holdfast_cli.tools.dev.layout import Shape
from holdfast_cli.tools.dev.supervisor import Supervisor
from holdfast_node.monitoring import health
from holdfast_node.monitoring.health import Health
from holdfast_node.network.http import HttpServer

FULL = "the disk is full: 4.0 MiB are needed"


async def _idle_process(self, node):
    """A process that runs until it is stopped, in place of a node."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", "input()", stdin=asyncio.subprocess.PIPE
    )
    self._processes[node] = process
    return process


async def _page_of(problems, port=0):
    server = HttpServer({"/readyz": lambda: health.page(Health(True, not problems, problems), not problems)})
    return server, await server.start("127.0.0.1", port)


@pytest.mark.parametrize(("problems", "why"), [((), ""), ((FULL, "no leader"), f"{FULL}; no leader")])
def test_the_reason_comes_from_the_node(problems, why):
    """It is the text of /readyz. A ready node has none."""

    async def ask() -> tuple[str, str]:
        server, port = await _page_of(problems)
        try:
            there = await supervisor.not_ready_reason(f"127.0.0.1:{port}")
        finally:
            await server.close()
        return there, await supervisor.not_ready_reason(f"127.0.0.1:{port}")

    there, gone = asyncio.run(ask())

    assert there == why
    assert "does not answer" in gone


def test_a_silent_node_with_tls_is_named_by_its_https_address():
    address = f"127.0.0.1:{free_ports(1)[0]}"

    reason = asyncio.run(supervisor.not_ready_reason(address, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)))

    assert reason == f"https://{address}/readyz does not answer"


def test_a_start_that_takes_too_long_reports_the_reason(tmp_path, monkeypatch):
    """Both in a note during the start and in the final error."""
    monkeypatch.setattr(supervisor, "SLOW_S", 0.5)
    monkeypatch.setattr(supervisor, "READY_S", 1.0)
    monkeypatch.setattr(Supervisor, "_spawn", _idle_process)
    shape = Shape("c", 1, (), free_ports(1)[0], made=True)
    notes: list[str] = []

    async def start() -> None:
        server, _ = await _page_of((FULL,), int(shape.http(1).rpartition(":")[2]))
        try:
            await Supervisor(tmp_path, shape, notes.append).run(lambda: None)
        finally:
            await server.close()

    with pytest.raises(CommandError, match="node 1: the disk is full"):
        asyncio.run(start())
    assert f"not ready yet: node 1: {FULL}" in notes


def test_a_node_is_restarted_at_once_and_then_after_growing_pauses(tmp_path, monkeypatch):
    """A single death costs no time. A node that cannot stay up does not use all CPU."""
    monkeypatch.setattr(children, "PAUSE_FIRST_S", 0.001)
    notes: list[str] = []

    def report(text: str) -> None:
        notes.append(text)
        if len(notes) == 3:
            cluster.stop()

    async def dies(self, node):
        return await asyncio.create_subprocess_exec(sys.executable, "-c", "raise SystemExit(3)")

    monkeypatch.setattr(Supervisor, "_spawn", dies)
    cluster = Supervisor(tmp_path, Shape("c", 1, (), free_ports(1)[0], made=True), report)
    cluster._is_ready = True
    asyncio.run(cluster._keep(1))

    assert [note.partition("status 3; ")[2] for note in notes] == [
        "restarting it", "restarting it in 0.001 s", "restarting it in 0.002 s",
    ]  # fmt: skip
