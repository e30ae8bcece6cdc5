"""`holdfast watch`: prints changes as they happen, and can resume where an earlier watch ended."""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from holdfast.errors import HoldfastError, Reason
from holdfast.types import Event, Mark, MarkKind, WatchPoint

from holdfast_cli.commands import (
    CommandError,
    InterruptedCommandError,
    Options,
    cluster_options,
    namespace_option,
    note,
    run,
    subcommand,
)
from holdfast_cli.data.client import open_client
from holdfast_cli.data.options import warn_if_pattern
from holdfast_cli.output import bytes_field, bytes_text, parse_bytes, print_json_line
from holdfast_cli.state_files import StateFile, read_state, saving, write_state

if TYPE_CHECKING:
    from holdfast.watch import Watch

EXAMPLES = """
# Print all changes of a device until Ctrl-C
$ holdfast watch device/17/

# Print the current keys first, then the changes; as JSON, one object per line
$ holdfast watch device/17/ --snapshot -o json

# Resume where the last watch with this file ended
$ holdfast watch device/ --resume ./watch-point
"""


def register(root: click.Group) -> None:
    subcommand(root, "watch", EXAMPLES)(watch)


@click.argument("prefix", default="")
@click.option("--start", help="Instead of PREFIX: watch keys from this one onwards ...")
@click.option("--end", help="... up to, but not including, this one.")
@click.option("--snapshot", is_flag=True, help="Print the current keys first.")
@click.option(
    "--previous", is_flag=True, help="Also print the value before each change, if it is still known."
)
@click.option("--keys-only", is_flag=True, help="Do not print values.")
@click.option("--count", type=click.IntRange(min=1), help="Exit after this many events.")
@click.option(
    "--resume", "resume_file", type=StateFile(),
    help="Save the position in this file, so that a later watch of the same keys can resume from it.",
)  # fmt: skip
@namespace_option
@cluster_options
def watch(
    options: Options, prefix: str, start: str | None, end: str | None, snapshot: bool, previous: bool,
    keys_only: bool, count: int | None, resume_file: Path | None, namespace: str,
) -> None:  # fmt: skip
    """Prints changes to keys as they happen.

    Each line has the event, the revision, the key and the value. The event is PUT, DELETED, EXPIRED, EVICTED
    or TOUCHED, or SNAPSHOT for a key that --snapshot prints. Without PREFIX, all keys are watched.

    Events are ordered within a shard, but not across shards. In a hashed namespace, the watch covers all
    shards unless PREFIX lies within one unit.
    """
    if prefix and (start is not None or end is not None):
        raise click.UsageError("give either PREFIX or --start and --end")
    bounds = {"prefix": parse_bytes(prefix)} if start is None and end is None else {}
    bounds |= {name: parse_bytes(text) for name, text in (("start", start), ("end", end)) if text is not None}
    warn_if_pattern(prefix)
    of = " ".join(f"{name} {bytes_text(bound)}" for name, bound in bounds.items() if bound) or "all keys"
    keys = f"{of} in {namespace}"
    points = read_points(resume_file, keys, or_snapshot=snapshot) if resume_file is not None else ()

    async def work() -> None:
        async with (
            open_client(options, namespace, follows=True) as client,
            client.watch(
                **bounds, from_=points, or_snapshot=snapshot, with_previous=previous, keys_only=keys_only
            ) as changes,
        ):
            note(f"watching {bytes_text(parse_bytes(prefix)) if prefix else 'all keys'} ...")

            def save(file: Path, reached: tuple[WatchPoint, ...]) -> None:
                if changes.parts or not points:  # keep the file if the watch has not begun
                    has_gap = bool(snapshot or reached) and len(reached) < len(changes.parts)
                    write_points(file, reached, keys, has_gap=has_gap)

            async with saving(resume_file, lambda: changes.points, save):
                await _print_changes(options, changes, previous, count)

    with suppress(InterruptedCommandError):  # Ctrl-C is the normal end of a watch
        run(work())


async def _print_changes(options: Options, changes: Watch, with_previous: bool, count: int | None) -> None:
    seen = 0
    try:
        async for change in changes:
            _print_change(options, change, with_previous)
            # This mark ends the snapshot of one shard.
            is_end = isinstance(change, Mark) and change.kind is MarkKind.CAUGHT_UP
            if is_end and not options.is_json and len(changes.points) == len(changes.parts):
                note("end of the snapshot; changes follow")
            seen += isinstance(change, Event)
            if count is not None and seen >= count:
                return
    except HoldfastError as error:
        if error.reason is Reason.COMPACTED:
            note("the changes since then are no longer stored: --snapshot prints the current keys instead")
        raise


def _print_change(options: Options, change: Event | Mark, with_previous: bool) -> None:
    if isinstance(change, Mark):
        if options.is_json:
            print_json_line(
                {
                    "mark": change.kind.name,
                    **bytes_field("start", change.start),
                    **bytes_field("end", change.end),
                }
            )
        return
    if options.is_json:
        fields: dict[str, Any] = {"event": change.kind.name, **bytes_field("key", change.key)}
        if change.value is not None:
            fields |= bytes_field("value", change.value)
        if with_previous:
            fields |= bytes_field("previous", change.previous)
        print_json_line({**fields, "revision": change.revision, "deadline_ms": change.deadline_ms or None})
        return
    cells = [change.kind.name.ljust(8), str(change.revision), bytes_text(change.key)]
    if change.value is not None:
        cells.append(bytes_text(change.value))
    if with_previous:
        cells.append(
            "previous: " + (bytes_text(change.previous) if change.previous is not None else "not known")
        )
    click.echo("\t".join(cells))


def read_points(file: Path, keys: str, *, or_snapshot: bool = False) -> tuple[WatchPoint, ...]:
    """Reads the position of an earlier watch of the same keys, or nothing if there is no file.

    Raises CommandError if the watch cannot resume from the file.
    """
    content = read_state(file)
    if content is None:
        return ()
    try:
        document = json.loads(content)
        watched = document.get("keys", keys)  # absent in older files
        points = tuple(
            WatchPoint(
                int(p["group"]),
                int(p["revision"]),
                bytes.fromhex(p["start"]),
                bytes.fromhex(p["end"]),
                str(p.get("cluster", "")),  # absent in older files
                int(p.get("incarnation", 0)),
            )
            for p in document["points"]
        )
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise CommandError(
            f"{file} does not contain a watch position ({error}); delete it to watch from now on"
        ) from None
    if watched != keys:
        raise CommandError(f"{file} is from a watch of other keys ({watched}, not {keys}): use another file")
    if document.get("has_gap") and not or_snapshot:
        raise CommandError(
            f"{file} is from a watch that ended before it had a position in every shard, so changes would be"
            " missing: add --snapshot, or delete the file to watch from now on"
        )
    return points


def write_points(file: Path, points: Iterable[WatchPoint], keys: str, *, has_gap: bool = False) -> None:
    """Saves the resume points of a watch of `keys` to a file, or raises CommandError.

    `has_gap` says that some shard has no resume point yet.
    """
    document = {
        "keys": keys,
        **({"has_gap": True} if has_gap else {}),
        "points": [
            {
                "group": p.group,
                "revision": p.revision,
                "start": p.start.hex(),
                "end": p.end.hex(),
                "cluster": p.cluster_id,
                "incarnation": p.incarnation,
            }
            for p in points
        ],
    }
    write_state(file, json.dumps(document).encode() + b"\n")
