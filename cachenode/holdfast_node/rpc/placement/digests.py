"""Computes digests of the replicas on this node, for `holdfast cluster check` and comparison.py.

A digest covers all keys and values of a replica, so it takes 1 to 2 s of CPU for a million keys. It is
computed on the event loop, one replica at a time, in short slices with pauses between them: reads, heartbeats
and elections wait for at most one slice. The state is frozen first, so later writes do not change the digest.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from itertools import takewhile

from holdfast._shared import system
from holdfast.v1 import placement_pb2 as pb

from holdfast_node.cache.encoding.snapshot import Image
from holdfast_node.placement.image import Image as PlacementImage
from holdfast_node.run_in_slices import Slices
from holdfast_node.shard.planned_freezes import Frozen
from holdfast_node.shard.shard import Shard

SLICE_S = 0.002
"""The length of a work slice while a caller is waiting for the digest.

Pauses are equally long, so half of the loop's time stays free.
"""
BACKGROUND_REST_FACTOR = 9
"""The ratio of pauses to work if no caller is waiting. Slices then have their usual short length."""
INDEX_WAIT_S = 1.0
"""How long a replica waits for the requested index before it uses the one that it has applied."""


class DigestComputer:
    """Computes the digests of replicas' contents, one replica at a time."""

    def __init__(self, has_capacity: Callable[[], bool], *, background: bool = False) -> None:
        """Sets how fast digests are computed, which depends on whether they run in the `background`.

        `has_capacity` returns whether the node can afford the old pages that frozen states keep.
        """
        self._has_capacity = has_capacity
        if background:
            self._slices = Slices(system.monotonic, rest_factor=BACKGROUND_REST_FACTOR)
        else:
            self._slices = Slices(system.monotonic, slice_s=SLICE_S, rest_factor=1)
        self._one_at_a_time = asyncio.Lock()

    async def compute(
        self, image: Image | PlacementImage, is_wanted: Callable[[], bool] = lambda: True
    ) -> str:
        """Computes the digest of a frozen state, and then releases the state.

        Returns an empty string if the digest is no longer wanted or memory runs short.
        """
        try:
            async with self._one_at_a_time:
                steps = takewhile(lambda _: is_wanted() and self._has_capacity(), image.digest_steps())
                return "".join(await self._slices.collect(steps))  # all but the last item are empty
        finally:
            image.release()

    async def add(self, shards: Sequence[tuple[pb.ReplicaStatus, Shard]], at: Mapping[int, int]) -> None:
        """Computes each shard's digest, and sets it and its log index in the shard's status message.

        `at` maps each group to the wanted index. All states are frozen before the first digest is computed.
        """
        deadline = asyncio.get_running_loop().time() + INDEX_WAIT_S
        freezes = [_freeze(shard, at.get(shard.entry.group, 0), deadline) for _, shard in shards]
        try:
            for (message, _), freeze in zip(shards, freezes, strict=True):
                frozen = await freeze
                if frozen is not None:
                    set_digest(message, frozen[0], await self.compute(frozen[1]))
        finally:
            for freeze in freezes:
                _drop(freeze)


def set_digest(message: pb.ReplicaStatus, index: int, digest: str) -> None:
    """Sets a replica's digest in its status message, with the log index at which it was taken."""
    message.digest = digest
    message.applied_index = index
    # The group may have advanced since the other statistics were read.
    message.commit_index = max(message.commit_index, index)


def _freeze(shard: Shard, index: int, deadline: float) -> asyncio.Future[Frozen | None]:
    freeze: asyncio.Future[Frozen | None] = asyncio.get_running_loop().create_future()

    def done(frozen: Frozen | None) -> None:
        if not freeze.done():
            freeze.set_result(frozen)
        elif frozen is not None:
            frozen[1].release()

    wait_s = deadline - asyncio.get_running_loop().time()
    shard.freezes.plan(shard.group, index, shard.clock.monotonic() + wait_s, done)
    return freeze


def _drop(freeze: asyncio.Future[Frozen | None]) -> None:
    """Releases a frozen state that is no longer needed, now or as soon as it is ready."""
    if not freeze.cancel() and not freeze.cancelled():
        frozen = freeze.result()
        if frozen is not None:
            frozen[1].release()
