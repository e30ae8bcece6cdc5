"""Calls that meet a split or a merge at an exact moment."""

from __future__ import annotations

import asyncio
import itertools

import grpc
import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import placement_pb2 as admin
from holdfast.v1 import types_pb2 as types
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast.v1.placement_pb2_grpc import PlacementStub
from holdfast_node import limits
from holdfast_node.rpc.cache import history, ranges

from tests.one_node import config_of, error_of, led, one_node

KEYS = [f"k{n}" for n in range(10)]


class Shards:
    """The default namespace of one node."""

    def __init__(self, channel):
        self.cache, self._placement = CacheStub(channel), PlacementStub(channel)

    async def toggle(self, cut):
        """Splits at the key, or merges the shards that meet there."""
        shards = (await self._placement.GetMap(admin.GetMapRequest(namespace="default"))).map.shards
        *before, shard = (each for each in shards if each.start <= cut)
        if shard.start == cut:
            asked = self._placement.MergeShards(
                admin.MergeShardsRequest(group=before[-1].group, other=shard.group)
            )
        else:
            asked = self._placement.SplitShard(admin.SplitShardRequest(group=shard.group, key=cut))
        request = admin.GetPlanRequest(id=(await asked).plan.id)
        while (await self._placement.GetPlan(request)).plan.phase != admin.Plan.PHASE_DONE:  # noqa: ASYNC110 - a stub can only ask
            await asyncio.sleep(0.02)

    async def fill(self):
        rows = [{"key_text": key} for key in KEYS]
        assert not (await self.cache.PutMany(pb.PutManyRequest(rows=rows), timeout=30)).failed

    async def left(self):
        rows = (await self.cache.GetMany(pb.GetManyRequest(keys_text=KEYS), timeout=30)).results
        return [key for key, row in zip(KEYS, rows, strict=True) if row.revision or row.HasField("error")]

    async def delete(self, name, start=b""):
        """The counts of all pages."""
        counts = []
        for number in range(10):
            request = pb.DeleteRequest(
                delete={"paged": True, "range": {"prefix": b"k", "places": {"start": start}}}
            )
            once = [("idempotency-key", f"{name} {number}")]
            page = await self.cache.Delete(request, metadata=once, timeout=30)
            counts, start = [*counts, page.deleted], page.next
            if not page.more:
                return counts
        raise AssertionError(f"the pages do not end: {counts}")


def run(tmp_path, check):
    async def main():
        async with one_node(config_of(tmp_path)) as channel, asyncio.timeout(120):
            await led(channel)
            await (shards := Shards(channel)).fill()
            await check(shards)

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("cut", [b"k7", b"k3"], ids=["split", "merge"])
def test_a_paged_delete_misses_nothing_if_shards_change_between_its_parts(tmp_path, monkeypatch, cut):
    """Its late repeat deletes no later write, although the parts are different then."""
    submit, steps, tasks = ranges.DeleteWalk._submit, itertools.count(), []

    async def check(shards):
        def after_reshape(*arguments):
            tasks.append(asyncio.create_task(shards.toggle(cut) if next(steps) == 1 else asyncio.sleep(0)))
            tasks[-1].add_done_callback(lambda _: submit(*arguments))

        await shards.toggle(b"k3")
        monkeypatch.setattr(ranges.DeleteWalk, "_submit", after_reshape)
        assert (sum(await shards.delete("x")), await shards.left()) == (10, [])
        await asyncio.gather(*tasks)
        await shards.fill()
        await shards.toggle(b"k1")
        with pytest.raises(grpc.RpcError, match="shards have changed") as raised:
            await shards.delete("x")
        assert (error_of(raised.value).outcome, await shards.left()) == (types.OUTCOME_UNKNOWN, KEYS)

    run(tmp_path, check)


@pytest.mark.slow
def test_a_repeated_delete_says_if_it_cannot_count_the_keys_of_the_first_attempt(tmp_path):
    """The second shard is split in between, so its record fits neither half."""
    request = pb.DeleteRequest(delete={"paged": True, "range": {"prefix": b"k", "places": {}}})

    async def check(shards):
        pages = []
        for cut in (b"k3", b"k7"):
            await shards.toggle(cut)
            pages.append(await shards.cache.Delete(request, metadata=[("idempotency-key", "x")], timeout=30))
        assert [(page.deleted, page.uncounted) for page in pages] == [(10, False), (3, True)]

    run(tmp_path, check)


def test_the_next_page_of_a_delete_stays_within_its_places(tmp_path, monkeypatch):
    """Also for a caller that sends `next` without looking whether it is empty."""
    monkeypatch.setattr(limits, "DELETE_KEYS_MAX", 4)

    async def check(shards):
        assert (await shards.delete("x", start=b"k3"), await shards.left()) == ([4, 3], KEYS[:3])

    run(tmp_path, check)


def test_a_history_follows_its_key_through_a_split(tmp_path, monkeypatch):
    """The shard that the call has found ends before it answers."""

    async def check(shards):
        async def after_split(shard):
            monkeypatch.undo()
            await shards.toggle(b"k3")
            await history.caught_up(shard)

        monkeypatch.setattr(history, "caught_up", after_split)
        found = await shards.cache.History(pb.HistoryRequest(key={"key": b"k5"}), timeout=30)
        assert [change.event.key for change in found.changes] == [b"k5"]

    run(tmp_path, check)
