"""A node that has moved reports its address and finds peers that have moved."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
from holdfast.errors import Reason, error
from holdfast.v1 import placement_pb2 as pb
from holdfast_node.config import Config, from_mapping
from holdfast_node.node import moved_nodes
from holdfast_node.node.addresses import AddressBook
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node.moved_nodes import AddressUpdates
from holdfast_node.placement.node_messages import NodeMetadata

from tests.unit.holdfast_node.rpc.joinable import Cluster

OLD, NEW = "127.0.0.1:7404", "127.0.0.1:7444"


@pytest.fixture(autouse=True)
def soon(monkeypatch: pytest.MonkeyPatch) -> None:
    """Removes the pauses between checks."""
    monkeypatch.setattr(moved_nodes, "PAUSE_S", 0.001)
    monkeypatch.setattr(moved_nodes, "PAUSE_LAST_S", 0.01)


def config_of(cluster: Cluster, folder: Path) -> Config:
    """Node 4. It asks itself first, and the scripted cluster answers at its address."""
    raw = {
        "join": cluster.address, "data_dir": str(folder), "address": cluster.address, "advertise": NEW,
        "http_address": "127.0.0.1:7504",
    }  # fmt: skip
    return from_mapping({**raw, "cluster_id": "prod"})


async def looking(
    cluster: Cluster, folder: Path, book: AddressBook, until: Any, connected: tuple[int, ...] = (1,)
) -> list[tuple[int, str]]:
    """Runs the checks of node 4 until a condition holds. Returns what it has found."""
    found: list[tuple[int, str]] = []
    config = config_of(cluster, folder)
    object.__setattr__(config, "node", 4)  # as a start settles it
    here = AddressUpdates(
        config,
        77,
        book,
        channels := Forwarder(),
        is_connected=lambda node: node in connected,
        moved=lambda node, address: found.append((node, address)),
    )
    async with cluster.serving(), asyncio.timeout(20):
        task = asyncio.ensure_future(here.run())
        while not until(found):  # noqa: ASYNC110 - nothing tells of it
            await asyncio.sleep(0.001)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
    await channels.close()
    return found


def book_of(cluster: Cluster, *more: NodeMetadata) -> AddressBook:
    book = AddressBook((NodeMetadata(1, cluster.address, "", ""), NodeMetadata(4, OLD, "", ""), *more), (1,))
    book.serve_at(4, NEW)
    return book


def test_a_node_reports_its_address_only_once_the_cluster_knows_it(tmp_path: Path) -> None:
    """Otherwise it would be registered as a new node."""
    cluster = Cluster()
    listed = 0

    async def list_nodes(_request: Any, _context: Any) -> pb.ListNodesResponse:
        nonlocal listed
        listed += 1
        assert listed > 3 or not cluster.asked
        return pb.ListNodesResponse(nodes=[pb.Node(id=4, address=NEW, incarnation=77 if listed > 3 else 0)])

    cluster.list_nodes = list_nodes  # type: ignore[method-assign]
    asyncio.run(looking(cluster, tmp_path, book_of(cluster), lambda _: cluster.asked))

    assert (cluster.asked[0].address, cluster.asked[0].incarnation) == (NEW, 77)


def test_a_refusal_is_logged_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The report is still repeated: the conflicting node may move as well."""
    refused = error(Reason.CONDITION_FAILED, f"{NEW} is node 2's address", field="address")
    cluster = Cluster(*[refused] * 100)
    cluster.nodes = [pb.Node(id=4, address=NEW, incarnation=77)]
    asyncio.run(looking(cluster, tmp_path, book_of(cluster), lambda _: len(cluster.asked) > 3))

    [record] = [record for record in caplog.records if "move_refused" in record.message]
    assert "is node 2's address" in record.message


def test_a_missing_peer_is_found_through_connected_nodes(tmp_path: Path) -> None:
    """An address that a node only remembers is not used."""
    cluster = Cluster()
    cluster.nodes = [
        pb.Node(id=2, address="127.0.0.1:7402", state=pb.Node.STATE_UP),
        pb.Node(id=3, address="127.0.0.1:7403", state=pb.Node.STATE_DOWN),
    ]
    book = book_of(cluster, NodeMetadata(2, "127.0.0.1:1", "", ""), NodeMetadata(3, "127.0.0.1:1", "", ""))
    found = asyncio.run(looking(cluster, tmp_path, book, lambda found: found))

    assert set(found) == {(2, "127.0.0.1:7402")}
