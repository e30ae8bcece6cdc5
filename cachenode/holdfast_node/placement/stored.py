"""The former home of `labels_of`, which is in cluster.py."""

from holdfast_node.placement.cluster import labels_of

__all__ = ["labels_of"]
