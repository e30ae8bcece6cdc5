"""A set of paths that tells quickly whether it overlaps another path."""

from __future__ import annotations

from collections.abc import Iterable

from holdfast._shared.documents.patches import Path


class PathSet:
    """A test takes as long as its path, however many paths the set has."""

    def __init__(self, paths: Iterable[Path] = ()) -> None:
        self._paths = set(paths)
        self._parents = {path[:depth] for path in self._paths for depth in range(len(path))}

    def __bool__(self) -> bool:
        return bool(self._paths)

    def covers(self, path: Path) -> bool:
        """Returns whether the set has the path, or a parent of it."""
        return any(path[:depth] in self._paths for depth in range(len(path) + 1))

    def overlaps(self, path: Path) -> bool:
        """Returns whether the set covers the path, or has one below it."""
        return path in self._parents or self.covers(path)
