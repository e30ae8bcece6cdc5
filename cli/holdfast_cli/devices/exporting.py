"""Writes devices in the formats that an import reads.

Invariant: an import notices if an export was cut off, at any byte.
"""

from __future__ import annotations

import csv
import gzip
import io
import json
import sys
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, aclosing, contextmanager, nullcontext
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import IO, Any, Final

import click
from holdfast._shared.documents import patches
from holdfast._shared.documents.document import SECTIONS
from holdfast._shared.documents.exporting import INHERITANCE
from holdfast._shared.documents.patches import Json
from holdfast._shared.documents.selection import selection_of
from holdfast.client import Client

from holdfast_cli.bulk.pipeline import patient
from holdfast_cli.bulk.shard_reading import ShardReader
from holdfast_cli.commands import CommandError, Options, note, print_staleness
from holdfast_cli.data.client import call_cluster
from holdfast_cli.devices.carried_groups import ExportedGroups
from holdfast_cli.files.devices.cells import cell_of
from holdfast_cli.files.devices.entries import AZURE_NAMES, GROUPS, MORE, OWN_FEATURE, PARTIAL, shown
from holdfast_cli.files.load_progress import LoadProgress
from holdfast_cli.output import count_text, escaped_json, print_json, print_notes
from holdfast_cli.safe_files import replacing

COLUMNS_MAX: Final = 16_384  # the column limit of a spreadsheet
_NOT_WRITTEN: Final = (
    ".tsv",
    ".xls",
    ".xlsx",
    ".ods",
    ".yaml",
    ".yml",
    ".xml",
    ".zip",
    ".tar",
    ".tgz",
    ".zst",
)


def export(
    options: Options, namespace: str, file: Path | None, form: str | None, selection: dict[str, Any]
) -> None:
    """Writes the selected devices to a file or to stdout, and raises CommandError on failure."""
    ending = _ending_of(file)
    form = form or _form_for(ending)
    count = 0
    ages_ms = set()
    has_rows = False
    titles = set[str]()
    chosen = selection_of(**selection)
    groups = ExportedGroups(namespace)

    def render(page: Any) -> list[str]:
        nonlocal count, has_rows
        lines: list[str] = page.exported[:]  # the nodes write our own format
        groups.add(lines)
        if form != "holdfast":
            devices = [*map(patches.loads, lines)]
            has_rows |= any("row_version" in each for each in devices)
            line_of = partial(_table_line, titles) if form == "csv" else _LINE_OF[form]
            lines = [*map(line_of, devices)]
        if lines:
            ages_ms.add(page.age_ms)
        count += len(lines)
        progress.show(count)
        return lines if form == "csv" else [*map(escaped_json, lines)]

    async def write(client: Client) -> None:
        reader = ShardReader(client, chosen, render, with_fields=False, as_export=True)
        if form == "holdfast":
            await groups.read(client, is_selection=chosen.ByteSize() > 0)
        with patient(client, options):
            async with aclosing(reader.lines()) as pages:
                if form == "csv":
                    await _write_table(pages, titles, output)
                else:
                    await _write_json(pages, groups, output, as_lines=ending in (".jsonl", ".ndjson"))

    progress = LoadProgress(None, lambda: count, "exporting", "devices")
    try:
        with _opened(file) as output, nullcontext() if output.isatty() else progress:
            call_cluster(options, namespace, None, write)
    except BrokenPipeError:
        raise
    except OSError as error:
        raise _write_error(error, file, form) from None
    print_staleness(ages_ms)
    if has_rows:
        note(f"the format {form} has no row versions: to keep them, use --format holdfast")
    groups.warn(count)
    _print_count(options, count, is_to_file=file is not None)


def _print_count(options: Options, count: int, *, is_to_file: bool) -> None:
    if options.is_json and is_to_file:
        print_json({"devices": count})
    print_notes(options, f"exported {count_text(count, 'device')}")


def _form_for(ending: str) -> str:
    return "csv" if ending == ".csv" else "holdfast"


def _write_error(error: OSError, file: Path | None, form: str) -> CommandError:
    target = str(file or "standard output")
    if form == "csv":
        target += " or its rows in TMPDIR"
    return CommandError(f"cannot write {target}: {error.strerror or error}")


def _ending_of(file: Path | None) -> str:
    ending = Path(file.name.lower().removesuffix(".gz")).suffix if file else ""
    if ending in _NOT_WRITTEN:
        raise click.UsageError(
            f"no format ends with {ending}: use .json, .jsonl or .csv, optionally followed by .gz"
        )
    return ending


@contextmanager
def _opened(file: Path | None) -> Iterator[IO[str]]:
    """Opens the file or stdout for text. A regular file gets its name only once it is complete."""
    with ExitStack() as stack:
        binary: Any = sys.stdout.buffer
        if file is not None:
            is_special = file.exists() and not file.is_file()
            opened = file.open("wb") if is_special else replacing(file.resolve())
            binary = stack.enter_context(opened)
            if file.suffix.lower() == ".gz":
                binary = stack.enter_context(gzip.GzipFile("", "wb", 6, binary))
        text = io.TextIOWrapper(binary, "utf-8", newline="")
        stack.callback(text.detach)
        yield text


