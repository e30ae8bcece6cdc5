"""Measures the memory of a real node for memory_keeper.py."""

from __future__ import annotations

from pathlib import Path

from holdfast._shared import host_port

from holdfast_node.config import Config
from holdfast_node.monitoring import memory
from holdfast_node.node.addresses import AddressBook


class MemoryGauges:
    """The measurements that a `MemoryKeeper` needs from its process."""

    def __init__(self, config: Config, root: Path, addresses: AddressBook) -> None:
        """Creates the gauges. `root` is the folder that contains `proc` and `sys`."""
        self._config = config
        self._root = root
        self._addresses = addresses

    def measure(self, least_bytes: int) -> memory.MemoryUsage | None:
        """Returns this process's memory use and limit, sharing free memory among the host's nodes."""
        hosts = [host_port.host(node.address) for node in self._addresses.nodes()]
        nodes = max(1, hosts.count(host_port.host(self._config.advertise)))
        return memory.own_limit(
            self._root, setting_bytes=self._config.memory_limit_bytes, nodes=nodes, least_bytes=least_bytes
        )

    def resident_bytes(self) -> int:
        return memory.resident_bytes(self._root)
