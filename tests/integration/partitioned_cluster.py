"""Nodes with TLS behind the harness's proxies, so that a test can cut one off from its peers."""

from __future__ import annotations

import random
from contextlib import contextmanager

from holdfast._blocking.loop_thread import LoopThread
from holdfast_chaos.cluster.layout import free_ports
from holdfast_chaos.cluster.links import CLIENTS, Links
from holdfast_chaos.cluster.proxies import Proxy
from holdfast_chaos.cluster.socket_owners import SocketOwners

from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import SecuredCluster


class PartitionedCluster(SecuredCluster):
    """A cut spares the main ports. So the node misses changes of rights, and can still forward calls."""

    def __init__(self, home, nodes=3, **settings):
        super().__init__(home, nodes, **settings)
        self._thread, self._links, self._owners, self._proxies = LoopThread(), Links(), SocketOwners(), {}
        for node, behind in zip(self.nodes.values(), free_ports(nodes), strict=True):
            node.config.write_text(f'address = "127.0.0.1:{behind}"\n{node.config.read_text()}')
            port = int(node.address.rpartition(":")[2])
            proxy = Proxy(node.number, port, ("127.0.0.1", behind), self._links, self._who, random.Random(0))
            self._proxies[port] = proxy
            self._thread.run(proxy.open())

    def _who(self, port, to_port):
        pids = {number: node.pid for number, node in self.nodes.items() if node.is_running()}
        return CLIENTS if to_port in self._proxies else self._owners(port, to_port, pids, CLIENTS)

    def set_links(self, pairs, *, is_cut):
        async def change():
            (self._links.cut if is_cut else self._links.restore)(pairs)

        self._thread.run(change())

    @contextmanager
    def cut_off(self, number):
        pairs = [pair for other in self.nodes for pair in ((number, other), (other, number))]
        self.set_links(pairs, is_cut=True)
        try:
            yield
        finally:
            self.set_links(pairs, is_cut=False)
        self.wait_ready()
        self.settle()

    def by_others(self, line):
        """Runs a command that is safe to repeat without node 3."""
        others = f"{line} --endpoints {self.address(1)},{self.address(2)}"
        eventually(lambda: "error" not in self.run(others, None), line)

    def close(self):
        super().close()
        for proxy in self._proxies.values():
            self._thread.run(proxy.close())
        self._thread.stop()
