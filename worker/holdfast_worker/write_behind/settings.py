"""What a write-behind job keeps in the cluster: its settings, and its saved state."""

from __future__ import annotations

import secrets
import zlib
from typing import Final, Literal
from urllib.parse import quote_from_bytes, unquote_to_bytes

import msgspec

from holdfast_worker.write_behind.mapping import Mapping

KIND: Final = "write-behind"
FORMAT: Final = 2
"""The format of jobs with settings that a worker of 0.3.0 would ignore."""
MARKS_LEVEL: Final = 5
"""The feature level from which changes have marks."""
Revisions = tuple[tuple[bytes, int | None], ...]
"""Where each range begins, and its revision. None: it is not known."""
Winner = Literal["cache", "database"]


def new_term() -> str:
    return secrets.token_hex(8)


def prefix_text(prefix: bytes) -> str:
    """Any bytes as text for JSON, which people can read if they are ASCII."""
    return quote_from_bytes(prefix, safe="/:")


class Past(msgspec.Struct, frozen=True):
    """The queue that the table has last followed, as in `Settings` and `State` then. 0: not known."""

    incarnation: int = 0
    consumer_id: int = 0
    position: int = 0
    restored: Revisions = ()


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """`Job.settings`.

    Attributes:
        prefix: see `prefix_text`.
        consumer_id: with `incarnation`, names the queue that has every change since the term began.
        copy: what happens to keys that are only copied. "careful": those with a time to live may be fills of
            `Cached`, so they replace no row.
        copy_number: to which a worker of 0.3.0 raises that of the consumer.
        queue_bytes: for a new consumer after a restore.
        term: new when the job is created, and whenever an operator has decided which side is right.
        is_new: the term is the job's first.
        begins_empty: the prefix had no key when the term began.
        takes_over: the term may begin although the table belongs to a job of another cluster.
        may_be_clone: the job comes from a backup, and its original may still exist.
        past: the term begins with a comparison of keys and rows. A first term decides that by the position.
        unclear: the side that wins where the comparison cannot decide. None: the job stops.
        restored: the revisions of the images in the backup. `holdfast restore` adds it.
    """

    mapping: Mapping
    prefix: str
    consumer_id: int
    incarnation: int
    copy: Literal["none", "careful", "overwrite"] = "none"
    copy_number: int = 0
    queue_bytes: int | None = None
    creates_table: bool = False
    term: str = msgspec.field(default_factory=new_term)
    is_new: bool = False
    begins_empty: bool = False
    takes_over: bool = False
    may_be_clone: bool = False
    past: Past | None = None
    unclear: Winner | None = None
    restored: Revisions = ()

    @property
    def layout(self) -> int:
        """Changes if the same keys would give other rows. Never 0."""
        mapping = self.mapping
        sources = sorted((each.column, each.path) for each in mapping.sources)
        return 1 + zlib.crc32(msgspec.json.encode((sources, mapping.keeps_prefix, mapping.devices)))

    @property
    def prefix_bytes(self) -> bytes:
        return unquote_to_bytes(self.prefix)

    @property
    def options(self) -> dict[str, object]:
        """What the job's creator has chosen, by the names of the command's options."""
        mapping = self.mapping
        fields = {each.column: ".".join(each.path) for each in mapping.sources}
        chosen = {
            "prefix": self.prefix,
            "table": mapping.label,
            "key": [each.column for each in mapping.keys],
            "value": next((column for column, field in fields.items() if not field), ""),
            "column": [
                name if name == field else f"{name}={field}" for name, field in fields.items() if field
            ],
            "keep-prefix": mapping.keeps_prefix,
            "devices": mapping.devices,
            "update-only": mapping.only_updates,
            "accept": mapping.accepts,
            "queue-size": self.queue_bytes,
        }
        return {name: value for name, value in chosen.items() if value}


class State(msgspec.Struct, kw_only=True):
    """`Run.state`, of one term.

    Attributes:
        position: the database has reached it. Saved before its changes are confirmed.
        copied: about how many keys the copy has passed.
        whole: the `Settings.layout` in which the table has had all keys. 0: it may lack some.
        compares: the comparison, or its copy, has not ended.
        unclear: the keys for which it has stopped the job, as text, with the reasons.
        is_clear: it has once found none, and has deleted the older keys.
        newer: how many keys it has found to store.
        older: how many it has deleted.
    """

    term: str = ""
    position: int = 0
    copied: int = 0
    is_copying: bool = False
    whole: int = 0
    compares: bool = False
    unclear: dict[str, str] = {}
    is_clear: bool = False
    newer: int = 0
    older: int = 0
