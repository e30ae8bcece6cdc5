"""The manifest of a backup, which records its catalog and which image holds each key range."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import heapq
import io
import itertools
import json
from collections.abc import Collection, Iterable, Iterator, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

from google.protobuf import json_format
from google.protobuf.message import DecodeError
from holdfast.keys import KeyRange
from holdfast.v1 import backup_pb2 as pb
from holdfast.v1.group_rules_pb2 import GroupRules

from holdfast_cli.backup.encryption import Key, NotAuthenticError

PLAIN_FORMAT, ENCRYPTED_FORMAT = 1, 2


class Image(NamedTuple):
    """A saved copy of one shard at one log index.

    Attributes:
        stamp_ms: The shard's clock at that index.
        size: The size of the image's file.
        sha256: The checksum of the image's file.
    """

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


def image_ranges(images: Iterable[Image], namespace: str) -> list[tuple[KeyRange, Image | None]]:
    """Returns a namespace's key ranges in order, each with its latest image or None for a gap.

    Images overlap if a shard was split, merged or moved during the backup. The image with the greater group
    id is the later one.
    """
    waiting = sorted(
        (image for image in images if image.namespace == namespace), key=lambda i: i.start, reverse=True
    )
    cuts = sorted({bound for image in waiting for bound in (image.start, image.end)} | {b""})
    begun: list[tuple[int, Image]] = []
    ranges: list[tuple[KeyRange, Image | None]] = []
    for start, end in itertools.pairwise((*cuts, b"")):
        while waiting and waiting[-1].start == start:
            heapq.heappush(begun, (-waiting[-1].group, waiting.pop()))
        while begun and b"" < begun[0][1].end <= start:
            heapq.heappop(begun)
        image = begun[0][1] if begun else None
        first = ranges.pop()[0].start if ranges and ranges[-1][1] is image else start
        ranges.append((KeyRange(first, end), image))
    return ranges


class Summary(NamedTuple):
    """The part of a manifest that can be read without the encryption key.

    Attributes:
        created_ms: The time of the backup, by the clock of the machine that made it.
        cluster_time_ms: The time of the backup, by the shards' clocks.
        keys: The number of keys in each namespace.
        log_indexes: The log index of each group's image.
        key_id: The id of the encryption key, or None if the backup is not encrypted.
    """

    cluster_id: str
    incarnation: int
    created_ms: int
    cluster_time_ms: int
    partial: bool
    keys: dict[str, int]
    size: int
    users: int
    rights_enabled: bool
    log_indexes: dict[str, int]
    key_id: str | None

    def keys_in(self, namespaces: Collection[str]) -> int:
        """Returns the number of keys in the given namespaces, or in all if none is given."""
        return sum(self.keys.get(name, 0) for name in namespaces or self.keys)

    @property
    def series(self) -> tuple[str, int, list[str]]:
        """The key that groups backups for retention: only backups with equal keys replace each other."""
        return self.cluster_id, self.incarnation, sorted(self.keys) if self.partial else []

    @classmethod
    def decode(cls, data: bytes) -> Summary:
        """Reads the summary from an encoded manifest.

        Raises ValueError with a message that is meant to follow the file's name.
        """
        document = _checked(data)
        with _parsing():
            if document["format"] == ENCRYPTED_FORMAT:
                return cls(*(document["summary"][name] for name in cls._fields))
        return Manifest.decode(data, None).summary(None)


class Manifest(NamedTuple):
    """The catalog and the list of images that make up a backup.

    Attributes:
        partial: Whether the backup has only some of the cluster's namespaces, or has salvaged shards.
        warnings: Messages for the operator, such as about data that no majority confirmed.
        ahead_ms: How far the clock of a shard was ahead of its node's, by group, if it was.
        skipped: The namespaces that the backup lacks because their restore was unfinished.
        groups: The groups of devices, by namespace. It lacks the namespaces of releases without groups.
    """

    created_ms: int
    version: str
    partial: bool
    catalog: pb.Catalog
    images: tuple[Image, ...]
    warnings: tuple[str, ...] = ()
    ahead_ms: Mapping[int, int] = MappingProxyType({})
    skipped: tuple[str, ...] = ()
    groups: Mapping[str, GroupRules] = MappingProxyType({})

    @property
    def namespaces(self) -> list[str]:
        return [namespace.name for namespace in self.catalog.namespaces]

    def summary(self, key: Key | None) -> Summary:
        catalog, images, keys = self.catalog, self.images, dict.fromkeys(self.namespaces, 0)
        for image in images:
            keys[image.namespace] += image.keys
        return Summary(
            cluster_id=catalog.cluster_id,
            incarnation=catalog.incarnation or 1,
            created_ms=self.created_ms,
            cluster_time_ms=max((image.stamp_ms for image in images), default=0) or self.created_ms,
            partial=self.partial,
            keys=keys,
            size=sum(image.size for image in images),
            users=sum(row.startswith("user/") for row in catalog.access),
            rights_enabled=catalog.access_enabled,
            log_indexes={str(image.group): image.log_index for image in images},
            key_id=key.id if key else None,
        )

    def encode(self, key: Key | None) -> bytes:
        """Encodes the manifest as checksummed JSON. With a key, all but the summary is encrypted."""
        document = self._asdict() | {
            "format": PLAIN_FORMAT,
            "ahead_ms": {str(group): ahead_ms for group, ahead_ms in self.ahead_ms.items()},
            "catalog": json_format.MessageToDict(self.catalog, preserving_proto_field_name=True),
            "groups": {name: _encoded(groups) for name, groups in self.groups.items()},
            "images": [i._asdict() | {"start": i.start.hex(), "end": i.end.hex()} for i in self.images],
        }
        if key is not None:
            summary = self.summary(key)._asdict()
            encryptor = key.encryptor(_canonical(summary))
            hidden = base64.b64encode(encryptor.update(_canonical(document)) + encryptor.finalize())
            document = {"format": ENCRYPTED_FORMAT, "summary": summary, "encrypted": hidden.decode()}
        return json.dumps(document | {"sha256": _digest(document)}, indent=1, sort_keys=True).encode() + b"\n"

    @classmethod
    def decode(cls, data: bytes, key: Key | None) -> Manifest:
        """Decodes a manifest and checks that its images leave no gaps.

        `key` must be the key that the summary names. Raises ValueError with a message that is meant to follow
        the file's name.
        """
        document = _checked(data)
        with _parsing():
            if key is not None:
                hidden = io.BytesIO(base64.b64decode(document["encrypted"]))
                plain = key.decrypting(hidden.read, _canonical(document["summary"]))
                document = json.loads(plain.read(len(data)))
            manifest = cls._of(document)
        for name in manifest.namespaces:
            if any(image is None for _, image in image_ranges(manifest.images, name)):
                raise ValueError(f"has a gap in namespace {name}")
        return manifest

    @classmethod
    def _of(cls, document: dict[str, Any]) -> Manifest:
        images = (Image(**i | {k: bytes.fromhex(i[k]) for k in ("start", "end")}) for i in document["images"])
        fields = _url_safe(document["catalog"], pb.Catalog.DESCRIPTOR)
        catalog = json_format.ParseDict(fields, pb.Catalog(), ignore_unknown_fields=True)
        manifest = cls(
            document["created_ms"], document["version"], document["partial"], catalog, tuple(images)
        )
        return manifest._replace(
            warnings=tuple(map(str, document.get("warnings", ()))),
            ahead_ms={int(group): int(ms) for group, ms in dict(document.get("ahead_ms", {})).items()},
            skipped=tuple(map(str, document.get("skipped", ()))),
            groups={name: _groups_of(text) for name, text in dict(document.get("groups", {})).items()},
        )


def _url_safe(fields: Any, message: Any) -> dict[str, Any]:
    """Returns a message's JSON with its bytes in the URL-safe alphabet of base64.

    protobuf writes the standard alphabet, but decodes with a function that warns of `+` and `/`, which a
    later Python will drop.
    """
    known = message.fields_by_name
    return {
        name: _url_safe_value(value, known[name]) for name, value in dict(fields).items() if name in known
    }


def _url_safe_value(value: Any, field: Any) -> Any:
    if isinstance(value, list):
        return [_url_safe_value(each, field) for each in value]
    if field.type == field.TYPE_BYTES:
        return base64.urlsafe_b64encode(base64.b64decode(value)).decode()
    if field.message_type is None:
        return value
    if field.message_type.GetOptions().map_entry:
        of_values = field.message_type.fields_by_name["value"]
        return {key: _url_safe_value(each, of_values) for key, each in dict(value).items()}
    return _url_safe(value, field.message_type)


def _encoded(groups: GroupRules) -> str:
    """Indented JSON would be several times as large, and would show secrets at a glance."""
    return base64.b64encode(groups.SerializeToString()).decode()


def _groups_of(text: str) -> GroupRules:
    return GroupRules.FromString(base64.b64decode(text))


@contextlib.contextmanager
def _parsing() -> Iterator[None]:
    try:
        yield
    except NotAuthenticError:
        raise ValueError("was changed by someone without its key") from None
    except ValueError, KeyError, TypeError, RecursionError, json_format.ParseError, DecodeError:
        raise ValueError("is truncated, damaged, or does not belong to a Holdfast backup") from None


def _checked(data: bytes) -> dict[str, Any]:
    with _parsing():
        document: dict[str, Any] = json.loads(data)
        is_newer, is_whole = (
            document["format"] > ENCRYPTED_FORMAT,
            document.pop("sha256") == _digest(document),
        )
    if is_newer or not is_whole:
        raise ValueError(
            "needs a newer version of Holdfast" if is_newer else "was changed: its checksum differs"
        )
    return document


def _canonical(document: dict[str, Any]) -> bytes:
    return json.dumps(document, sort_keys=True).encode()


def _digest(document: dict[str, Any]) -> str:
    return hashlib.sha256(_canonical(document)).hexdigest()
