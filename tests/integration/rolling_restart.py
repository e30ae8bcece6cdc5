"""Three hosts with three processes each, from the files of `cluster prepare`, under load.

Nine nodes need the machine for themselves, so only `make chaos SCENARIO=rolling-restart` runs this.
"""

from __future__ import annotations

import asyncio
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from urllib.request import urlopen

import holdfast
import pytest
from holdfast._shared import system
from holdfast_chaos.cluster.layout import free_base_port
from holdfast_cli.setup import host_file

from tests.integration.command_line import COMMAND, Done, Holdfast
from tests.integration.process_cluster import eventually
from tests.integration.steady_writes import under_way

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(sys.platform != "linux", reason="needs several loopback addresses"),
]

HOSTS = ("127.0.0.11", "127.0.0.12", "127.0.0.13")
PROCESSES = 3
ROUNDS = 10


class Hosts:
    """Runs `holdfast serve` on each host, as its unit would."""

    def __init__(self, folder: Path) -> None:
        above_shared = [first + process for first in (100, 200) for process in range(PROCESSES)]
        self.port = 100 + free_base_port([0, *above_shared])
        self.command = Holdfast("")
        del self.command.environment["HOLDFAST_ENDPOINTS"]
        self.command.environment["HOLDFAST_CONFIG"] = str(folder / "contexts.toml")
        self.certs = folder / "certs"
        self._folder = folder
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def run(self, line: str) -> Done:
        """Runs a command that must succeed."""
        done = self.command(*line.split())
        assert done.status == 0, done
        return done

    def install(self, host: str) -> None:
        (home := self._folder / host).mkdir()
        edits = {"/etc/holdfast": home, "/var/lib/holdfast": home, "0.0.0.0": host, '"auto"': PROCESSES}
        for name, data in host_file.read(self.certs / f"{host}-{self.port}.tar").items():
            text = data.decode()
            for old, new in edits.items():
                text = text.replace(old, str(new))
            (home / name).touch(0o600)
            (home / name).write_text(text)

    def start(self, host: str) -> None:
        """Returns before the nodes serve."""
        home = self._folder / host
        with (home / "log").open("a") as log:
            words = [*COMMAND, "serve", "--config", home / host_file.CONFIG]
            self._running[host] = subprocess.Popen(words, stdin=subprocess.DEVNULL, stderr=log)

    def stop(self, host: str) -> None:
        if process := self._running.pop(host, None):
            process.terminate()
            process.wait()

    def is_ready(self, host: str) -> bool:
        """Asks the readiness probes of all its nodes."""
        context = ssl.create_default_context(cafile=self.certs / "ca.crt")
        try:
            for port in range(self.port + 100, self.port + 100 + PROCESSES):
                urlopen(f"https://{host}:{port}/readyz", timeout=10, context=context).close()
        except OSError:
            return False
        return True


@pytest.fixture
def hosts(tmp_path):
    hosts = Hosts(tmp_path)
    hosts.run(
        f"cluster prepare prod {' '.join(f'{host}:{hosts.port}' for host in HOSTS)} --dir {hosts.certs}"
    )
    with ExitStack() as stack:
        for host in HOSTS:
            hosts.install(host)
            hosts.start(host)
            stack.callback(hosts.stop, host)
        hosts.run("cluster init")

        def have_all_joined():
            states = [node["state"] for node in hosts.command.json("node", "list")]
            return states == ["up"] * len(HOSTS) * PROCESSES

        eventually(have_all_joined, "all nodes are up", within=120)
        hosts.run("namespace create load --hashed --shards 9 --timeout 30s")
        yield hosts


def test_all_hosts_restart_in_parallel_and_no_call_fails(hosts):
    tls = holdfast.Tls(*(str(hosts.certs / name) for name in ("ca.crt", "admin.crt", "admin.key")))
    endpoints = [f"{host}:{hosts.port}" for host in HOSTS]

    def patch(host):
        hosts.run(f"node cordon {host} --wait")
        hosts.stop(host)
        # Every shard has a replica on each host, so it keeps its majority if the others are ready.
        assert [other for other in HOSTS if not hosts.is_ready(other)] == [host]
        hosts.start(host)
        hosts.run(f"node uncordon {host}")

    def roll():
        with ThreadPoolExecutor(len(HOSTS)) as pool:
            for _ in range(ROUNDS):
                list(pool.map(patch, HOSTS))

    async def main():
        async with holdfast.connect(endpoints, tls=tls, namespace="load") as client:
            async with under_way(client, per_second=100) as writes:
                await writes.acknowledged_after(system.monotonic())
                await asyncio.to_thread(roll)
                await writes.acknowledged_after(system.monotonic())
            assert [write.error for write in writes.all if write.error] == []
            assert await writes.problems(client) == []
            sys.stdout.write(f"{ROUNDS * len(HOSTS)} restarts, {len(writes.all)} writes\n")

    before = hosts.command.json("node", "list")
    asyncio.run(main())

    after = hosts.command.json("node", "list")
    assert [(node["id"], node["standing"]) for node in after] == [(node["id"], "serving") for node in before]
    assert {node["pid"] for node in before}.isdisjoint(node["pid"] for node in after)


def test_a_second_host_is_not_cordoned_and_a_drained_host_is_removed(hosts):
    first, second, _ = HOSTS
    hosts.run(f"node cordon {first}")
    refused = hosts.command("node", "cordon", second)
    assert (refused.status, "is cordoned, so it may stop too" in refused.err) == (3, True), refused
    assert hosts.command("node", "remove", first).status == 3
    hosts.run(f"node uncordon {first}")
    own = {node["id"] for node in hosts.command.json("node", "show", first)["nodes"]}
    hosts.run("plan pause balance")
    hosts.run("namespace delete load --confirm load")

    assert "will remain" in hosts.run(f"node drain {first} --wait").err
    hosts.run(f"node remove {first}")

    assert {node["host"] for node in hosts.command.json("node", "list")} == set(HOSTS[1:])
    assert {
        event["node"] for event in hosts.command.json("cluster", "events", "--node", first)["events"]
    } == own
