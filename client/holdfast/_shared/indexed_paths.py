"""The rules for `Namespace.indexed_paths`."""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from typing import Final

from holdfast._shared.documents import patches
from holdfast._shared.documents.conditions import path_of
from holdfast._shared.documents.patches import Path
from holdfast._shared.protocol.argument_types import invalid
from holdfast.errors import InvalidError
from holdfast.v1.placement_pb2 import Namespace, SetNamespaceRequest
from holdfast.v1.types_pb2 import IndexedPaths

PATHS_MAX: Final = 8


def can_be_indexed(path: Path) -> bool:
    """A delta is not stored, and the state of a connection depends on the bridge."""
    return path[0] in ("desired", "reported", "labels")


def text_of(path: Path) -> str:
    """Returns the shortest text that `path_of` turns into this path."""
    text = patches.pointer(path)[1:]
    with suppress(InvalidError):
        if path_of(text, "") == path:
            return text
    return json.dumps(text, ensure_ascii=False)


def checked(texts: Iterable[str], field: str) -> tuple[str, ...]:
    """Returns the paths in their usual spelling, each once. Raises INVALID for `field`."""
    if len(texts := list(texts)) > PATHS_MAX:
        raise invalid(field, f"has {len(texts)} paths, at most {PATHS_MAX} are allowed")
    return tuple(map(text_of, dict.fromkeys(_path_in(each, field) for each in texts)))


def _path_in(text: str, field: str) -> Path:
    """The errors of `path_of` would suggest paths that cannot be indexed."""
    with suppress(InvalidError):
        if can_be_indexed(path := path_of(text, field)):
            return path
    raise invalid(
        field,
        f"{text[:80]!r} must be one field of desired, reported or labels, such as reported/firmware."
        " If a name has a dot or another sign, put the whole path in double quotes",
    )


@lru_cache(maxsize=256)
def paths_in(texts: tuple[str, ...]) -> list[Path]:
    """Parses a namespace's setting. One that is not valid, as from a forged backup, names no path."""
    with suppress(InvalidError):
        return [path_of(each, "") for each in checked(texts, "")]
    return []


def set_indexed_paths(message: Namespace | SetNamespaceRequest, texts: Iterable[str]) -> None:
    """Puts the paths into a request to create or change a namespace. Raises INVALID."""
    paths = checked(texts, "indexed_paths")
    if isinstance(message, Namespace):
        message.indexed_paths[:] = paths
    else:
        message.indexed_paths.CopyFrom(IndexedPaths(paths=paths))
