"""The address book: the nodes and their latest known addresses."""

from __future__ import annotations

from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast_node.node.addresses import AddressBook, Move
from holdfast_node.placement.node_messages import NodeMetadata

ONE, TWO = NodeMetadata(1, "127.0.0.1:1", "127.0.0.1:2", "x"), NodeMetadata(2, "127.0.0.2:1", "", "")


def test_nodes_are_found_by_id() -> None:
    """An unknown node has no address, and looking it up is no error."""
    book = AddressBook((TWO, ONE), (1,))

    assert book.nodes() == [ONE, TWO]
    assert (book.get(2), book.get(3)) == (TWO, None)
    assert (book.address(1), book.address(9)) == ("127.0.0.1:1", "")
    assert book.replicas_of((9, 1)) == (Replica(9, ""), Replica(1, "127.0.0.1:1"))


def test_peers_are_all_other_nodes() -> None:
    """The transport receives these addresses."""
    assert AddressBook((ONE, TWO), ()).peers_of(1) == {2: "127.0.0.2:1"}


def test_metadata_replaces_all_addresses() -> None:
    """A removed node has no address any more; a moved one has its new address."""
    book = AddressBook((ONE, TWO), (1, 2))
    book.apply_metadata((ONE._replace(address="127.0.0.3:1"),), (1,))

    assert (book.address(1), book.address(2), book.placement) == ("127.0.0.3:1", "", (1,))
    assert repr(book) == "<AddressBook nodes [1], placement 0 on (1,)>"


def test_the_location_of_the_placement_group_never_goes_back() -> None:
    """Each move gives the group a higher id, so late metadata updates the nodes but not the location."""
    book = AddressBook((ONE, TWO), (1,), 1)
    book.update_placement(9, (2,))
    book.apply_metadata((ONE, TWO), (1,), 1)
    book.update_placement(1, (1,))

    assert (book.placement, book.placement_group) == ((2,), 9)
    book.apply_metadata((ONE,), (1,), 12)
    assert book.placement == (1,)


def test_a_moved_node_announces_its_own_address() -> None:
    """Its address holds, in maps too, until the placement group publishes a new one."""
    book = AddressBook((ONE, TWO), (1,))
    told = ShardMap(
        7,
        (
            Shard(
                "default", KeyRange(b"", b""), 2, 1, (Replica(1, "127.0.0.1:1"), Replica(2, "127.0.0.2:1")), 0
            ),
        ),
    )

    assert book.move(1, "127.0.0.3:1")
    assert not book.move(1, "127.0.0.3:1")
    book.apply_metadata((ONE, TWO), (1,))
    assert (book.address(1), book.has_moved(1), book.peers_of(2)) == ("127.0.0.3:1", True, {1: "127.0.0.3:1"})
    assert book.corrected(told).shards[0].replicas == (Replica(1, "127.0.0.3:1"), Replica(2, "127.0.0.2:1"))
    book.apply_metadata((ONE._replace(address="127.0.0.4:1"), TWO), (1,))
    assert (book.address(1), book.has_moved(1), book.corrected(told)) == ("127.0.0.4:1", False, told)


def test_configured_addresses_override_saved_ones() -> None:
    """They hold until the placement group publishes a third address."""
    book = AddressBook((ONE._replace(address="127.0.0.3:1"), TWO), (1,))

    book.correct({1: Move("127.0.0.1:1", "127.0.0.3:1")})
    book.move(1, "127.0.0.3:1")  # it reports the same address
    book.apply_metadata((ONE, TWO), (1,))
    assert book.address(1) == "127.0.0.3:1"
    assert book.move(1, "127.0.0.1:1")  # it returned before the placement group learned of the move
    assert not book.has_moved(1)


def test_an_unknown_node_cannot_move() -> None:
    """It was removed, or never existed."""
    book = AddressBook((ONE,), (1,))

    assert not book.move(9, "127.0.0.3:1")
    book.move(1, "127.0.0.3:1")
    book.apply_metadata((), ())
    assert not book.has_moved(1)


def test_a_configured_address_holds_until_the_published_one_changes() -> None:
    """This matters for a node that stopped before it received any metadata."""
    book = AddressBook((ONE, TWO), (1,))
    book.correct({1: Move("", ONE.address), 2: Move("", "127.0.0.9:1")})
    assert not book.has_moved(2)

    book.apply_metadata((ONE, TWO), (1,))
    assert (book.address(2), book.has_moved(1), book.has_moved(2)) == ("127.0.0.9:1", False, True)
    book.apply_metadata((ONE, TWO._replace(address="127.0.0.8:1")), (1,))
    assert book.address(2) == "127.0.0.8:1"


def test_a_node_keeps_its_own_address() -> None:
    """The placement group may publish another one, where another process used a copy of its data."""
    book = AddressBook((ONE, TWO), (1,))
    book.serve_at(1, "127.0.0.9:1")
    book.apply_metadata((ONE._replace(address="127.0.0.8:1"), TWO), (1,))

    assert (book.address(1), book.has_moved(1)) == ("127.0.0.9:1", True)
    book.apply_metadata((ONE._replace(address="127.0.0.9:1"), TWO), (1,))
    assert not book.has_moved(1)
