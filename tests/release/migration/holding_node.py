"""A node of a release that leaves plans and a finalization unfinished, as a crash at that moment would.

It only omits steps. Whatever it stores is written by the release's own code.

- No plan gets past its Seal, and only the one in the namespace `sealed` gets the Seal that decides.
- No shard raises its level once the file `RAISES_NO_SHARD` is in the node's folder.
- The node ignores the order to store a level once the file `STORES_NO_LEVEL` is there.
"""

from __future__ import annotations

import runpy
import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

RAISES_NO_SHARD, STORES_NO_LEVEL = "raises-no-shard", "stores-no-level"


def _hold_plans() -> None:
    if find_spec("holdfast_node.placement.conductor"):  # the names in 0.1.0
        controller, sender = import_module("holdfast_node.placement.conductor").Conductor, "_order"
    else:
        controller = import_module("holdfast_node.placement.controller").PlacementController
        sender = "_send_order"
    advance, send = controller._advance, getattr(controller, sender)

    def advance_up_to_the_seal(self, plan, phase, *why):
        if phase.name == "SEAL":
            advance(self, plan, phase, *why)

    def send_unless_it_decides(self, node, order, now):
        decides = type(order).__name__ == "SealOrder" and order.decides
        if not decides or self.replica.state.plans[order.plan].namespace == "sealed":
            send(self, node, order, now)

    controller._advance = advance_up_to_the_seal
    setattr(controller, sender, send_unless_it_decides)


def _ignore_orders_to_store() -> None:
    agent = import_module("holdfast_node.node.placement_agent").PlacementAgent
    execute = agent.execute

    def execute_others(self, order):
        if type(order).__name__ != "StoreLevelOrder":
            execute(self, order)

    agent.execute = execute_others


def _keep_the_levels_of_shards() -> None:
    tasks = import_module("holdfast_node.shard.leader_tasks").LeaderTasks
    propose = tasks.propose
    tasks.propose = lambda self, kind, *rest: kind != "level" and propose(self, kind, *rest)


if __name__ == "__main__":
    folder = Path(sys.argv[sys.argv.index("--config") + 1]).parent
    _hold_plans()
    if (folder / STORES_NO_LEVEL).exists():
        _ignore_orders_to_store()
    if (folder / RAISES_NO_SHARD).exists():
        _keep_the_levels_of_shards()
    runpy.run_module("holdfast_node", run_name="__main__")
