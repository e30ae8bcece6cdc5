"""Keeps track of nodes that belong to another cluster with the name of this one.

The handshake recognises and refuses them (holdfast_raft/transport/handshake_rules.py), so the clusters do not
mix. But clients reach both. No node knows which one is wanted, so both keep serving and both report it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

log = logging.getLogger(__name__)

REPORT_AFTER_S = 2.0
"""How long a contact must last before it is reported.

A shorter contact is not another cluster. It is a new node that exits when refused, or a member with old
metadata.
"""
FORGET_AFTER_S = 10.0
CONTACTS_MAX = 64
ADDRESS_CHARS_MAX = 300


class OtherCluster:
    """Recent contacts with nodes of another cluster that has the same name."""

    def __init__(self, name: str, now: Callable[[], float]) -> None:
        self._name = name
        self._now = now
        self._contacts: dict[tuple[str, int], tuple[float, float]] = {}  # address, process -> first, last

    def met(self, address: str, process: int) -> None:
        """Records contact with a node of the other cluster, and logs an error if `addresses` grows."""
        before, now, key = self.addresses(), self._now(), (address[:ADDRESS_CHARS_MAX], process)
        self._contacts = self._recent()
        if key in self._contacts or len(self._contacts) < CONTACTS_MAX:
            self._contacts[key] = self._contacts.get(key, (now, now))[0], now
        if self.addresses() != before:
            log.error("node.other_cluster: %s", *self.problems())

    def _recent(self) -> dict[tuple[str, int], tuple[float, float]]:
        oldest = self._now() - FORGET_AFTER_S
        return {key: times for key, times in self._contacts.items() if times[1] > oldest}

    def addresses(self) -> list[str]:
        """Returns the addresses of the other cluster's nodes."""
        recent = self._recent().items()
        return sorted({address for (address, _), (first, last) in recent if last - first >= REPORT_AFTER_S})

    def problems(self) -> list[str]:
        """Returns a warning about the other cluster, or an empty list if there is none."""
        addresses = ", ".join(self.addresses())
        problem = (
            f"two clusters are named {self._name!r}: the other one is at {addresses}. Clients may use either."
            " Stop the nodes of the one that you do not want, and keep their data directories"
        )
        return [problem] if addresses else []
