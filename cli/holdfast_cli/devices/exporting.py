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
from contextlib import ExitStack, contextmanager, nullcontext
from datetime import UTC, datetime
from pathlib import Path
from typing import IO, Any, Final

import click
from holdfast._shared.documents import patches
from holdfast._shared.documents.document import SECTIONS
from holdfast._shared.documents.patches import Json
from holdfast.client import Client
from holdfast.devices import Device, Section

from holdfast_cli.commands import CommandError, Options, note, print_staleness
from holdfast_cli.data.client import call_cluster
from holdfast_cli.files.devices.cells import cell_of
from holdfast_cli.files.devices.entries import AZURE_NAMES, MORE, OWN_FEATURE, shown
from holdfast_cli.files.load_progress import LoadProgress
from holdfast_cli.output import count_text, json_line, print_json, print_notes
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
    ending = Path(file.name.lower().removesuffix(".gz")).suffix if file else ""
    if ending in _NOT_WRITTEN:
        raise click.UsageError(
            f"no format ends with {ending}: use .json, .jsonl or .csv, optionally followed by .gz"
        )
    form = form or ("csv" if ending == ".csv" else "holdfast")
    count, ages_ms, has_rows = 0, set(), False

    async def selected(client: Client) -> AsyncIterator[Device]:
        nonlocal count, has_rows
        async for device in client.devices.list(
            **selection, stamps=form not in ("csv", "ditto"), on_doubt=lambda doubt: note(str(doubt))
        ):
            has_rows |= device.row_version is not None
            ages_ms.add(device.age_ms)
            progress.show(count := count + 1)
            yield device

    async def write(client: Client) -> None:
        if form == "csv":
            await _write_table(selected(client), output)
        else:
            write_json = _write_lines if ending in (".jsonl", ".ndjson") else _write_array
            await write_json((_JSON_OF[form](device) async for device in selected(client)), output)

    progress = LoadProgress(None, lambda: count, "exporting", "devices")
    try:
        with _opened(file) as output, nullcontext() if output.isatty() else progress:
            call_cluster(options, namespace, None, write)
    except OSError as error:
        if isinstance(error, BrokenPipeError):
            raise
        places = f"{file or 'standard output'}" + " or its rows in TMPDIR" * (form == "csv")
        raise CommandError(f"cannot write {places}: {error.strerror or error}") from None
    print_staleness(ages_ms)
    if has_rows and form != "holdfast":
        note(f"the format {form} has no row versions: to keep them, use --format holdfast")
    if options.is_json and file is not None:
        print_json({"devices": count})
    print_notes(options, f"exported {count_text(count, 'device')}")


@contextmanager
def _opened(file: Path | None) -> Iterator[IO[str]]:
    """Opens the file or stdout for text. A regular file gets its name only once it is complete."""
    with ExitStack() as stack:
        binary: Any = sys.stdout.buffer
        if file is not None:
            is_special = file.exists() and not file.is_file()
            binary = stack.enter_context(file.open("wb") if is_special else replacing(file.resolve()))
            if file.suffix.lower() == ".gz":
                binary = stack.enter_context(gzip.GzipFile("", "wb", 6, binary))
        text = io.TextIOWrapper(binary, "utf-8", newline="")
        stack.callback(text.detach)
        yield text


# ---- JSON ----


async def _write_array(devices: AsyncIterator[Json], output: IO[str]) -> None:
    before = "[\n"
    async for device in devices:
        output.write(before + json_line(device))
        before = ",\n"
    output.write("[]\n" if before == "[\n" else "\n]\n")


async def _write_lines(devices: AsyncIterator[Json], output: IO[str]) -> None:
    last = None
    async for device in devices:
        if last is not None:
            output.write(json_line(last | {MORE: True}) + "\n")
        last = device
    output.write(json_line(last) + "\n" if last else "[]\n")  # an empty file would look like a failed export


