"""Keeps two ordinary rollouts from giving a device one field. See docs/internals/rollouts.md#overlaps."""

from __future__ import annotations

from holdfast._shared.documents import marks, patches
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.patches import Path
from holdfast._shared.protocol.argument_types import invalid
from holdfast.errors import HoldfastError

from holdfast_node.rollouts.change import Change
from holdfast_node.rollouts.surroundings import Surroundings


def check_claims(change: Change, document: Document, around: Surroundings) -> None:
    """Raises INVALID if another active rollout holds one of the fields, or Lacking.

    A group has no claim, because an own value just covers its default.
    """
    for mark in document.record.marks[:]:
        if mark.id == change.id or mark.group or mark.standing:
            continue
        path = change.shared_path(marks.paths_of(mark))
        if path and around.is_active(mark):
            raise overlap_error(around.namespace, mark.name, path, document.device)


def overlap_error(namespace: str, other: str, path: Path, device: str) -> HoldfastError:
    return invalid(
        "overlap",
        f"rollout {other} has not ended, and also sets {patches.where(path)} of device {device!r}:"
        f" wait for it, or run `holdfast rollout abort {other} -n {namespace}`",
    )
