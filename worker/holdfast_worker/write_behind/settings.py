"""What a write-behind job keeps in the cluster: its settings, and its saved state."""

from __future__ import annotations

import secrets
from typing import Final, Literal
from urllib.parse import quote_from_bytes, unquote_to_bytes

import msgspec

from holdfast_worker.write_behind.mapping import Mapping

KIND: Final = "write-behind"


def new_term() -> str:
    return secrets.token_hex(8)


def prefix_text(prefix: bytes) -> str:
    """Any bytes as text for JSON, which people can read if they are ASCII."""
    return quote_from_bytes(prefix, safe="/:")


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """`Job.settings`.

    Attributes:
        prefix: see `prefix_text`.
        consumer_id: with `incarnation`, names the queue that has every change since the term began.
        copy: what happens to keys that are only copied. "careful": those with a time to live may be fills of
            `Cached`, so they replace no row.
        copy_number: that of the consumer, which the job raises when it has claimed the table.
        queue_bytes: for a new consumer after a restore.
        term: new when the job is created, and whenever an operator has said which side is right.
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

    @property
    def prefix_bytes(self) -> bytes:
        return unquote_to_bytes(self.prefix)


class State(msgspec.Struct, kw_only=True):
    """`Run.state`, of one term.

    Attributes:
        position: the database has reached it. Saved before its changes are confirmed.
        copied: about how many keys the copy has passed.
    """

    term: str = ""
    position: int = 0
    copied: int = 0
    is_copying: bool = False
