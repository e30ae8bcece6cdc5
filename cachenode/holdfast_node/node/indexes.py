"""What the core knows of the indexes that a feature keeps beside the shards (devices/index)."""

from __future__ import annotations

from holdfast.v1.placement_pb2 import IndexFigures


class Indexes:
    """The indexes of a node that has none. The feature overrides every method."""

    def size_bytes(self) -> int:
        """Returns the memory that all of them take."""
        return 0

    def figures(self, _namespace: str, /) -> IndexFigures | None:
        """Describes those of a namespace, or returns None if it needs none on this node."""
        return None

    def problems(self) -> list[str]:
        """Returns the text of the finding `index-missing`, if there is one."""
        return []
