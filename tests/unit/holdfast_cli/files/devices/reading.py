"""Reads files of devices as an import does."""

from __future__ import annotations

from holdfast_cli.files.devices.headers import TableOptions
from holdfast_cli.files.devices.sources import Mistake, Sources


def read(path, **table):
    """The entries, the mistakes with their places, and the remarks."""
    remarks, entries, mistakes = [], [], []
    sources = Sources([str(path)], None, TableOptions(**table), remarks.append)
    for each in sources:
        if isinstance(each, Mistake):
            mistakes.append(f"{sources.place}: {each.text}")
        else:
            entries.append(each)
    return entries, "\n".join(mistakes), remarks
