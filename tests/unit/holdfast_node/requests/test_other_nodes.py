"""Which nodes are asked, in whose name, and what is known of those that give no answer."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

from holdfast.errors import Reason, error
from holdfast_node.requests.other_nodes import NodeReply, ask_nodes

ANN = SimpleNamespace(forwarded=lambda: "ann")
LATE = error(Reason.DEADLINE, "no answer in time")


class Peers:
    """Stands in for the forwarder. outcomes: by node, its answer or its error."""

    def __init__(self, outcomes: dict[int, Any]) -> None:
        self._outcomes = outcomes
        self.callers: dict[int, str] = {}  # by the node that was asked

    async def ask(self, address: str, request: Any, timeout_s: float) -> Any:
        return await self.forward(address, request, timeout_s, caller="this node")

    async def forward(self, address: str, _request: Any, _timeout_s: float, *, caller: str) -> Any:
        self.callers[int(address)] = caller
        outcome = self._outcomes[int(address)]
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def replies(self, connected: set[int], **how: Any) -> list[NodeReply]:
        context = SimpleNamespace(address_of=str, is_connected=connected.__contains__, now=lambda: 7.0)

        async def main() -> list[NodeReply]:
            return await ask_nodes(context, self, self._outcomes, "question", 1.0, **how)

        return asyncio.run(main())


def test_every_node_has_a_reply_and_one_that_is_down_is_not_asked():
    peers = Peers({4: "four", 2: LATE, 3: "three"})

    replies = peers.replies({2, 4}, caller=None)

    assert replies == [NodeReply(4, "four", at=7.0), NodeReply(2, problem=LATE), NodeReply(3)]
    assert peers.callers == {4: "this node", 2: "this node"}


def test_nodes_are_asked_in_the_name_of_the_caller():
    peers = Peers({2: "two"})

    peers.replies({2}, caller=ANN)

    assert peers.callers == {2: "ann"}


def test_an_unconnected_node_that_is_tried_is_down_only_if_it_fails():
    replies = Peers({2: "two", 3: LATE}).replies(set(), caller=ANN, tries_unconnected=True)

    assert replies == [NodeReply(2, "two", at=7.0), NodeReply(3)]


def test_a_missing_answer_is_explained():
    reasons = [NodeReply(2, problem=each).why_missing() for each in (None, LATE)]

    assert reasons == ["it is down or cut off", "no answer in time"]
