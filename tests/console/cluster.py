"""Real nodes that serve the console, for its tests and pictures."""

from __future__ import annotations

import asyncio
import os
import shlex
import subprocess
import threading
from collections.abc import Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from holdfast_chaos.cluster.cluster import Cluster
from holdfast_chaos.cluster.links import between

from tests.certificates import variables
from tests.integration.dev_cluster import CLI
from tests.integration.process_cluster import ProcessCluster
from tests.integration.secured_cluster import SecuredCluster, all_connected, command


class _Commands(ProcessCluster):
    """A cluster on which tests with a browser can run commands."""

    def __init__(self, home: Path, **options) -> None:
        super().__init__(home, **options)
        self._background: list[subprocess.Popen[bytes]] = []

    def run(self, line: str, status: int | None = 0):
        """Runs a command, such as "put a 1", and returns its JSON.

        It needs a thread of its own, because Playwright occupies the event loop of this one.
        """
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(command, self, line, status).result()

    def background(self, line: str) -> subprocess.Popen[bytes]:
        """Starts a command that keeps running, such as "worker". It ends with the cluster."""
        with (self.home / f"background-{len(self._background)}.log").open("wb") as log:
            words = [*CLI, *shlex.split(line), "--endpoints", self.endpoints]
            self._background.append(subprocess.Popen(words, stdout=log, stderr=log, env=self._variables()))
        return self._background[-1]

    def _variables(self) -> dict[str, str]:
        """The environment of a command."""
        return dict(os.environ)

    def close(self) -> None:
        for process in self._background:
            process.kill()
            process.wait()
        super().close()


class WebCluster(_Commands):
    """Without TLS and rights. settings: further environment variables of the nodes, without HOLDFAST_."""

    def __init__(self, home: Path, nodes: int = 3, **settings: str) -> None:
        environment = {f"HOLDFAST_{name}": value for name, value in {"WEB_MODE": "on", **settings}.items()}
        super().__init__(home, nodes=nodes, environment=environment)

    def url(self, view: str = "overview", node: int = 1) -> str:
        """The address of a view, such as "nodes?id=2"."""
        return f"http://{self.address(node)}/#/{view}"


class RightsCluster(_Commands, SecuredCluster):
    """Nodes with TLS and rights, and the default of web.mode. `token` is that of the user admin."""

    def __init__(self, home: Path, nodes: int = 1, **settings) -> None:
        super().__init__(home, nodes=nodes, TLS_REQUIRE_CLIENT_CERT="false", **settings)

    def start(self, *, init: bool = False) -> None:
        super().start(init=init)
        if init:
            with ThreadPoolExecutor(1) as thread:
                thread.submit(all_connected, self).result()
            self.token = self.run("auth enable")["secret"]
            self.settle()

    def _variables(self) -> dict[str, str]:
        return {**os.environ, **variables(self.tls._asdict()), "HOLDFAST_TOKEN": self.token}

    def url(self, view: str = "overview") -> str:
        return f"https://{self.address(1)}/#/{view}"


class LinkedCluster:
    """Three nodes behind the harness's link proxies, which run in a thread of their own."""

    def __init__(self, home: Path) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._cluster = Cluster(home, environment={"HOLDFAST_WEB_MODE": "on"})

    def _wait_for(self, work: Coroutine) -> None:
        asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def start(self, *, init: bool) -> None:
        self._thread.start()
        self._wait_for(self._cluster.start(init=init))

    def address(self, node: int) -> str:
        return self._cluster.nodes[node].spec.public_address

    url = WebCluster.url

    def cut_off(self, node: int) -> None:
        """Cuts the links between a node and the others. Clients still reach all nodes."""
        others = set(self._cluster.nodes) - {node}
        self._loop.call_soon_threadsafe(self._cluster.links.cut, between([node], others))

    def heal(self) -> None:
        self._loop.call_soon_threadsafe(self._cluster.links.heal)

    def close(self) -> None:
        self._wait_for(self._cluster.close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


@contextmanager
def started[C: (ProcessCluster, LinkedCluster)](cluster: C) -> Iterator[C]:
    try:
        cluster.start(init=True)
        yield cluster
    finally:
        cluster.close()
