"""holdfast_node.rpc.placement.digests: only callers that compare replicas make the node compute digests."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from holdfast.v1 import placement_pb2 as pb
from holdfast_node.cache.state import State
from holdfast_node.rpc.placement.digests import DigestComputer

from tests.unit.holdfast_node.rpc.placement.served import INCLUDED, on_node

OMITTED = pb.ListReplicasRequest.DIGESTS_OMITTED


def digests(found: pb.ListReplicasResponse) -> list[str]:
    return [replica.digest for replica in (*found.replicas, *found.placement)]


def indexes(found: pb.ListReplicasResponse) -> list[int]:
    return [replica.applied_index for replica in (*found.replicas, *found.placement)]


def test_a_request_that_does_not_ask_for_digests_gets_none(tmp_path: Path) -> None:
    async def scenario(stub: Any) -> None:
        for _ in range(20):
            assert not any(digests(await stub.ListReplicas(pb.ListReplicasRequest())))
        assert not any(digests(await stub.ListReplicas(pb.ListReplicasRequest(digests=OMITTED))))

    on_node(tmp_path, scenario)


def test_a_request_can_name_groups_and_an_index(tmp_path: Path) -> None:
    """An index that nobody writes does not keep the caller waiting: the answer names the present index."""

    async def scenario(stub: Any) -> None:
        request = pb.ListReplicasRequest(digests=INCLUDED, groups=[3], digest_at={3: 1_000_000})
        found = await stub.ListReplicas(request, timeout=20)

        assert [replica.shard.group for replica in (*found.replicas, *found.placement)] == [3]
        assert 0 < found.replicas[0].applied_index < 1_000_000
        assert all(digests(found))

    on_node(tmp_path, scenario)


class EndlessImage:
    """A state so large that its digest never ends."""

    def __init__(self) -> None:
        self.began = asyncio.Event()
        self.is_released = False

    def digest_steps(self) -> Iterator[str]:
        while True:
            self.began.set()
            yield ""

    def release(self) -> None:
        self.is_released = True


def test_a_caller_that_leaves_stops_the_computation() -> None:
    """Its state is released, and the next caller gets a digest. Meanwhile the loop does other work."""

    async def main() -> str:
        computer, endless = DigestComputer(lambda: True), EndlessImage()
        left = asyncio.create_task(computer.compute(endless))  # type: ignore[arg-type]
        await endless.began.wait()
        left.cancel()
        await asyncio.gather(left, return_exceptions=True)
        assert endless.is_released
        return await computer.compute(State().freeze())

    assert asyncio.run(main()) == State().digest()
