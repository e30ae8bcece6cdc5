"""What commands print to stdout: aligned tables for people, stable JSON for programs.

Keys and values are bytes. People see the text, or `base64:...` if it is not printable, and can type the same
form. In JSON the field is `key` if the bytes are UTF-8, otherwise `key_b64`; the same holds for values.
"""

from __future__ import annotations

import base64
import binascii
import json
import re
from collections.abc import Callable, Iterable, Mapping, MutableSequence, Sequence
from typing import TYPE_CHECKING, Any

import click
from holdfast._shared.status.overview import enum_word
from holdfast._shared.text import BASE64 as BASE64  # noqa: PLC0414 - commands import it here
from holdfast._shared.text import age_text as age_text  # noqa: PLC0414 - commands import it here
from holdfast._shared.text import bytes_text as bytes_text  # noqa: PLC0414 - commands import it here
from holdfast._shared.text import count_text as count_text  # noqa: PLC0414 - commands import it here
from holdfast._shared.text import one_line as one_line  # noqa: PLC0414 - commands import it here
from holdfast._shared.text import range_text as range_text  # noqa: PLC0414 - commands import it here
from holdfast._shared.text import size_text as size_text  # noqa: PLC0414 - commands import it here
from holdfast._shared.text import text_of as text_of  # noqa: PLC0414 - commands import it here
from holdfast._shared.text import time_text as time_text  # noqa: PLC0414 - commands import it here

from holdfast_cli.commands import Options, note

if TYPE_CHECKING:
    from holdfast.shardmap import Shard
    from holdfast.types import Served

type Fields = dict[str, Any]
"""An object of the JSON output."""
type Columns[Item] = Mapping[str, str | tuple[str, Callable[[Any], object]] | Callable[[Item], object]]
"""The columns of a table, by heading.

Each cell comes from a JSON field, from a field with a function that formats it unless it is null, or from a
function of the item.
"""

DRY_RUN = "dry run: nothing was changed"

# Matches control characters other than TAB and line endings, Unicode line separators, and marks that reverse
# the direction of text.
_CONTROLS = re.compile("[\0-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u2028\u2029\u202a-\u202e\u2066-\u2069]|\r(?!\n)")

# ---- bytes -------------------------------------------------------------------------


def parse_bytes(text: str) -> bytes:
    """Parses an argument given as text or `base64:...`, or raises click.BadParameter."""
    raw = text.encode(errors="surrogateescape")  # an argument that is not UTF-8 keeps its bytes
    if not text.startswith(BASE64):
        return raw
    try:
        return base64.b64decode(text.removeprefix(BASE64), validate=True)
    except (binascii.Error, ValueError) as error:
        itself = BASE64 + base64.b64encode(raw).decode()
        raise click.BadParameter(
            f"{text!r} is not base64: {error}. To write this text itself: {itself}"
        ) from None


def is_unsafe_for_terminal(data: bytes) -> bool:
    """Returns whether printing the data could control a terminal, such as by moving its cursor."""
    text = text_of(data)
    return text is None or _CONTROLS.search(text) is not None


def bytes_field(name: str, data: bytes | None) -> Fields:
    """Encodes bytes as the JSON field `name`, or as `name`_b64 if they are not UTF-8."""
    if data is None:
        return {name: None}
    text = text_of(data)
    return {name: text} if text is not None else {f"{name}_b64": base64.b64encode(data).decode()}


# ---- reads and shards --------------------------------------------------------------


def served_fields(served: Served | None) -> Fields:
    """Returns the JSON fields of every read: its level, the serving node, and its freshness."""
    if served is None:
        return {"level": None, "served_by": None, "applied_index": None, "age_ms": None, "by_lease": None}
    return {
        "level": served.level.name,
        "served_by": served.node,
        "applied_index": served.applied_index,
        "age_ms": served.age_ms,
        "by_lease": served.by_lease,
    }


def served_text(served: Served | None) -> str:
    """Describes a read's level, the node that served it, and its freshness."""
    if served is None:
        return "node not known"
    age = "age not known" if served.age_ms is None else f"age {served.age_ms} ms"
    proof = " by a lease" if served.by_lease else ""
    return f"{served.level.name}{proof} from node {served.node}, index {served.applied_index}, {age}"


def shard_fields(shard: Shard) -> Fields:
    """Returns the JSON fields of a shard. The bounds of a hashed shard are in hex."""
    start, end = shard.range
    if shard.units is None:
        bounds = bytes_field("start", start) | bytes_field("end", end)
    else:
        bounds = {"start": start.hex(), "end": end.hex()}
    return {
        "shard": shard.group,
        "namespace": namespace_text(shard.namespace),
        **bounds,
        "hashed": shard.units is not None,
        "epoch": shard.epoch,
        "group": shard.group,
        "leader": shard.leader or None,
        "replicas": [replica.node for replica in shard.replicas],
    }


def namespace_text(namespace: str) -> str:
    """Returns the namespace's name, or "(placement)" for the placement group, which has none."""
    return namespace or "(placement)"


# ---- messages and times ------------------------------------------------------------


