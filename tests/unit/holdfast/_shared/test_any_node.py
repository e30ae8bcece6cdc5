"""Calls that any node may take."""

import asyncio

import pytest
from holdfast._shared.any_node import call_any
from holdfast._shared.retry import Policy
from holdfast.errors import HoldfastError, NoQuorumError, Reason, UnknownOutcomeError, error
from holdfast.types import Outcome

DOWN = error(Reason.STOPPED, "connection refused")


class Nodes:
    """Each node fails as scripted, then answers with its address."""

    def __init__(self, **failures: list[HoldfastError]):
        self.failures = failures
        self.asked = ""

    async def send(self, address, _left_s):
        self.asked += address
        if self.failures.get(address):
            raise self.failures[address].pop(0)
        return address


def test_a_named_leader_is_asked_next_unless_it_has_failed_in_this_round():
    """The leader need not be among the addresses."""
    hint = error(Reason.NOT_LEADER, "ask z", leader="z")
    nodes = Nodes(a=[hint], z=[DOWN], b=[hint])
    assert asyncio.run(call_any(["a", "b", "c"], nodes.send, Policy(), 60)) == "c"
    assert nodes.asked == "azbc"


def test_a_busy_node_is_asked_again_and_a_new_round_starts_with_the_best_node():
    """Other nodes would forward to the same busy one."""
    nodes = Nodes(a=[error(Reason.BUSY, "full"), DOWN], b=[DOWN])
    asyncio.run(call_any(["a", "b"], nodes.send, Policy(), 60))
    assert nodes.asked == "aaba"


def test_the_most_informative_failure_of_a_round_is_raised():
    """Not that of the last node."""
    nodes = Nodes(a=[error(Reason.NO_QUORUM, "alone")], b=[DOWN])
    with pytest.raises(NoQuorumError, match="alone"):
        asyncio.run(
            call_any(["a", "b"], nodes.send, Policy(no_quorum_timeout_ms=0, silence_timeout_ms=0), 60)
        )
    assert nodes.asked == "ab"


def test_a_write_stays_in_doubt_when_no_node_is_left():
    """As when the client is closed during the call."""
    nodes = Nodes(a=[DOWN.under(Outcome.UNKNOWN)])
    with pytest.raises(UnknownOutcomeError):
        asyncio.run(call_any(lambda: [] if nodes.asked else ["a"], nodes.send, Policy(), 60, is_write=True))
