"""Rights that change while a read waits. Time is simulated."""

from __future__ import annotations

import asyncio

import pytest
from holdfast.errors import Reason
from holdfast.v1 import access_pb2
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.access.authorizer import Claim
from holdfast_node.access.table import ENABLED, USER, AccessTable

from tests import counted_time
from tests.unit.holdfast_node.requests.gateways import Node, outcome_of
from tests.unit.holdfast_node.scripted import ENTRY, Replica1


@pytest.mark.parametrize("deleted", ["ann", "bob"])
def test_a_read_is_checked_again_after_its_barrier(deleted: str) -> None:
    """It would see what was written after the revocation. A change for another user does not disturb it."""

    async def main() -> None:
        node = Node(ENTRY, replica := Replica1())
        gate, call = node.context.authorizer, node.call()
        user = access_pb2.User(roles=["admin"]).SerializeToString()
        gate.use(AccessTable(2, {ENABLED: b"1", f"{USER}ann": user, f"{USER}bob": user}))
        call.caller.claim = Claim("ann")
        read = asyncio.create_task(outcome_of(node.ask(pb.GetRequest(key=pb.Key(key=b"k")), call)))
        await node.commit()
        gate.use(gate.table.changed({USER + deleted: b""}))
        replica.group.confirm()

        found = await read
        assert found[0] is Reason.UNAUTHENTICATED if deleted == "ann" else found.origin.node == 1

    counted_time.run(main())
