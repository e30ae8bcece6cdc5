"""A whole cluster: its nodes, the proxies in front of them, the links between them, and an admin client.

    async with Cluster(home, nodes=3) as cluster:
        await cluster.start(init=True)
        cluster.links.cut(between({1}, {2, 3}))

Invariant: all started processes have ended when the `async with` block is left, also after an error.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from holdfast_chaos.cluster import layout, releases
from holdfast_chaos.cluster.admin import CALL_ERRORS, Admin
from holdfast_chaos.cluster.links import CLIENTS, Links
from holdfast_chaos.cluster.node_process import NodeProcess
from holdfast_chaos.cluster.proxies import Proxy
from holdfast_chaos.cluster.socket_owners import SocketOwners

PLAIN_NODE: Final = ("-m", "holdfast_node")
"""The Python arguments that run an ordinary node, as users do."""


class Cluster:
    """A cluster under test."""

    def __init__(
        self,
        home: Path,
        *,
        nodes: int = 3,
        splits: Sequence[str] = (),
        program: tuple[str, ...] = PLAIN_NODE,
        settings: str = "",
        environment: Mapping[str, str] | None = None,
        seed: int = 0,
        release: str = "",
    ) -> None:
        """Prepares the cluster without starting it.

        Args:
            home: The folder that will contain the nodes' directories.
            nodes: The number of nodes.
            splits: The keys at which the namespace is split into shards.
            program: The Python arguments that run a node.
            settings: Additional top-level lines for the nodes' configuration.
            environment: Additional environment variables for the nodes.
            seed: The random seed for the jitter of the links.
            release: The release or commit that the nodes run at first. The default is this checkout.
        """
        self.home = home
        self.frozen: list[int] = []
        self.links = Links()
        self.specs = self._node_specs(nodes)
        self.release = releases.environment(release) if release else {}
        self._settings = settings
        self._socket_owners = SocketOwners()
        rng = random.Random(seed)
        self.nodes: dict[int, NodeProcess] = {}
        self.proxies: dict[int, Proxy] = {}
        for spec in self.specs:
            spec.folder.mkdir(parents=True)
            spec.config.write_text(layout.initial_config(spec, self.specs, splits, settings))
            self.nodes[spec.number] = NodeProcess(spec, program, environment or {})
            self.nodes[spec.number].release = self.release
            behind = (spec.host, spec.port)
            self.proxies[spec.number] = Proxy(
                spec.number, spec.proxy, behind, self.links, self._who, rng, peers_above=spec.peers_above
            )
        self.admin = Admin(self._addresses)

    def _node_specs(self, count: int) -> tuple[layout.NodeSpec, ...]:
        return layout.node_specs(self.home, count)

    def _who(self, port: int, other_port: int) -> int | None:
        pids = {number: node.pid for number, node in self.nodes.items() if node.is_running}
        return self._socket_owners(port, other_port, pids, CLIENTS)

    def _addresses(self) -> dict[int, str]:
        """Returns the addresses of the nodes that are running and not paused."""
        return {
            number: node.spec.address
            for number, node in self.nodes.items()
            if node.is_running and not node.is_paused
        }

    @property
    def endpoints(self) -> str:
        """The comma-separated addresses that clients connect to, which belong to the proxies."""
        return ",".join(spec.public_address for spec in self.specs)

    @property
    def numbers(self) -> tuple[int, ...]:
        return tuple(self.nodes)

    def number_of(self, node_id: int) -> int:
        """Returns the number of the node that currently has this id, or 0 if there is none."""
        return next((node.number for node in self.nodes.values() if node.id == node_id), 0)

    # ---- lifecycle ----

    async def start(self, *, init: bool = False) -> None:
        """Opens the proxies, starts the nodes that are not running, and waits until all are ready."""
        for proxy in self.proxies.values():
            await proxy.open()
        for node in self.nodes.values():
            if not node.is_running:
                node.start(init=init)
        await self.all_ready()

    async def all_ready(self, within_s: float = 60.0) -> None:
        """Waits until every node is ready."""
        await asyncio.gather(*(node.ready(within_s) for node in self.nodes.values()))

    async def leader(self, group: int = layout.FIRST_GROUP, within_s: float = 10.0) -> int:
        """Waits until a group has a leader, and returns that node's number. Raises TimeoutError."""
        loop = asyncio.get_running_loop()
        end = loop.time() + within_s
        while True:
            leader_number = self.number_of((await self.admin.leaders()).get(group, 0))
            if leader_number:
                return leader_number
            if loop.time() > end:
                raise TimeoutError(f"group {group} has no leader")
            await asyncio.sleep(0.02)

    async def most_leading(self) -> int:
        """Returns the number of the node that leads the most shards.

        A fault on that node is sure to hit a shard's leader.
        """
        loop = asyncio.get_running_loop()
        end = loop.time() + 10.0
        while True:
            leaders = await self.admin.leaders(of_shards=True)
            leading = [self.number_of(node) for node in leaders.values()]
            leading = [number for number in leading if number]
            if leading:
                return max(sorted(set(leading)), key=leading.count)
            if loop.time() > end:
                raise TimeoutError("no group has a leader")
            await asyncio.sleep(0.02)

    async def lead_all(self, number: int, within_s: float = 60.0) -> None:
        """Makes a node the leader of each of its groups, for which it must catch up. Raises TimeoutError."""
        loop = asyncio.get_running_loop()
        end, node = loop.time() + within_s, self.nodes[number].id
        led: set[int] = set()
        while left := set(await self.admin.groups_on(node)) - led:
            if loop.time() > end:
                raise TimeoutError(f"node {number} does not become the leader of the groups {sorted(left)}")
            for group, leader in (await self.admin.leaders()).items():
                if leader == node:
                    led.add(group)
                elif group in left:
                    with suppress(*CALL_ERRORS):
                        await self.admin.transfer(self.number_of(leader), group, node)
            await asyncio.sleep(0.1)

    async def rejoin(self, number: int) -> None:
        """Starts a node whose directory was removed as a new member, as an operator would."""
        node = self.nodes[number]
        by = next(other.spec for other in self.nodes.values() if other is not node and other.is_running)
        node.spec.config.write_text(layout.join_config(node.spec, by, self._settings))
        node.start()
        await node.ready()
        # Older ids of this address are still listed. Ids only grow, so the new one is the largest.
        node.id = max(await self.admin.ids_at(node.spec.public_address))

    async def close(self) -> None:
        """Ends all processes and closes all connections."""
        for node in self.nodes.values():
            with suppress(ProcessLookupError):
                node.kill()
        for proxy in self.proxies.values():
            await proxy.close()
        await self.admin.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def __repr__(self) -> str:
        return f"<Cluster {list(self.nodes.values())}>"
