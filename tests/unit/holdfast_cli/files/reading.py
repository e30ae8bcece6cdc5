"""Reads files from memory for the tests of cli/files."""

from __future__ import annotations

import io
from typing import Any

from holdfast_cli.files.opening import FileOptions, open_file
from holdfast_cli.files.rows import BadRow, Row


class Read:
    """The rows of a file, and what was reported about it."""

    def __init__(self, data: str | bytes, **asked: Any) -> None:
        self.remarks: list[str] = []
        source = io.BytesIO(data.encode() if isinstance(data, str) else data)
        self.file = open_file(
            source, FileOptions(**asked), lambda line, cause, text: self.remarks.append(text)
        )
        found = list(self.file.rows)
        self.rows = [row for row in found if isinstance(row, Row)]
        self.bad = {row.line: row.message for row in found if isinstance(row, BadRow)}

    @property
    def keys(self) -> dict[str, str]:
        """Key -> value, as text."""
        return {row.key.decode(): row.value.decode() for row in self.rows}