def json_fields(message: Any, names: str = "") -> Fields:
    """Converts a protobuf message to JSON fields.

    An enum becomes a word, and absent bytes and absent `optional` messages become null.

    Args:
        message: Any protobuf message.
        names: The fields to include, in order and separated by spaces. A name with a question mark, such as
            `pid?`, is null if the field is unset, which for a non-optional field means 0 or empty. The
            default is all fields except hashes of secrets and the text forms of keys.
    """
    known = message.DESCRIPTOR.fields_by_name
    public = (
        f.name for f in message.DESCRIPTOR.fields if f.name != "sha256" and not f.name.endswith("_text")
    )
    fields: Fields = {}
    for written in names.split() or public:
        name = written.removesuffix("?")
        field, value = known[name], getattr(message, name)
        is_set = message.HasField(name) if field.has_presence else bool(value)
        is_optional_part = field.message_type is not None and f"_{name}" in message.DESCRIPTOR.oneofs_by_name
        if not is_set and (
            written != name or is_optional_part or (field.has_presence and isinstance(value, bytes))
        ):
            fields[name] = None
        elif isinstance(value, bytes):
            fields |= bytes_field(name, value)
        elif isinstance(value, Mapping):
            fields[name] = dict(sorted(value.items()))
        elif isinstance(value, MutableSequence):  # protobuf 5 and 7 share no way to ask the field
            fields[name] = [_json_value(field, each) for each in value]
        else:
            fields[name] = _json_value(field, value)
    return fields


def _json_value(field: Any, value: Any) -> Any:
    if field.message_type is not None:
        return json_fields(value)
    return value if field.enum_type is None else enum_word(field, value)


def some_text(names: Sequence[str], count: int = 10) -> str:
    """Lists the first names, and says how many others there are."""
    listed = one_line(", ".join(names[:count]))
    if len(names) > count:
        listed += f" and {len(names) - count} more"
    return listed


# ---- printing ----------------------------------------------------------------------


def print_rows[Item](
    options: Options,
    items: Iterable[Item],
    columns: Columns[Item],
    fields: Callable[[Item], Fields] | None = None,
    *,
    document: object = None,
    empty: str | None = None,
) -> None:
    """Prints items as a JSON list or as a table.

    Args:
        options: The options that select the output format.
        items: One item for each row.
        columns: The table's columns, which may refer to the JSON fields.
        fields: Converts an item to JSON fields. By default the items already are JSON fields.
        document: The JSON to print instead of the list.
        empty: The text to print instead of a table without rows.
    """
    fields_of: Callable[[Any], Fields] = fields or dict
    rows = [(item, fields_of(item)) for item in items]
    if options.is_json:
        print_json([row for _, row in rows] if document is None else document)
    elif rows or empty is None:
        print_table(list(columns), (_cells(columns, item, row) for item, row in rows))
    else:
        print_notes(options, empty)


def _cells[Item](columns: Columns[Item], item: Item, row: Fields) -> list[object]:
    cells = []
    for cell in columns.values():
        if isinstance(cell, tuple):
            name, text = cell
            cells.append(None if row[name] is None else text(row[name]))
        else:
            cells.append(row[cell] if isinstance(cell, str) else cell(item))
    return cells


def print_result(options: Options, document: object, *sentences: str | None) -> None:
    """Prints `document` with `-o json`, and otherwise prints the sentences to stderr."""
    if options.is_json:
        print_json(document)
    print_notes(options, *sentences)


def print_line(options: Options, document: object, text: str) -> None:
    """Prints `document` with `-o json`, and otherwise prints `text` to stdout unless it is empty."""
    if options.is_json:
        print_json(document)
    elif text:
        click.echo(text)


def print_change(options: Options, fields: Fields, explanation: str, text: str, *, dry_run: bool) -> None:
    """Prints a changed object as JSON, or else the server's explanation, falling back to `text`."""
    document = {**fields, "explanation": explanation, "dry_run": dry_run}
    print_result(options, document, explanation or text, DRY_RUN * dry_run)


def warn(options: Options, *warnings: str) -> None:
    """Prints each non-empty warning to stderr, unless the output is JSON."""
    print_notes(options, *(f"warning: {text}" for text in warnings if text))


def print_notes(options: Options, *sentences: str | None) -> None:
    """Prints each non-empty sentence to stderr, unless the output is JSON.

    Use it for information that a program would find in the JSON.
    """
    for text in () if options.is_json else filter(None, sentences):
        note(text)


def print_json(document: Any) -> None:
    """Prints an indented JSON document to stdout."""
    click.echo(escaped_json(json.dumps(document, indent=2, ensure_ascii=False)))


def print_json_line(document: Mapping[str, Any]) -> None:
    """Prints one document of a stream on its own line, without buffering."""
    click.echo(json_line(document))


def json_line(document: Mapping[str, Any]) -> str:
    """Encodes a document as one line of JSON, escaping anything that could count as a line break."""
    return escaped_json(json.dumps(document, ensure_ascii=False))


def escaped_json(document: str) -> str:
    """Escapes the characters that `json` leaves in but that a terminal or line reader acts on."""
    if document.isprintable():
        return document
    return _CONTROLS.sub(lambda match: "".join(f"\\u{ord(c):04x}" for c in match[0]), document)


def print_table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Prints a table with aligned columns, showing a dash for each absent or empty value."""
    cells = [list(columns), *([_cell(value) for value in row] for row in rows)]
    widths = [max(len(row[i]) for row in cells) for i in range(len(columns))]
    for row in cells:
        padded = [text.ljust(width) for text, width in zip(row[:-1], widths[:-1], strict=True)]
        click.echo("  ".join([*padded, row[-1]]).rstrip())


def _cell(value: object) -> str:
    if value is None or value == "":
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, list | tuple):
        return ",".join(map(str, value)) or "-"
    return str(value)
