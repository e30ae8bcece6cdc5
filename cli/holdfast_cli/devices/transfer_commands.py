"""The options and help pages of `holdfast device import` and `export`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from holdfast_cli.commands import Options, cluster_options, dry_run_option, namespace_option, verb
from holdfast_cli.devices import exporting, importing
from holdfast_cli.devices.selecting import selection_options
from holdfast_cli.files.devices import headers
from holdfast_cli.files.options import encoding_option, separator_option

IMPORT_EXAMPLES = """
# Look first, then import a folder of AWS shadows, each named after its thing
$ holdfast device import shadows/ -n fleet --dry-run
$ holdfast device import shadows/ -n fleet

# A spreadsheet whose columns are settings
$ holdfast device import lamps.csv --other-columns desired -n fleet

# A table of another platform
$ holdfast device import lora.csv --device-column dev_eui --other-columns labels -n fleet

# Give each device a value of its own, and keep its other settings
$ holdfast device import offsets.csv --merge --column Offset desired/offset -n fleet
"""
EXPORT_EXAMPLES = """
# All devices, for `holdfast device import`
$ holdfast device export fleet.json.gz -n fleet

# Those of one site, for a spreadsheet
$ holdfast device export oslo.csv --label site=oslo -n fleet
"""


def register(group: click.Group) -> None:
    """Adds the commands to `holdfast device`."""
    verb(group, "import", IMPORT_EXAMPLES)(import_devices)
    verb(group, "export", EXPORT_EXAMPLES)(export_devices)


def _columns(_ctx: click.Context, _parameter: click.Parameter, pairs: tuple[tuple[str, str], ...]) -> Any:
    """Checks the pairs of a column and what it holds. click calls it."""
    for name, target in pairs:
        if not headers.TARGET.fullmatch(target):
            raise click.BadParameter(
                f"{target!r} is not desired/PATH, reported/PATH, labels/NAME, version or skip. Give two"
                " words, such as --column MTU desired/net/mtu, or --device-column NAME for the devices"
            )
        if dict(pairs)[name] != target:
            raise click.BadParameter(f"the column {name!r} is given twice")
    return pairs


@click.argument(
    "paths", metavar="PATH...", nargs=-1, required=True, type=click.Path(exists=True, allow_dash=True)
)
@click.option(
    "--merge", is_flag=True,
    help="In devices that exist, set the fields that the file has and keep the others. null deletes one.",
)  # fmt: skip
@click.option(
    "--overwrite", is_flag=True,
    help="In devices that exist, replace each section that the file has, which deletes its other fields.",
)  # fmt: skip
@dry_run_option
@click.option(
    "--device-column", metavar="NAME",
    help="The column of a table that names the devices. Default: device, id, name or the like.",
)  # fmt: skip
@click.option(
    "--column", "columns", metavar="NAME FIELD", nargs=2, multiple=True, callback=_columns,
    help="What a column holds: a field such as desired/net/mtu, reported/fw:text or labels/site, or version"
    " or skip. It also imports a column that looks like a secret. May be repeated.",
)  # fmt: skip
@click.option(
    "--other-columns", "others", type=click.Choice(["desired", "reported", "labels", "skip"]),
    help="Where the columns of a table go whose names begin with no section.",
)  # fmt: skip
@click.option(
    "--decimal",
    type=click.Choice(["point", "comma"]),
    help="The decimal sign of a table. Default: detected.",
)
@separator_option
@encoding_option
@cluster_options
@namespace_option
def import_devices(
    options: Options, paths: tuple[str, ...], merge: bool, overwrite: bool, dry_run: bool,
    encoding: str | None, namespace: str, **table: Any,
) -> None:  # fmt: skip
    """Imports AWS shadows, Azure twins, Ditto things, tables and our own exports.

    PATH is a file, a folder, or - for stdin. A file has JSON, JSON Lines or CSV, and may be compressed with
    gzip. Its format is recognised. A table has the column device, and others such as desired/net/mtu,
    reported/firmware:text and labels/site.

    All files are checked first: if one device is wrong, none is imported. Versions and the times of fields
    are kept. Devices do not count as heard, and those that exist stay as they are, so it is safe to repeat.
    --merge and --overwrite change them, and first count the fields that they delete.
    """
    if merge and overwrite:
        raise click.UsageError("give --merge or --overwrite, not both")
    importing.Import(options, namespace, merge=merge, overwrite=overwrite, dry_run=dry_run).run(
        paths, encoding, headers.TableOptions(**table)
    )


@click.argument("file", required=False, type=click.Path(path_type=Path, dir_okay=False, allow_dash=True))
@click.option(
    "--format", "form", type=click.Choice(["holdfast", "csv", "aws", "azure", "ditto"]),
    help="Default: csv if FILE ends with .csv, else holdfast.",
)  # fmt: skip
@selection_options
@cluster_options
@namespace_option
def export_devices(
    options: Options, file: Path | None, form: str | None, selection: dict[str, Any], namespace: str
) -> None:
    """Writes devices to FILE, or to stdout, for `device import` or another system.

    The format holdfast has values, versions and the times of fields. JSON is an array, or JSON Lines if FILE
    ends with .jsonl. FILE is replaced when the export is complete, and compressed if it ends with .gz.
    Each document is from one moment, but not all are from the same.
    """
    exporting.export(options, namespace, None if str(file) == "-" else file, form, selection)
