"""Decides how an index can serve a search.

Invariant: the candidates include every document that matches, and every one that raises a doubt. So the
result is that of a scan.
"""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Mapping
from typing import Final

from holdfast._shared.documents import patches
from holdfast._shared.documents.conditions import MISSING_KIN, Condition, kin_of
from holdfast._shared.documents.patches import Path
from holdfast._shared.documents.search import VALUE_BYTES_MAX, Search
from holdfast._shared.documents.selection import Selection
from holdfast._shared.indexed_paths import PATHS_MAX, can_be_indexed, text_of
from holdfast.v1.device_record_pb2 import DeviceSearch

from holdfast_node.devices.index.counters import Counters
from holdfast_node.devices.index.shard_index import ShardIndex
from holdfast_node.devices.index.terms import (
    DELETED_ROW,
    IRREGULAR,
    LABELS_MAX,
    LONG_KIN,
    term_of,
    term_of_mark,
)

TERMS_MAX: Final = 256
"""The most terms for one condition. Each costs a lookup in every scan."""


def terms_for(index: ShardIndex, query: DeviceSearch, selection: Selection) -> set[bytes] | None:
    """Returns terms of which every candidate has one, or None if all documents are candidates."""
    of_marks = set(map(term_of_mark, query.marks))
    if len(of_marks) > TERMS_MAX:
        return None
    if query.only_marked:
        return of_marks
    choices = [{term_of(("labels", name), kin_of(value))} for name, value in selection.labels.items()]
    if not selection.takes_live:
        choices.append({DELETED_ROW})
    for condition in selection.conditions:
        kins = _kins_for(index, condition, needs_doubts=not query.rollout)
        if kins is not None and len(kins) <= TERMS_MAX:
            choices.append({term_of(condition.path, kin) for kin in kins})
    if not choices:
        return None
    return min(choices, key=index.weight) | of_marks | {IRREGULAR}


def _kins_for(index: ShardIndex, condition: Condition, *, needs_doubts: bool) -> set[str] | None:
    """Returns the `kin_of` all values that a condition cannot rule out, if the index lists them."""

    def is_candidate(value: object) -> bool:
        holds, doubt = condition.judge(value)
        return holds or bool(doubt and needs_doubts)

    path = condition.path
    if path not in index.paths:  # then the documents that lack the field are not listed
        is_label = path[0] == "labels" and len(path) == 2
        if not is_label or (is_candidate(None) and not index.counters.is_in_all(path)):
            return None
    kins = condition.kins()
    if kins is not None:
        if is_candidate(None):
            return kins
        return kins - {MISSING_KIN}
    counts = index.counters.values(path)
    if counts is None:
        return None
    kins = {kin_of(value) for value in map(patches.loads, counts) if is_candidate(value)}
    if index.counters.long_values(path):
        kins.add(LONG_KIN)
    return kins


def counts_for(index: ShardIndex, search: Search) -> Mapping[str, int] | None:
    """Returns the argument for `Search.tally_of`, if the counters know all that the search reads."""
    selection = search.selection
    paths = _paths_of(search)
    if index.unbuilt is not None or not selection.is_by_values or len(paths) > 1:
        return None
    if selection.takes_deleted:
        if selection.takes_live:
            return _counts_in(index.counters, paths)
        return _counts_in(index.deleted_counters, paths)
    of_all = _counts_in(index.counters, paths)
    of_deleted = _counts_in(index.deleted_counters, paths)
    if of_all is None or of_deleted is None:
        return None
    return Counter(of_all) - Counter(of_deleted)


def _counts_in(counters: Counters, paths: list[Path]) -> Mapping[str, int] | None:
    assert len(paths) <= 1, "the counters know each field only by itself"
    if not paths:
        return {"null": counters.devices}
    if counters.irregular or counters.long_values(paths[0]):
        return None
    return counters.values(paths[0])


def advice_for(index: ShardIndex, search: Search, namespace: str) -> str:
    """Returns why an index that is complete has not narrowed a search, and what would help."""
    assert index.unbuilt is None, "the index is complete"
    obstacle = _obstacle_to_counting(index.counters, search)
    if obstacle:
        return obstacle
    conditions = search.selection.conditions
    helpful = [each.path for each in conditions] or search.by[: len(search.by) == 1]
    unnamed = [path for path in helpful if can_be_indexed(path) and path not in index.paths]
    if not unnamed and any(each.path in index.paths for each in conditions):
        return "the indexed path has too many values for this condition. Use = or `in`, or add a label"
    if not unnamed or (unnamed[0][0] == "labels" and not conditions):
        return "no index serves this query. Narrow it with a label, or with a condition on an indexed path"
    wanted = text_of(unnamed[0])
    if len(index.paths) >= PATHS_MAX:
        return f"{wanted} is not indexed. It would have to replace one of the {PATHS_MAX} paths that are"
    options = " ".join(f"--index {shlex.quote(each)}" for each in (*map(text_of, index.paths), wanted))
    return f"{wanted} is not indexed. Run `holdfast namespace set {namespace} {options}`"


def _obstacle_to_counting(counters: Counters, search: Search) -> str:
    """Returns which documents keep the counters from answering a count by one field, if any do."""
    if search.selection.conditions or not search.selection.is_by_values or len(search.by) != 1:
        return ""
    (path,) = search.by
    if counters.values(path) is None:
        return ""
    if counters.long_values(path):
        return (
            f"a device has a value of more than {VALUE_BYTES_MAX} bytes at {text_of(path)}, which the index"
            " cannot count. The count's doubts name it. Shorten that value"
        )
    if counters.irregular:
        return (
            f"a device has more than {LABELS_MAX} labels, or a damaged document, which the index cannot"
            " count. Remove some of its labels, or delete the damaged document"
        )
    return ""


def _paths_of(search: Search) -> list[Path]:
    selection = search.selection
    labels = (("labels", name) for name in selection.labels)
    return [*{*search.by, *labels, *(each.path for each in selection.conditions)}]
