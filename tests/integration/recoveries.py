"""Steps of a recovery that several tests take."""

from __future__ import annotations

from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import command

INTERRUPTED = "tests.integration.interrupted_node"


def plan_at(cluster, node):
    """The plan, once the survivors have noticed the loss and two surveys agree."""
    seen = [None]

    def is_steady():
        found = command(cluster, f"recover plan --endpoints {node.address}", status=None)
        seen.append(found)
        return bool(found.get("plan")) and found["plan"] == (seen[-2] or {}).get("plan")

    eventually(is_steady, "a plan")
    return seen[-1]
