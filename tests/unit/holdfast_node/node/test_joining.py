"""How a node joins a cluster, and when a later start must ask again."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from holdfast._shared.floor import CURE, LEVEL_MIN
from holdfast.errors import Reason, error
from holdfast.v1 import placement_pb2 as pb
from holdfast_node.config import Config, from_mapping
from holdfast_node.node import joining
from holdfast_node.node.data_directory import LOCK, DataDirectory, DirectoryRefusedError
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node.hints import METADATA
from holdfast_node.node.joining import JoinRefusedError
from holdfast_node.placement import node_messages

from tests.unit.holdfast_node.rpc.joinable import Cluster


def config_of(cluster: Cluster, folder: Path, **raw: Any) -> Config:
    plain = {
        "join": cluster.address, "data_dir": str(folder), "address": "127.0.0.1:7404",
        "http_address": "127.0.0.1:7504",
    }  # fmt: skip
    return from_mapping({**plain, **raw})


def with_cluster(cluster: Cluster, scenario: Callable[[], Awaitable[Any]]) -> Any:
    async def main() -> Any:
        async with cluster.serving():
            return await scenario()

    return asyncio.run(main())


async def settle(config: Config) -> tuple[Config, joining.Joined | None]:
    return await joining.settle(config, Forwarder, lambda _: ())


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shortens the wait for a node that does not answer."""
    monkeypatch.setattr(joining, "JOIN_TIMEOUT_S", 0.1)


def make_directory(folder: Path, incarnation: int, news: bytes | None = None) -> None:
    """Creates what an earlier start has left behind."""
    with DataDirectory.open(
        folder, cluster_id="prod", node=4, shape=[], init=True, incarnation=incarnation
    ) as directory:
        if news is not None:
            directory.hints.write(METADATA, news)


def test_a_configured_node_does_not_ask_the_cluster(tmp_path: Path) -> None:
    """Its identity is in its configuration."""
    cluster = Cluster()
    raw = {
        "cluster_id": "test", "node": 1, "data_dir": str(tmp_path), "http_address": "127.0.0.1:1",
        "nodes": [{"id": 1, "address": "127.0.0.1:7400"}],
    }  # fmt: skip
    config = from_mapping(raw)

    assert asyncio.run(settle(config)) == (config, None)
    assert cluster.asked == []


def test_a_new_node_gets_an_id(tmp_path: Path) -> None:
    """The answer also contains the cluster id, the nodes, the map and the members of the placement group."""
    cluster = Cluster()
    config = config_of(cluster, tmp_path / "d", zone="z", weight=50)

    settled, joined = with_cluster(cluster, lambda: settle(config))

    [asked] = cluster.asked
    assert (asked.address, asked.http, asked.zone, asked.weight) == (
        "127.0.0.1:7404",
        "127.0.0.1:7504",
        "z",
        50,
    )
    assert (settled.cluster_id, settled.node) == ("prod", 4)
    assert joined.incarnation == asked.incarnation != 0
    assert [node.id for node in joined.metadata.nodes] == [1, 4]
    assert (joined.metadata.map.epoch, joined.metadata.placement, joined.metadata.placement_group) == (
        3,
        (1,),
        9,
    )
    assert not (tmp_path / "d").exists(), "nothing is made before it is known who it is"


def test_a_cluster_below_the_floor_is_not_asked_for_an_id(tmp_path: Path) -> None:
    """It would keep a member that never starts, and give up the node at that address."""
    cluster = Cluster(level=LEVEL_MIN - 1)

    with pytest.raises(JoinRefusedError, match="too old") as refusal:
        with_cluster(cluster, lambda: settle(config_of(cluster, tmp_path / "d")))

    assert CURE in str(refusal.value)
    assert cluster.asked == []


def test_a_cluster_that_cannot_answer_yet_is_asked_again(tmp_path: Path) -> None:
    """The incarnation stays the same, so a lost answer does not create a second node."""
    cluster = Cluster(error(Reason.NO_QUORUM, "no leader"), error(Reason.NOT_LEADER, "not here"))

    settled, _ = with_cluster(cluster, lambda: settle(config_of(cluster, tmp_path / "d")))

    assert settled.node == 4
    assert len({asked.incarnation for asked in cluster.asked}) == 1
    assert len(cluster.asked) == 3


def test_a_definite_refusal_is_not_retried(tmp_path: Path) -> None:
    """The request would stay invalid. The error contains the reason."""
    cluster = Cluster(error(Reason.INVALID, "'nowhere' is not HOST:PORT", field="address"))

    with pytest.raises(JoinRefusedError, match="is not HOST:PORT"):
        with_cluster(cluster, lambda: settle(config_of(cluster, tmp_path / "d")))
    assert len(cluster.asked) == 1


