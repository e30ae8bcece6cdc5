"""Prints groups and their differences for the `holdfast group` subcommands."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

import click
from holdfast._shared.documents import patches
from holdfast._shared.text import printable

from holdfast_cli.commands import Options, note
from holdfast_cli.devices.showing import CELL_CHARS_MAX, cell, cut
from holdfast_cli.output import (
    DRY_RUN,
    Columns,
    Fields,
    count_text,
    one_line,
    print_json,
    print_rows,
    print_table,
)
from holdfast_cli.rollouts.showing import STANDS, selection_text

if TYPE_CHECKING:
    from holdfast.groups import Candidate, Difference, Group

_COLUMNS: Columns[Group] = {
    "NAME": "name",
    "PRIORITY": "priority",
    "SELECTION": lambda group: printable(_selection_text(group) or "--all"),
    "CANDIDATES": lambda group: [_candidate_name(each) for each in group.candidates],
    "VALUES": lambda group: cell(group.values),
}


def _candidate_name(candidate: Candidate) -> str:
    if candidate.aborted:
        return f"{candidate.rollout} (aborted)"
    return candidate.rollout


def _selection_text(group: Group) -> str:
    return selection_text({"prefix": group.prefix, "labels": group.labels})


def print_groups(options: Options, namespace: str, groups: Sequence[Group]) -> None:
    document = {"groups": list(map(dataclasses.asdict, groups))}
    empty = f"namespace {namespace} has no groups"
    print_rows(options, groups, _COLUMNS, dataclasses.asdict, document=document, empty=empty)


def print_group(options: Options, namespace: str, group: Group, members: int, problems: int) -> None:
    """Prints a group. `problems` is the number of members that have a problem with some default."""
    if options.is_json:
        print_json(dataclasses.asdict(group) | {"members": members, "default_problems": problems})
        return
    listing = " ".join(filter(None, (_selection_text(group), "--default-problems")))
    problems_text = "none"
    if problems:
        advice = f"see `holdfast device list {listing} -n {namespace}`"
        problems_text = f"{count_text(problems, 'device')}: {advice}"
    lines = [
        ("group", group.name),
        ("selection", _selection_text(group) or "--all"),
        ("priority", str(group.priority)),
        ("members", str(members)),
        ("problems", problems_text),
        *(("candidate", _candidate_text(namespace, each)) for each in group.candidates),
    ]
    for label, text in lines:
        click.echo(f"{label:<10} {one_line(text)}")
    _print_values(group)


def _candidate_text(namespace: str, candidate: Candidate) -> str:
    name = candidate.rollout
    if candidate.aborted:
        undo = f"holdfast rollout undo {name} -n {namespace}"
        return f"{name}, aborted: the members that had fetched it keep it until `{undo}`"
    return f"{name}, which some members are trying: see `holdfast rollout status {name} -n {namespace}`"


def print_aborted(namespace: str, groups: Sequence[Group]) -> None:
    for group in groups:
        for candidate in group.candidates:
            if candidate.aborted:
                note(f"warning: group {group.name} has the change {_candidate_text(namespace, candidate)}")


def _value_cell(fields: dict[patches.Path, Any], path: patches.Path) -> str:
    if path not in fields:
        return ""
    return cell(fields[path]) or "(removed)"


def _print_values(group: Group) -> None:
    """Prints a row for each field, with a column for the values and one for each candidate."""
    columns = [patches.fields(each) for each in (group.values, *(it.patch for it in group.candidates))]
    rows = [
        (patches.where(path), *(_value_cell(each, path) for each in columns))
        for path in sorted(set[patches.Path]().union(*columns))
    ]
    print_table(("FIELD", "VALUE", *(f"WITH {each.rollout}" for each in group.candidates)), rows)
    if any(len(patches.dumps(value)) > CELL_CHARS_MAX for each in columns for value in each.values()):
        note("long values are truncated: -o json shows them in full")


# ---- differences ----


def print_differences_as_json(differences: Sequence[Difference], unchanged: int, *, dry_run: bool) -> None:
    listed: list[Fields] = list(map(dataclasses.asdict, differences))
    print_json({"differences": listed, "unchanged": unchanged, "dry_run": dry_run})


def print_differences(differences: Sequence[Difference], unchanged: int) -> None:
    """Prints each group's fields with + for a new one, ~ for a changed one, and - for a removed one."""
    for difference in differences:
        for line in (_title(difference), *(f"    {each}" for each in _changes(difference))):
            click.echo(printable(line))
    counts = {
        "new": sum(each.before is None and each.after is not None for each in differences),
        "changed": sum(each.before is not None and each.after is not None for each in differences),
        "deleted": sum(each.after is None for each in differences),
        "unchanged": unchanged,
    }
    note("groups: " + (", ".join(f"{count} {kind}" for kind, count in counts.items() if count) or "none"))


