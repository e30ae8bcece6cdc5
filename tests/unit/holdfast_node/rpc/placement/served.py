"""The placement service of a real node."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from holdfast.v1 import placement_pb2 as pb
from holdfast.v1.placement_pb2_grpc import PlacementStub

from tests.one_node import config_of, one_node

INCLUDED = pb.ListReplicasRequest.DIGESTS_INCLUDED
TWO_SHARDS = [{"name": "default", "splits": ["m"]}, {"name": "other"}]


def on_node(folder: Path, scenario: Callable[[Any], Awaitable[Any]]) -> Any:
    async def main() -> Any:
        async with one_node(config_of(folder, namespaces=TWO_SHARDS)) as channel:
            return await scenario(PlacementStub(channel))

    return asyncio.run(main())
