"""Lets a call that has changed a namespace wait until the logs of all its shards have the settings or groups.

Once a shard has confirmed an epoch, no settings from before it can return: the state refuses a policy of an
earlier epoch, and splits, merges and moves pass the epoch on. So it is enough that the shards of any one map
confirm. That holds even if this node no longer leads the placement group. Groups never go back either.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from holdfast.errors import Reason, error
from holdfast.types import Outcome

from holdfast_node.placement.cluster import ids
from holdfast_node.rpc.placement.leader import Leading

POLL_S: Final = 0.025
MARGIN_MAX_S: Final = 0.5
"""The most time that is reserved before the deadline for the error to reach the caller.

A node that is starting a thousand shards is busy.
"""
NAMED_MAX: Final = 8
NODES_WAIT_S: Final = 1.0
"""How long a call waits for nodes to learn groups that all shards have. Only their hints depend on it."""


async def confirm_settings(
    leading: Leading, namespace: str, now: Callable[[], float], remedy: str = "retry the call"
) -> None:
    """Waits until all shards of the namespace have confirmed its settings and its groups.

    Raises HoldfastError with an unknown outcome if they have not done so shortly before the deadline.
    """
    epoch, until = leading.state.epoch, _latest_answer(leading)
    while unconfirmed := leading.controller.ask_for_policy(namespace, epoch):
        if now() + 2 * POLL_S >= until:
            message = (
                f"the settings of namespace {namespace} are stored, but {_shards(unconfirmed)} not"
                " confirmed them, and may still follow earlier ones, such as evicting keys. See"
                f" `holdfast cluster health`, then {remedy}"
            )
            raise error(Reason.NO_QUORUM, message, outcome=Outcome.UNKNOWN)
        await asyncio.sleep(POLL_S)
    await confirm_groups(leading, namespace, now, remedy)


async def confirm_groups(
    leading: Leading, namespace: str, now: Callable[[], float], remedy: str = "retry the call"
) -> None:
    """Waits until all shards of the namespace have its groups, and briefly for the nodes that are up.

    Raises HoldfastError with an unknown outcome if a shard lacks them shortly before the deadline.
    """
    revision, until = leading.state.groups_of(namespace).revision, _latest_answer(leading)
    nodes_until = min(until, now() + NODES_WAIT_S)
    while revision:
        shards, nodes = leading.controller.lacking_groups(namespace, revision)
        if not shards and (not nodes or now() + 2 * POLL_S >= nodes_until):
            return
        if now() + 2 * POLL_S >= until:
            message = (
                f"the groups of namespace {namespace} are stored, but {_shards(shards)} not confirmed them,"
                f" and may still give devices earlier values. See `holdfast cluster health`, then {remedy}"
            )
            raise error(Reason.NO_QUORUM, message, outcome=Outcome.UNKNOWN)
        await asyncio.sleep(POLL_S)


def _latest_answer(leading: Leading) -> float:
    call = leading.call
    return call.deadline - min(MARGIN_MAX_S, (call.deadline - call.began) / 10)


def _shards(groups: list[int]) -> str:
    if len(groups) == 1:
        return f"shard {groups[0]} has"
    more = f" and {len(groups) - NAMED_MAX} more" if len(groups) > NAMED_MAX else ""
    return f"shards {ids(groups[:NAMED_MAX])}{more} have"
