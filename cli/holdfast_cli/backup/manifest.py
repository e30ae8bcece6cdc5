"""What a backup contains: its catalog, and which image has each range of keys."""

from __future__ import annotations

import hashlib
import heapq
import itertools
import json
from collections.abc import Iterable
from typing import Any, NamedTuple

from google.protobuf import json_format
from holdfast.keys import KeyRange
from holdfast.v1 import backup_pb2 as pb

FORMAT = 1


class Image(NamedTuple):
    """One shard at one log index. stamp_ms: its clock then. size, sha256: of its file."""

    namespace: str
    start: bytes
    end: bytes
    group: int
    log_index: int
    revision: int
    stamp_ms: int
    keys: int
    size: int
    sha256: str

    @property
    def file(self) -> str:
        return file_of(self.group)


def file_of(group: int) -> str:
    """The name of the file with a shard's image."""
    return f"shard-{group:d}.gz"


def pieces(images: Iterable[Image], namespace: str) -> list[tuple[KeyRange, Image | None]]:
    """All places of a namespace in order, each range with the image that counts for it; None: a gap.

    Where images overlap, a shard was split, merged or moved in between. The greater group id is later.
    """
    waiting = sorted(
        (image for image in images if image.namespace == namespace), key=lambda i: i.start, reverse=True
    )
    cuts = sorted({bound for image in waiting for bound in (image.start, image.end)} | {b""})
    begun: list[tuple[int, Image]] = []
    found: list[tuple[KeyRange, Image | None]] = []
    for start, end in itertools.pairwise((*cuts, b"")):
        while waiting and waiting[-1].start == start:
            heapq.heappush(begun, (-waiting[-1].group, waiting.pop()))
        while begun and b"" < begun[0][1].end <= start:
            heapq.heappop(begun)
        image = begun[0][1] if begun else None
        first = found.pop()[0].start if found and found[-1][1] is image else start
        found.append((KeyRange(first, end), image))
    return found


class Manifest(NamedTuple):
    """See the module docstring. partial: it has only some namespaces of its cluster."""

    created_ms: int
    version: str
    partial: bool
    catalog: pb.Catalog
    images: tuple[Image, ...]

    @property
    def namespaces(self) -> list[str]:
        return [namespace.name for namespace in self.catalog.namespaces]

    def encode(self) -> bytes:
        """JSON with a checksum of its own."""
        document = self._asdict() | {
            "format": FORMAT,
            "catalog": json_format.MessageToDict(self.catalog, preserving_proto_field_name=True),
            "images": [i._asdict() | {"start": i.start.hex(), "end": i.end.hex()} for i in self.images],
        }
        return json.dumps(document | {"sha256": _digest(document)}, indent=1, sort_keys=True).encode() + b"\n"

    @classmethod
    def decode(cls, data: bytes) -> Manifest:
        """Raises ValueError with the end of a sentence about the file."""
        try:
            document = json.loads(data)
            is_newer, is_whole = document["format"] > FORMAT, document.pop("sha256") == _digest(document)
            found = cls._of(document) if is_whole and not is_newer else None
        except (ValueError, KeyError, TypeError, RecursionError, json_format.ParseError):
            raise ValueError("is cut, damaged, or not that of a Holdfast backup") from None
        if found is None:
            raise ValueError(
                "needs a newer version of Holdfast" if is_newer else "was changed: its checksum differs"
            )
        for name in found.namespaces:
            if any(image is None for _, image in pieces(found.images, name)):
                raise ValueError(f"has a gap in namespace {name}")
        return found

    @classmethod
    def _of(cls, document: dict[str, Any]) -> Manifest:
        images = (Image(**i | {k: bytes.fromhex(i[k]) for k in ("start", "end")}) for i in document["images"])
        catalog = json_format.ParseDict(document["catalog"], pb.Catalog(), ignore_unknown_fields=True)
        return cls(document["created_ms"], document["version"], document["partial"], catalog, tuple(images))


def _digest(document: dict[str, Any]) -> str:
    return hashlib.sha256(json.dumps(document, sort_keys=True).encode()).hexdigest()
