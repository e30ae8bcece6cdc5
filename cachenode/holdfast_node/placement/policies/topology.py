"""The cluster's topology: which nodes share a zone, a machine, a host or shards.

Replicas of one shard should not fail together. But two nodes that share a shard should share more, because
all their entries then travel in one message and need one sync.

A host is the text of an address. Several hosts can be one machine, as pods are. Only reports show that, so a
node that has not reported to this leader is known only by its host.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import combinations, permutations

from holdfast_node.placement.cluster import Node
from holdfast_node.placement.policies.reported_loads import Loads


class Topology:
    """The failure domains of the nodes, and the number of shards that each pair shares."""

    def __init__(self, nodes: Mapping[int, Node], loads: Loads, shards: Iterable[Iterable[int]] = ()) -> None:
        """Builds the topology. `shards` gives the nodes of each existing shard."""
        self.nodes = nodes
        # The latest report from a host counts for all its nodes: one that is down may predate a boot.
        heard = sorted(nodes, key=lambda node: (-loads.node(node).heard_ms_ago, node))
        known = {nodes[node].host: machine for node in heard if (machine := loads.node(node).machine)}
        self._domains = {
            number: (node.zone or f"\0{number}", known.get(node.host, node.host), node.host)
            for number, node in nodes.items()
        }
        self._shared = Counter(pair for replicas in shards for pair in permutations(replicas, 2))

    def machine(self, node: int) -> str:
        """Returns an id that is the same for nodes known to share their CPUs."""
        return self._domains[node][1]

    def crowding(self, replicas: Iterable[int]) -> tuple[int, ...]:
        """Counts the pairs of replicas that share a zone, a machine and a host. Fewer is better."""
        zones = machines = hosts = 0
        for one, other in combinations([self._domains[node] for node in replicas], 2):
            zones += one[0] == other[0]
            machines += one[1] == other[1]
            hosts += one[2] == other[2]
        return zones, machines, hosts

    def domain_counts(self, nodes: Iterable[int]) -> tuple[int, ...]:
        """Counts the zones, machines and hosts of these nodes.

        A node without a zone counts as its own zone.
        """
        domains = [self._domains[node] for node in nodes]
        return tuple(len({domain[kind] for domain in domains}) for kind in range(3))

    def neighbours(self, nodes: Sequence[int]) -> Callable[[int], list[int]]:
        """Returns a function that counts how many of `nodes` share a node's zone, machine and host."""
        counts = Counter(each for node in nodes for each in enumerate(self._domains[node]))
        return lambda node: [counts[each] for each in enumerate(self._domains[node])]

    def shared(self, node: int, others: Iterable[int]) -> int:
        """Sums the numbers of shards that a node shares with each of the others."""
        return sum(self._shared[node, other] for other in others)

    def add(self, replicas: Iterable[int]) -> None:
        """Records that each pair of the nodes in `replicas` shares one more shard."""
        self._shared.update(permutations(replicas, 2))