# ---- JSON ----


async def _write_json(
    pages: AsyncIterator[list[str]], groups: ExportedGroups, output: IO[str], *, as_lines: bool
) -> None:
    """Writes an array or lines. The last device carries the groups, so that every element is a device."""
    last: list[str] = []
    ending = f', "{MORE}": true}}\n' if as_lines else "},\n"
    async for lines in pages:
        if not (last or as_lines):
            output.write("[\n")
        *others, newest = last + lines
        output.write("".join([line[:-1] + ending for line in others]))
        last = [newest]
    if not last:
        output.write("[]\n")  # an empty file would look like a failed export
        return
    output.write(last[0][:-1])
    exported = groups.exported()
    if exported:
        output.write(f', "{GROUPS}": {escaped_json(json.dumps(exported, ensure_ascii=False))}')
    output.write("}\n")
    if not as_lines:
        output.write("]\n")


def _metadata(device: Json, section: str, stamp_of: Callable[[int], Json]) -> Json:
    metadata: Json = {}
    for path in patches.fields(device[section]):
        patches.put(metadata, path, stamp_of(device["times"][section][patches.pointer(path)]))
    return metadata


def _shadow(device: Json) -> Json:
    state = {name: device[name] for name in ("desired", "reported") if device[name]}
    metadata = {name: _metadata(device, name, lambda ms: {"timestamp": ms // 1000}) for name in state}
    return {
        "thingName": device["device"], "attributes": device["labels"],
        "state": state, "metadata": metadata, "version": device["version"],
    }  # fmt: skip


def _twin(device: Json) -> Json:
    def stamp(time_ms: int) -> Json:
        moment = datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")
        return {"$lastUpdated": moment.replace("+00:00", "Z")}

    for name in SECTIONS:
        reserved = device[name].keys() & AZURE_NAMES
        if reserved:
            field = f"{name}/{min(reserved)}"
            raise CommandError(f"device {shown(device['device'])}: Azure reserves the name {field}")
    properties = {
        name: {**device[name], "$metadata": _metadata(device, name, stamp), "$version": device["version"]}
        for name in ("desired", "reported")
    }
    return {
        "deviceId": device["device"],
        "version": device["version"],
        "tags": device["labels"],
        "properties": properties,
    }


def _thing(device: Json) -> Json:
    features: Json = {}
    for section, part in (("reported", "properties"), ("desired", "desiredProperties")):
        for name, value in device[section].items():
            if type(value) is dict and name != OWN_FEATURE:
                features.setdefault(name, {})[part] = value
            else:
                patches.put(features, (OWN_FEATURE, part, name), value)
    return {
        "thingId": device["device"],
        "attributes": device["labels"],
        "features": features,
        "_revision": device["version"],
    }


def _marks(device: Json) -> Json:
    """Returns the fields that every format has, although other systems do not know them."""
    return {name: device[name] for name in (PARTIAL, INHERITANCE) if name in device}


def _line_by(convert: Callable[[Json], Json]) -> Callable[[Json], str]:
    return lambda device: json.dumps(convert(device) | _marks(device), ensure_ascii=False)


_LINE_OF: Final[dict[str, Callable[[Json], str]]] = {
    "aws": _line_by(_shadow),
    "azure": _line_by(_twin),
    "ditto": _line_by(_thing),
}


# ---- tables ----


def _table_line(titles: set[str], device: Json) -> str:
    """Returns the cells of a device as JSON, and adds their columns to `titles`."""
    row = {"device": cell_of(device["device"]), "version": str(device["version"])}
    for name in SECTIONS:
        for path, value in patches.fields(device[name]).items():
            row[_title(name + patches.pointer(path))] = cell_of(value)
    row |= {name: cell_of(value) for name, value in _marks(device).items()}
    titles.update(row)
    if len(titles) > COLUMNS_MAX:
        raise CommandError(f"the devices have more than {COLUMNS_MAX} fields: choose another format")
    return patches.dumps(row)


async def _write_table(pages: AsyncIterator[list[str]], titles: set[str], output: IO[str]) -> None:
    """Writes the devices as CSV, buffering rows in a temporary file until all columns are known."""
    is_ascii = True
    count = 0
    with tempfile.TemporaryFile("w+", encoding="utf-8") as rows:
        async for lines in pages:
            text = "\n".join(lines) + "\n"
            rows.write(text)
            is_ascii = is_ascii and text.isascii()
            count += len(lines)
        if not is_ascii:
            output.write("\ufeff")  # Excel needs the BOM to read the file as UTF-8
        columns = ["device", "version", *sorted(titles - {"device", "version"})]
        if count:
            columns.append(MORE)
        writer = csv.DictWriter(output, columns)
        writer.writeheader()
        rows.seek(0)
        for number, line in enumerate(rows, 1):
            writer.writerow(json.loads(line) | {MORE: cell_of(number < count)})


def _title(path: str) -> str:
    """Returns the column header for a path, quoted if necessary.

    Without quotes, an import would strip spaces and treat whatever follows a colon as the type.
    """
    if path.isprintable() and ":" not in path and not path.endswith(" "):
        return path
    return patches.dumps(path)
