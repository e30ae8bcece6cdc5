"""holdfast_node.placement.codec: what it refuses. test_codec_golden_bytes.py has every kind of field."""

from __future__ import annotations

import pytest
from holdfast_node.placement.cluster import Namespace, Node
from holdfast_node.placement.codec import read, write
from holdfast_node.v1 import node_messages_pb2, placement_pb2


def test_a_field_that_the_message_lacks_is_not_lost_silently():
    """So a new setting of a namespace cannot be forgotten in one of its messages."""
    with pytest.raises(KeyError, match="hashed"):
        write(node_messages_pb2.NamespaceMetadata, Namespace("a"))
    with pytest.raises(KeyError, match="hashed"):
        read(Namespace, node_messages_pb2.NamespaceMetadata(eviction=1))


@pytest.mark.parametrize("number", [0, 4])
def test_an_unknown_number_of_an_enum_is_refused(number):
    """A newer release may mean something by it."""
    with pytest.raises(ValueError, match="Eviction"):
        read(Namespace, placement_pb2.PlacementNamespace(eviction=number))


def test_labels_are_read_in_order_and_each_name_once():
    """The rules for nodes count on it."""
    labels = [{"name": name, "value": value} for name, value in ("b1", "a2", "b3")]

    assert read(Node, placement_pb2.PlacementNode(labels=labels)).labels == (("a", "2"), ("b", "3"))