def _holdfast_document(device: Device) -> Json:
    sections = {name: getattr(device, name) for name in SECTIONS}
    times = {
        name: {path: stamp.time_ms for path, stamp in section.stamps.items()}
        for name, section in sections.items()
    }
    row = {} if device.row_version is None else {"row_version": device.row_version}
    return {"device": device.name, "version": device.version, **row, **sections, "times": times}


def _metadata(section: Section, stamp_of: Callable[[int], Json]) -> Json:
    metadata: Json = {}
    for path in patches.fields(section):
        if stamp := section.stamps.get(patches.pointer(path)):  # nodes of earlier releases list none
            patches.put(metadata, path, stamp_of(stamp.time_ms))
    return metadata


def _shadow(device: Device) -> Json:
    state = {name: section for name in ("desired", "reported") if (section := getattr(device, name))}
    metadata = {name: _metadata(each, lambda ms: {"timestamp": ms // 1000}) for name, each in state.items()}
    return {
        "thingName": device.name, "attributes": device.labels,
        "state": state, "metadata": metadata, "version": device.version,
    }  # fmt: skip


def _twin(device: Device) -> Json:
    def stamp(time_ms: int) -> Json:
        moment = datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")
        return {"$lastUpdated": moment.replace("+00:00", "Z")}

    for name in SECTIONS:
        if reserved := getattr(device, name).keys() & AZURE_NAMES:
            raise CommandError(f"device {shown(device.name)}: Azure reserves the name {name}/{min(reserved)}")
    properties = {}
    for name in ("desired", "reported"):
        section = getattr(device, name)
        properties[name] = {**section, "$metadata": _metadata(section, stamp), "$version": device.version}
    return {
        "deviceId": device.name,
        "version": device.version,
        "tags": device.labels,
        "properties": properties,
    }


def _thing(device: Device) -> Json:
    features: Json = {}
    for section, part in (("reported", "properties"), ("desired", "desiredProperties")):
        for name, value in getattr(device, section).items():
            if type(value) is dict and name != OWN_FEATURE:
                features.setdefault(name, {})[part] = value
            else:
                patches.put(features, (OWN_FEATURE, part, name), value)
    return {
        "thingId": device.name,
        "attributes": device.labels,
        "features": features,
        "_revision": device.version,
    }


_JSON_OF: Final[dict[str, Callable[[Device], Json]]] = {
    "holdfast": _holdfast_document,
    "aws": _shadow,
    "azure": _twin,
    "ditto": _thing,
}


# ---- tables ----


async def _write_table(devices: AsyncIterator[Device], output: IO[str]) -> None:
    """Writes the devices as CSV, buffering rows in a temporary file until all columns are known."""
    titles: set[str] = set()
    is_ascii, count = True, 0
    with tempfile.TemporaryFile("w+", encoding="utf-8") as rows:
        async for device in devices:
            row = {"device": cell_of(device.name), "version": str(device.version)}
            for name in SECTIONS:
                for path, value in patches.fields(getattr(device, name)).items():
                    row[_title(name + patches.pointer(path))] = cell_of(value)
            titles |= row.keys()
            if len(titles) > COLUMNS_MAX:
                raise CommandError(f"the devices have more than {COLUMNS_MAX} fields: choose another format")
            rows.write((line := patches.dumps(row)) + "\n")
            is_ascii, count = is_ascii and line.isascii(), count + 1
        output.write("" if is_ascii else "\ufeff")  # Excel needs the BOM to read the file as UTF-8
        fields = sorted(titles - {"device", "version"})
        writer = csv.DictWriter(output, ["device", "version", *fields, *[MORE] * bool(count)])
        writer.writeheader()
        rows.seek(0)
        for number, line in enumerate(rows, 1):
            writer.writerow(json.loads(line) | {MORE: cell_of(number < count)})


def _title(path: str) -> str:
    """Returns the column header for a path, quoted if necessary.

    Without quotes, an import would strip spaces and treat whatever follows a colon as the type.
    """
    return path if path.isprintable() and ":" not in path and not path.endswith(" ") else patches.dumps(path)
