"""Keeps two active rollouts from giving a device the same field. See docs/internals/rollouts.md#overlaps."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast._shared.documents import marks, patches
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.marks import Mark
from holdfast._shared.documents.patches import Path
from holdfast._shared.protocol.argument_types import invalid
from holdfast.errors import HoldfastError

from holdfast_node.rollouts.change import Change
from holdfast_node.rollouts.surroundings import Surroundings


class Claims:
    """The claims of other rollouts to the fields of one change. Methods raise Lacking."""

    def __init__(self, change: Change, around: Surroundings) -> None:
        self._change, self._around = change, around

    def check_marks(self, document: Document) -> None:
        """Raises INVALID if another rollout holds one of the fields."""
        for mark in document.record.marks:
            path = self._change.shared_path(marks.paths_of(mark))
            if path and self._has_claim(document, mark):
                raise overlap_error(self._around.namespace, mark.name, path, document.device)

    def check_older_groups(self, document: Document, paths: Sequence[Path]) -> None:
        """Raises INVALID if an older group is about to give one of these fields."""
        if older := self._older_group(document, paths):
            path = older.shared_path(paths) or ()
            raise overlap_error(self._around.namespace, older.name, path, document.device)

    def unclaimed(self, document: Document, paths: list[Path]) -> list[Path]:
        """Leaves out the defaults that another group has, covered or not, or is about to give."""
        for mark in document.record.marks[:] if paths else ():
            taken = [*marks.paths_of(mark), *marks.covered_of(mark)]
            rest = [path for path in paths if not any(marks.overlap(path, each) for each in taken)]
            if mark.standing and rest != paths and self._has_claim(document, mark):
                paths = rest
        return [path for path in paths if not self._older_group(document, [path])]

    def _has_claim(self, document: Document, mark: Mark) -> bool:
        """Returns whether a mark is that of another active rollout, unless the device is moving from it."""
        if mark.id == self._change.id or (other := self._around.active(mark)) is None:
            return False
        is_between_groups = mark.standing and self._change.plan.standing
        return not is_between_groups or other.selects(document)

    def _older_group(self, document: Document, paths: Sequence[Path]) -> Change | None:
        older = self._around.older_rivals_of(document, self._change)
        return next((each for each in older if each.shared_path(paths)), None)


def overlap_error(namespace: str, other: str, path: Path, device: str) -> HoldfastError:
    return invalid(
        "overlap",
        f"rollout {other} has not ended, and also sets {patches.where(path)} of device {device!r}:"
        f" wait for it, or run `holdfast rollout abort {other} -n {namespace}`",
    )
