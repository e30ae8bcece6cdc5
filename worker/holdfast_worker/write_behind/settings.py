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
"""The `Job.format` of a job that is created or changed. Stored jobs may have a lower one."""
CHOICE_FORMAT: Final = 3
"""That of a job with `Settings.needs_choice`. Workers of 0.7.0, which would skip the keys, leave it alone."""
Revisions = tuple[tuple[bytes, int | None], ...]
"""The start of each range, with its revision or None if that is unknown."""
Winner = Literal["cache", "database"]


def new_term() -> str:
    return secrets.token_hex(8)


def prefix_text(prefix: bytes) -> str:
    """Percent-encodes a prefix, so that any bytes fit into JSON and ASCII stays readable."""
    return quote_from_bytes(prefix, safe="/:")


class Past(msgspec.Struct, frozen=True):
    """Identifies the queue that last fed the table, with the job's settings and state at that time.

    A value of 0 means "unknown".
    """

    incarnation: int = 0
    consumer_id: int = 0
    position: int = 0
    restored: Revisions = ()


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a write-behind job, as stored in `Job.settings`.

    Attributes:
        prefix: The key prefix, encoded by `prefix_text`.
        consumer_id: Together with `incarnation`, identifies the queue that has every change since the term
            began.
        copy: What happens to keys that are only copied. With "careful", keys with a time to live replace no
            row, because they may be fills of `Cached`.
        queue_bytes: The queue size for a new consumer after a restore.
        term: A random id that is new when the job is created, and whenever an operator has decided which side
            is right.
        is_new: Whether this is the job's first term.
        begins_empty: Whether the prefix had no keys when the term began.
        may_skip: Whether the first term may begin without the keys that exist: there are none, or its creator
            has said so. 0.7.0 did not ask, so its jobs may.
        takes_over: Whether the term may begin although the table belongs to a job of another cluster.
        may_be_clone: Whether the job comes from a backup, so that its original may still exist.
        past: If set, the term begins with a comparison of keys and rows. A first term decides that from the
            position row.
        unclear: The side that wins where the comparison cannot decide, or None to stop the job.
        restored: The revisions of the images in the backup, which `holdfast restore` adds.
    """

    mapping: Mapping
    prefix: str
    consumer_id: int
    incarnation: int
    copy: Literal["none", "careful", "overwrite"] = "none"
    queue_bytes: int | None = None
    creates_table: bool = False
    term: str = msgspec.field(default_factory=new_term)
    is_new: bool = False
    begins_empty: bool = False
    may_skip: bool = True
    takes_over: bool = False
    may_be_clone: bool = False
    past: Past | None = None
    unclear: Winner | None = None
    restored: Revisions = ()

    @property
    def needs_choice(self) -> bool:
        """Whether the first term has found keys, and nobody has said whether to store them."""
        return self.is_new and not self.may_skip

    @property
    def layout(self) -> int:
        """A non-zero hash of the mapping, which changes if the same keys would give other rows."""
        mapping = self.mapping
        sources = sorted((each.column, each.path) for each in mapping.sources)
        return 1 + zlib.crc32(msgspec.json.encode((sources, mapping.keeps_prefix, mapping.devices)))

    @property
    def prefix_bytes(self) -> bytes:
        return unquote_to_bytes(self.prefix)

    @property
    def options(self) -> dict[str, object]:
        """The settings that the job's creator chose, keyed by the names of the command-line options."""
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
    """The state that the job saves in `Run.state` during one term.

    Attributes:
        position: A position that the database has reached. It is saved before its changes are confirmed.
        copied: Roughly how many keys the copy has passed.
        whole: The `Settings.layout` in which the table has received all keys, or 0 if it may lack some.
        compares: Whether the comparison, or its copy, is still unfinished.
        unclear: The keys for which the comparison has stopped the job, as text, with the reasons.
        is_clear: Whether a comparison has found no unclear key, and has deleted the older keys.
        newer: The number of keys that the comparison has found to store.
        older: The number of keys that the comparison has deleted.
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