@pytest.mark.usefixtures("impatient")
def test_an_unreachable_cluster_is_named(tmp_path: Path) -> None:
    """The error comes after several attempts."""
    cluster = Cluster()

    with pytest.raises(JoinRefusedError, match=cluster.address):
        asyncio.run(settle(config_of(cluster, tmp_path / "d")))


def test_a_later_start_does_not_ask_the_cluster(tmp_path: Path) -> None:
    """The data directory contains the identity and the addresses of the other nodes."""
    cluster = Cluster()
    news = node_messages.encode(
        node_messages.ClusterMetadata(
            node_messages.ShardMap(3, ()), (node_messages.NodeMetadata(1, "a:1", "", ""),), (1,)
        )
    )
    make_directory(tmp_path / "d", 77, news)

    settled, joined = asyncio.run(settle(config_of(cluster, tmp_path / "d")))

    assert (settled.cluster_id, settled.node, joined) == ("prod", 4, None)


@pytest.mark.parametrize("news", [None, b"", b"\xff\xff"], ids=["never written", "lost", "damaged"])
def test_a_node_without_addresses_asks_with_its_identity(tmp_path: Path, news: bytes | None) -> None:
    """The first start was interrupted, or the addresses were lost in a power failure."""
    cluster = Cluster()
    make_directory(tmp_path / "d", 77, news)

    settled, joined = with_cluster(cluster, lambda: settle(config_of(cluster, tmp_path / "d")))

    assert [asked.incarnation for asked in cluster.asked] == [77]
    assert settled.node == 4
    assert [node.id for node in joined.metadata.nodes] == [1, 4]


def test_a_node_without_addresses_does_not_change_its_own(tmp_path: Path) -> None:
    """Its directory may be a copy, so it sends the address that the cluster has stored."""
    cluster = Cluster()
    cluster.nodes = [
        pb.Node(id=1, address="a:1", incarnation=5),
        pb.Node(id=4, address="b:1", incarnation=77),
    ]
    make_directory(tmp_path / "d", 77)

    with_cluster(cluster, lambda: settle(config_of(cluster, tmp_path / "d")))

    assert [asked.address for asked in cluster.asked] == ["b:1"]


def test_a_directory_of_another_cluster_is_refused(tmp_path: Path) -> None:
    """`join` leads to a cluster that does not know the directory."""
    cluster = Cluster(node=9)
    make_directory(tmp_path / "d", 77)

    with pytest.raises(DirectoryRefusedError, match="belongs to node 4 of cluster 'prod'"):
        with_cluster(cluster, lambda: settle(config_of(cluster, tmp_path / "d")))


def test_a_removed_node_that_has_lost_its_peers_asks_for_no_id(tmp_path: Path) -> None:
    """It would get a new one that it cannot use, and so replace its own successor."""
    cluster = Cluster(node=9)
    cluster.nodes = [pb.Node(id=1, address=cluster.address, incarnation=11)]
    make_directory(tmp_path / "d", 77)

    with pytest.raises(JoinRefusedError, match=r"is not a member of the cluster.*holdfast node reset"):
        with_cluster(cluster, lambda: settle(config_of(cluster, tmp_path / "d")))
    assert cluster.asked == []


def test_a_directory_with_foreign_files_is_refused_before_an_id_is_assigned(tmp_path: Path) -> None:
    """Files of an interrupted first start are accepted."""
    cluster = Cluster()
    (tmp_path / LOCK).write_text("1")
    settled, _ = with_cluster(cluster, lambda: settle(config_of(cluster, tmp_path)))
    assert settled.node == 4
    cluster.asked.clear()
    (tmp_path / "photos").mkdir()

    with pytest.raises(DirectoryRefusedError, match="it contains 'photos'"):
        asyncio.run(settle(config_of(cluster, tmp_path)))
    assert cluster.asked == []


@pytest.mark.usefixtures("impatient")
def test_an_address_without_a_node_is_reported(tmp_path: Path) -> None:
    config = config_of(Cluster(), tmp_path)
    with pytest.raises(JoinRefusedError, match=r"did not answer.*correct --join, or start that node first"):
        asyncio.run(settle(config))


def test_a_directory_that_cannot_be_created_is_refused_before_an_id_is_assigned(tmp_path: Path) -> None:
    """The cluster is not asked."""
    (tmp_path / "d").symlink_to("a disk that is not mounted")

    with pytest.raises(DirectoryRefusedError, match="cannot create files in"):
        asyncio.run(settle(config_of(Cluster(), tmp_path / "d")))
