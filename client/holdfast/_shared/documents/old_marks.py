"""The one reader of the marks in which standing rollouts kept their defaults up to 0.7.0."""

from __future__ import annotations

from holdfast._shared.documents.marks import Marked


def is_due(document: Marked) -> bool:
    """Returns whether the document has old marks, and may be converted."""
    return document.groups.is_adopted and any(mark.standing for mark in document.record.marks[:])


def convert(document: Marked) -> None:
    """Turns the old marks into `DeviceRecord.inheritance` and trial records. It leaves `desired` alone."""
    raise NotImplementedError
