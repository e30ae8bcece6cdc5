"""The scenarios with host names. A program of its own, because it needs namespaces of its own, and root.

Arguments: a folder, and the commands of the drivers as JSON.
"""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path

from holdfast_chaos.cluster.host_cluster import PORT, VALID_FOR, HostCluster
from holdfast_chaos.cluster.host_network import isolate

from tests.clients import faults
from tests.clients.driving import Driver, Failed

ALL = "all.holdfast.test"


class NamedCluster(HostCluster):
    def issue(self, number: int) -> Path:
        hosts = (self.network.public(number), self.network.observed(number), ALL)
        return self.authority.issue(f"node-{number}", f"holdfast-node-{number}", hosts, VALID_FOR)


def resolves_later(cluster: HostCluster, drivers: list[Driver]) -> None:
    """A name that does not resolve hinders no other endpoint, and is used as soon as it does."""
    waiting = [
        driver.connect(endpoints=f"{ALL}:{PORT}").send("increment", key="n", by="1") for driver in drivers
    ]
    for driver in drivers:
        driver.connect(endpoints=f"{ALL}:{PORT},{cluster.endpoints}")("put", key="k", value="v")
    for answer in [
        driver.connect(1000, endpoints=f"{ALL}:{PORT}").send("get", key="k") for driver in drivers
    ]:
        assert isinstance(answer.exception(60), Failed)
        assert ALL in str(answer.exception()), answer.exception()
    with (cluster.home / "etc/hosts").open("a") as hosts:
        hosts.writelines(f"{ip} {ALL}\n" for ip in cluster.network.ips.values())
    assert sorted(int(answer.result(90)) for answer in waiting) == [*range(1, len(drivers) + 1)]


async def new_address(stage: faults.Stage) -> None:
    node = stage.cluster.nodes[1]
    await asyncio.to_thread(node.stop, 60)
    stage.cluster.move(1)
    node.start()
    await node.ready()


async def freeze_first(stage: faults.Stage) -> None:
    """The node that a client without balancing would use."""
    stage.cluster.nodes[1].pause()
    await stage.progress()
    stage.cluster.nodes[1].resume()


async def main(home: Path, commands: dict[str, list[str]]) -> None:
    cluster = NamedCluster(home, addressing="names", nodes=3)
    async with faults.staged(cluster, commands, {}) as stage:
        resolves_later(cluster, list(stage.drivers.values()))
        for fault, host in ((freeze_first, ALL), (new_address, cluster.network.public(1))):
            for name, load in (await stage.run(fault, endpoints=f"{host}:{PORT}")).items():
                found = faults.problems(name, load)
                assert not found, (fault.__name__, name, found)


if __name__ == "__main__":
    isolate()
    asyncio.run(main(Path(sys.argv[1]), json.loads(sys.argv[2])))
