"""Enforces the host rule: no change may give one host the majority of a group's replicas.

Such a host would acknowledge writes alone, and its loss would stop the group. The rule holds in a cluster of
three or more hosts, for groups of three or more replicas. Everything that chooses replicas asks `HostRule`
before it proposes them, and so do the findings that tell why something waits.

A host is the host part of an address. Unlike a machine, it is known while its nodes are down.
"""

from __future__ import annotations

import ipaddress
import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final

from holdfast._shared import host_port

PEER_PORT_ABOVE: Final = 10_000
"""The default offset from a node's main port to its peer port."""
HOSTS_MIN: Final = 3
REPLICAS_MIN: Final = 3
"""The minimums for the rule to apply. With fewer, some host is always a single point of failure."""
HOST_ADVICE: Final = (
    "Start, uncordon or add a node on another host, or make room there. A host that is permanently gone"
    " still counts until all its nodes are drained or removed"
)
"""The advice for a change that is waiting because of the rule."""

Pick = Callable[[Sequence[int], Sequence[int]], int]
"""Given the nodes chosen so far and the candidates, returns the best candidate."""


def host_of(address: str) -> str:
    """Returns the normalized host of a HOST:PORT address."""
    return host_port.host(address).lower().removesuffix(".")


def is_named(name: str, address: str) -> bool:
    """Returns whether an operator's HOST or HOST:PORT refers to the node at this address.

    Case, a trailing dot and the spelling of an IPv6 address do not matter. An IPv6 address needs brackets
    only if it has a port.
    """
    host, port = _spelled(host_of(address)), host_port.split(address)[1]
    has_port = name.count(":") == 1 or "]:" in name
    if has_port:
        return (_spelled(host_of(name)), host_port.split(name)[1]) == (host, port)
    return bool(host) and _spelled(host_of(f"{name}:")) == host


def _spelled(host: str) -> str:
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        return host


def peer_address(address: str, peer_port: int = 0) -> str:
    """Returns the peer address for a validated gRPC address. A `peer_port` of 0 selects the default."""
    return host_port.with_port(address, peer_port or host_port.port(address) + PEER_PORT_ABOVE)


def _first(_chosen: Sequence[int], candidates: Sequence[int]) -> int:
    return candidates[0]


class HostRule:
    """Checks and chooses replicas so that no host holds the majority of a group.

    Attributes:
        applies: Whether the cluster has enough hosts for the rule to be enforced.
    """

    def __init__(self, addresses: Mapping[int, str], staying: Iterable[int]) -> None:
        """Determines the host of each node, and whether there are enough hosts for the rule to apply.

        Args:
            addresses: The addresses of all nodes that hold a replica or could get one, by id.
            staying: The members that are not being drained, whether they are up or down.
        """
        self._hosts = {node: host_of(address) for node, address in addresses.items()}
        self.applies = len({self._hosts[node] for node in staying}) >= HOSTS_MIN

    def host(self, node: int) -> str:
        return self._hosts[node]

    def counts(self, nodes: Iterable[int]) -> Counter[str]:
        """Counts how many of these nodes each host has."""
        return Counter(self._hosts[node] for node in nodes)

    def limit(self, count: int) -> int:
        """Returns how many of a group's `count` replicas one host may hold."""
        return count // 2 if self.applies and count >= REPLICAS_MIN else count

    # ---- judging replicas ------------------------------------------------------------------------------

    def excess(self, replicas: Collection[int]) -> int:
        """Returns how many replicas the fullest host holds above the limit, or 0 if the rule is obeyed."""
        limit = self.limit(len(replicas))
        if limit == len(replicas):
            return 0
        return max(0, self._most(replicas) - limit)

    def majority_host(self, replicas: Collection[int]) -> str | None:
        """Returns the host that holds more replicas than the limit, if any."""
        if not self.excess(replicas):
            return None
        counts = self.counts(replicas)
        return max(counts, key=counts.__getitem__)

    def allows(self, before: Collection[int], after: Collection[int]) -> bool:
        """Returns whether a group may move from `before`, which is empty for a new group, to `after`.

        A group that already breaks the rule may become less crowded, or keep its majority where it is.
        """
        host = self.majority_host(after)
        if host is None:
            return True
        if self._most(after) > self._most(before):
            return False
        if self.excess(after) != self.excess(before):
            return self.excess(after) < self.excess(before)
        if len(after) == len(before) and self._pairs(after) < self._pairs(before):
            return True
        return host == self.majority_host(before)

    def _most(self, replicas: Iterable[int]) -> int:
        return max(self.counts(replicas).values(), default=0)

    def _pairs(self, replicas: Iterable[int]) -> int:
        return sum(math.comb(count, 2) for count in self.counts(replicas).values())

    def majority_text(self, replicas: Collection[int]) -> str:
        """Describes replicas that break the rule, as in `2 of 3 replicas on host cache-1`."""
        ((host, count),) = self.counts(replicas).most_common(1)
        return f"{count} of {len(replicas)} replicas on host {host}"

    # ---- choosing replicas -----------------------------------------------------------------------------

    def capacity(self, nodes: Collection[int], wanted: int) -> int:
        """Returns how many of these nodes are usable for a group that wants `wanted` replicas.

        All of them are usable if the rule is no more restrictive than the number of nodes. Otherwise the
        result is the highest odd number of replicas that the rule permits.
        """
        if not self.applies or not nodes:
            return len(nodes)
        sizes = self.counts(nodes).values()
        possible = [count for count in range(min(wanted, len(nodes)), 0, -1) if count == wanted or count % 2]
        permitted = next(
            count for count in possible if sum(min(size, self.limit(count)) for size in sizes) >= count
        )
        return len(nodes) if permitted == possible[0] else permitted

    def with_capacity(self, chosen: Iterable[int], candidates: Iterable[int], count: int) -> list[int]:
        """Returns the remaining candidate nodes whose host may hold another of a group's `count` replicas."""
        taken = set(chosen)
        counts, limit = self.counts(taken), self.limit(count)
        return [node for node in candidates if node not in taken and counts[self._hosts[node]] < limit]

    def trimmed(self, replicas: Iterable[int], count: int) -> list[int]:
        """Returns the nodes that can stay in a group of `count` replicas, preferring earlier ones."""
        kept: list[int] = []
        for node in replicas:
            if len(kept) < count:
                kept += self.with_capacity(kept, (node,), count)
        return kept

    def filled(
        self,
        stays: Sequence[int],
        takers: Sequence[int],
        count: int,
        before: Collection[int] = (),
        pick: Pick = _first,
    ) -> tuple[int, ...] | None:
        """Chooses `count` nodes for a group by adding nodes from `takers` to `stays`.

        Returns None if the host rule prevents it.

        `before` holds the group's current nodes.
        """
        chosen, crowded_host = list(stays), self.majority_host(before)
        while len(chosen) < count:
            candidates = self.with_capacity(chosen, takers, count)
            if not candidates:  # a host that has the majority already may keep it
                free = [node for node in takers if node not in chosen]
                candidates = [node for node in free if self._hosts[node] == crowded_host] or free
            if not candidates:
                return None
            chosen.append(pick(chosen, candidates))
        return tuple(chosen) if self.allows(before, chosen) else None
