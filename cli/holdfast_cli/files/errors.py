"""Errors and warnings about a file, grouped by cause so that they are not repeated for every row."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable

SHOWN_PER_CAUSE = 3


# Hints for syntax from other languages, by its first characters.
_FOREIGN = {
    ("//", "/*", "#"): "JSON has no comments",
    ("```", "~~~"): "remove the Markdown fence",
    ("---",): "this looks like YAML",
    ("'", "\u201c", "\u201d"): "text needs straight double quotes",
    ("True", "False", "None"): "write true, false or null",
}
# Explanations for the messages of Python's parser, by their first words.
_CAUSES = {
    "Unterminated string": "a double quote is never closed",
    "Illegal trailing comma": "a comma too many",
    "Extra data": "more follows the end of the value",
    "Expecting ',' delimiter": "a comma or a closing bracket is missing",
    "Expecting ':' delimiter": "a colon is missing after the name",
    "Expecting property name": "a name in double quotes is missing",
    "Expecting value": "a value is missing, or text lacks its double quotes",
    "Invalid control character": r"text has a line break or tab: close its quotes, or write \n or \t",
    "Invalid \\": r"a backslash in text must be written \\",
}


class FileError(ValueError):
    """A file or Redis server cannot be read as a whole, as opposed to a single bad row.

    The message gives the cause and, where they are known, the line and the remedy.
    """


class RowReporter:
    """Reports the first few rows with each cause, and counts the others.

    Attributes:
        counts: The number of rows with each cause.
        unit: The word that precedes a row's number in messages, such as "line".
    """

    def __init__(
        self, report: Callable[[str], None], shown: int = SHOWN_PER_CAUSE, unit: str = "line"
    ) -> None:
        self.unit = unit
        self.counts: Counter[str] = Counter()
        self._report = report
        self._shown = shown
        self._last: dict[str, int] = {}

    def __repr__(self) -> str:
        return f"<Problems {dict(self.counts)}>"

    def add(self, line: int, cause: str, text: str) -> None:
        """Records a row's error or warning, and reports it if it is among the first with this cause."""
        self.counts[cause] += 1
        self._last[cause] = line
        if self.counts[cause] <= self._shown:
            self._report(f"{self.unit} {line}: {text}")

    def finish(self) -> None:
        """Reports, for each cause of an error or warning, how many rows were not shown."""
        for cause, count in self.counts.items():
            if count > self._shown:
                more = count - self._shown
                self._report(
                    f"{more} more with the same cause, the last in {self.unit} {self._last[cause]}: {cause}"
                )


def cause_of(error: json.JSONDecodeError) -> str:
    """Explains a JSON syntax error in terms that the text's author will understand."""
    there = error.doc[error.pos : error.pos + 1]
    if not there and error.doc.strip():
        return "it ends too early"
    if "property name" in error.msg and there == "'":
        return "text needs double quotes"
    for starts, cause in _FOREIGN.items():
        if error.doc.startswith(starts, error.pos):
            return cause
    return next((cause for said, cause in _CAUSES.items() if error.msg.startswith(said)), error.msg)
