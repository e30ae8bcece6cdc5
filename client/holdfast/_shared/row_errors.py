"""The error for a row of a file or a table that cannot be loaded, while the others can."""

from __future__ import annotations


class RowError(ValueError):
    """A row cannot be loaded. `cause` is the part of the message that all rows with this error share."""

    def __init__(self, cause: str, detail: str = "") -> None:
        super().__init__(f"{cause}: {detail}" if detail else cause)
        self.cause = cause