def _title(difference: Difference) -> str:
    rollout = difference.rollout
    group = difference.after or difference.before
    if difference.after is None:
        title = f"- {difference.name}"
    elif difference.before is None:
        title = f"+ {difference.name}"
    else:
        title = f"~ {difference.name}"
    if group:
        title += f" ({_selection_text(group) or '--all'})"
    pace = "at once" if rollout.stands else f"{rollout.limit} first"
    title += f": {count_text(rollout.total, 'member')}, {pace}"
    if rollout.state != "planned":
        title += f", rollout {rollout.name}"
    return title


def _changes(difference: Difference) -> Iterator[str]:
    before = difference.before
    after = difference.after
    if after and before and after.priority != before.priority:
        yield f"priority {before.priority} -> {after.priority}"
    elif after and not before and after.priority != 0:
        yield f"priority {after.priority}"
    old, new = (patches.fields(each.values) if each else {} for each in (before, after))
    for path in sorted(old.keys() | new.keys()):
        if path not in old:
            yield f"+ {patches.where(path)}: {cell(new[path])}"
        elif path not in new:
            yield f"- {patches.where(path)}: {cell(old[path])}"
        elif not patches.is_identical(old[path], new[path]):
            yield f"~ {patches.where(path)}: {_replacement(old[path], new[path])}"


def _replacement(old: Any, new: Any) -> str:
    """Formats two values. Long ones begin shortly before the first character in which they differ."""
    texts = patches.dumps(old), patches.dumps(new)
    pairs = enumerate(zip(*texts, strict=False))
    first = next((at for at, (one, other) in pairs if one != other), min(map(len, texts)))
    if first < CELL_CHARS_MAX:
        return " -> ".join(map(cut, texts))
    start = first - CELL_CHARS_MAX // 3
    return " -> ".join("..." + cut(text[start:]) for text in texts)


def print_prospects(namespace: str, differences: Sequence[Difference], *, dry_run: bool) -> None:
    """Says what already counts, what is left to a worker, and how to take a deletion back."""
    if dry_run:
        note(DRY_RUN)
        return
    running = [each.rollout for each in differences if not each.rollout.is_settled]
    standing = sum(each.rollout.stands for each in differences)
    if any(each.stands for each in running):
        note(f"the change of {count_text(standing, 'group')} {STANDS}")
    staged = sum(not each.stands for each in running)
    if staged:
        note(f"the change of {count_text(staged, 'group')} counts once a worker has seen its stages pass")
    refused = sum(each.rollout.counts["refused"] for each in differences)
    if running:
        note(running[0].problem or f"to follow the rollouts, run `holdfast rollout status -n {namespace}`")
    elif refused:
        advice = f"see `holdfast device list --default-problems -n {namespace}`"
        note(f"some values are withheld from {count_text(refused, 'member')}: {advice}")
    elif differences and standing == len(differences):
        note("the documents of all members are up to date")
    deleted = [each for each in differences if each.after is None]
    if deleted:
        name = deleted[0].name
        rollout = deleted[0].rollout.name
        note(f"`holdfast rollout undo {rollout} -n {namespace}` brings group {name} back")
