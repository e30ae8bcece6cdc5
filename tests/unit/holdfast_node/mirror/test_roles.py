"""Changes of the role on a real node, with a write and an interruption at exact moments."""

from __future__ import annotations

import asyncio

import grpc
import pytest
from holdfast.errors import Reason, error
from holdfast.v1 import cache_pb2, mirrors_pb2
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast.v1.mirrors_pb2_grpc import MirrorsStub
from holdfast.v1.types_pb2 import Mirror
from holdfast_node.mirror.roles import RoleCalls
from holdfast_node.rpc.placement import confirmation
from holdfast_node.shard.shard import Shard

from tests.one_node import config_of, error_of, led, one_node

FOLLOW = mirrors_pb2.MirrorsFollowRequest(peer="eu", incarnation=5, consumer_id=7)
KEY = cache_pb2.Key(key_text="key")


@pytest.mark.slow
@pytest.mark.parametrize("is_written", [True, False])
def test_a_repeated_follow_makes_the_check_that_the_first_call_has_missed(tmp_path, monkeypatch, is_written):
    """The write lands after the first look at the keys, and the call ends before the second."""

    async def main():
        async with one_node(config_of(tmp_path)) as channel:
            cache, mirrors, set_role = CacheStub(channel), MirrorsStub(channel), RoleCalls._set
            await led(channel, "key")
            await cache.Delete(cache_pb2.DeleteRequest(key=KEY))

            async def interrupted(calls, *arguments, **more):
                if more.get("dry_run"):
                    return await set_role(calls, *arguments, **more)
                if is_written:
                    await cache.Put(cache_pb2.PutRequest(key=KEY, value_text="only here"))
                await set_role(calls, *arguments, **more)
                raise error(Reason.DEADLINE, "the call ends here")

            monkeypatch.setattr(RoleCalls, "_set", interrupted)
            with pytest.raises(grpc.aio.AioRpcError, match="ends here"):
                await mirrors.Follow(FOLLOW)
            monkeypatch.undo()

            if not is_written:
                assert (await mirrors.Follow(FOLLOW)).mirror.role == Mirror.ROLE_FOLLOWING
                return
            with pytest.raises(grpc.aio.AioRpcError) as refused:
                await mirrors.Follow(FOLLOW)
            assert error_of(refused.value).field == "overwrite"
            assert not (await mirrors.Status(mirrors_pb2.MirrorsStatusRequest())).HasField("mirror")
            await cache.Put(cache_pb2.PutRequest(key=KEY, value_text="writable again"))

    asyncio.run(main())


def test_a_fence_counts_only_once_the_shards_have_confirmed_its_epoch(tmp_path, monkeypatch):
    """The role alone may be from an earlier fence, which a leader with older metadata would lift."""
    fence = mirrors_pb2.MirrorsSetSuccessorRequest(peer="us")

    async def main():
        async with one_node(config_of(tmp_path)) as channel:
            mirrors = MirrorsStub(channel)
            await led(channel, "key")
            await mirrors.SetSuccessor(fence)
            await mirrors.SetSuccessor(mirrors_pb2.MirrorsSetSuccessorRequest())
            monkeypatch.setattr(Shard, "confirm_policy", lambda *_: None)
            monkeypatch.setattr(confirmation, "POLL_S", 60)  # no time for a second round
            for method, request in ((mirrors.SetSuccessor, fence), (mirrors.Follow, FOLLOW)):
                with pytest.raises(grpc.aio.AioRpcError, match="has not confirmed"):
                    await method(request, timeout=30)
            monkeypatch.undo()
            assert (await mirrors.SetSuccessor(fence)).mirror.role == Mirror.ROLE_SUPERSEDED

    asyncio.run(main())
