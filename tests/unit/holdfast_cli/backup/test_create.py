"""A backup that cannot read a shard."""

from __future__ import annotations

import asyncio
import socket

import pytest
from holdfast._admin.connection import Connection
from holdfast._shared.protocol.shard_messages import map_message
from holdfast.errors import HoldfastError
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.v1 import backup_pb2 as pb
from holdfast_cli.backup.create import create
from holdfast_cli.backup.sources import Sources
from holdfast_cli.backup.store import Folder


def test_a_shard_without_any_replica_is_named_and_the_wait_is_explained(tmp_path, monkeypatch, capsys):
    """The command outlasts a short outage, so it fails only after several timeouts."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        shard = Shard(
            group=4,
            namespace="pay",
            range=KeyRange(b"", b""),
            replicas=(Replica(2, address),),
            epoch=1,
            leader=0,
        )
        known = pb.GetCatalogResponse(
            catalog={"cluster_id": "test", "namespaces": [{"name": "pay"}]},
            map=map_message(ShardMap(1, [shard])),
        )
        monkeypatch.setattr(Sources, "catalog", lambda _: asyncio.sleep(0, known))

        async def back_up():
            async with Connection.to(address, 0.2) as admin:
                await create(admin, Folder(str(tmp_path)), (), 20, lambda *_: None)

        with pytest.raises(HoldfastError, match=r"shard 4 \(pay, all keys\) on nodes 2 .* --salvage"):
            asyncio.run(back_up())

    assert capsys.readouterr().err.count("still trying") == 1
