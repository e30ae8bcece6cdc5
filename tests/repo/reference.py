"""Generates the tables of docs/reference from the code (--write), or lists the pages that differ.

Only the part of a page between `<!-- made by make docs -->` and `<!-- end -->` is generated:
settings from config/settings.py, metrics from metrics.py, reasons from the comments in types.proto, commands
from the command line itself.
"""

from __future__ import annotations

import copy
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import click

ROOT = Path(__file__).resolve().parents[2]
REFERENCE = ROOT / "docs" / "reference"
BEGIN, END = "<!-- made by make docs -->", "<!-- end -->"


def table(columns: Iterable[str], rows: Iterable[Iterable[str]]) -> str:
    """A Markdown table."""
    names = list(columns)
    lines = ["| " + " | ".join(names) + " |", "|" + " --- |" * len(names)]
    lines += ["| " + " | ".join(cell.replace("|", "\\|") for cell in row) + " |" for row in rows]
    return "\n".join(lines)


def config_table() -> str:
    """The table of settings."""
    from holdfast_node.config import SETTINGS, environment_name

    rows = []
    for setting in SETTINGS:
        bounds = f"{setting.minimum:,} .. {setting.maximum:,}".replace(",", " ") if setting.maximum else ""
        bounds = ", ".join(filter(None, (bounds, *(f"`{choice}`" for choice in setting.choices))))
        variable = "" if "[]" in setting.name else f"`{environment_name(setting.name)}`"
        is_unset = setting.default == 0 and setting.minimum > 0
        shown = "" if is_unset else _default(setting.default)
        rows.append((f"`{setting.name}`", _kind(setting), shown, bounds, setting.text, variable))
    return table(("key", "kind", "default", "bounds", "what it is", "variable"), rows)


def _kind(setting: Any) -> str:
    kind = {str: "text", int: "integer", bool: "true/false", list: "list"}[setting.kind]
    return {"ms": "duration in ms", "bytes": "size in bytes"}.get(setting.unit, kind)


def _default(value: Any) -> str:
    if value is None:
        return "required"
    if value in ("", ()):
        return ""
    return f"`{str(value).lower() if isinstance(value, bool) else value}`"


def metrics_table() -> str:
    """The table of metrics."""
    from holdfast_node.monitoring.metrics import METRICS

    return table(
        ("metric", "kind", "labels", "what it measures"),
        (
            (f"`{m.name}{'_total' if m.kind == 'counter' else ''}`", m.kind, ", ".join(m.labels), m.text)
            for m in METRICS
        ),
    )


def reasons() -> Iterator[tuple[str, str]]:
    """All reasons with their comments in the proto."""
    text = (ROOT / "proto/holdfast/v1/types.proto").read_text()
    body = text[text.index("enum Reason {") :]
    body = body[: body.index("\n}")]
    for comment, name in re.findall(r"((?:  // .*\n)+)  REASON_(\w+) = \d+;", body):
        yield name, " ".join(line.strip().removeprefix("// ") for line in comment.splitlines())


def errors_table() -> str:
    """The table of reasons."""
    from holdfast.errors import Reason, error
    from holdfast_node.rpc.errors import status_of
    from holdfast_node.web.calls import error_response

    rows = []
    for name, text in reasons():
        problem = error(Reason[name], "")
        status = status_of(problem)
        http = str(error_response(status).status)
        rows.append((f"`{name}`", f"`{type(problem).__name__}`", f"`{status.code.name}`", http, text))
    return table(("reason", "class in the SDK", "gRPC status", "HTTP", "what it means"), rows)


def commands(command: click.Command, path: tuple[str, ...] = ()) -> Iterator[tuple[str, click.Command]]:
    """All commands except groups and hidden ones, with their full names."""
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            inner = command.get_command(context, name)
            assert inner is not None
            if not inner.hidden:
                yield from commands(inner, (*path, name))
    else:
        yield " ".join(path), command


def cli_sections() -> str:
    """The options that commands have in common, then the help pages of all commands without them."""
    from holdfast_cli.app import root

    context = click.Context(root)
    records = [param.get_help_record(context) for param in root.params if param.name != "version"]
    common = [record for record in records if record is not None]
    rows = table(("option", "what it is"), ((f"`{names}`", text) for names, text in common))
    pages = (_help_page(name, command, common) for name, command in commands(root))
    return "\n\n".join([f"## Common options\n\n{rows}", *pages])


def _help_page(name: str, command: click.Command, common: list[tuple[str, str]]) -> str:
    """A help page without the common options, --help and the exit codes. It names the common ones it has."""
    short = copy.copy(command)
    short.add_help_option = False
    context = click.Context(short, info_name=f"holdfast {name}", terminal_width=100, max_content_width=100)
    shared = [param for param in command.params if param.get_help_record(context) in common]
    short.params = [param for param in command.params if param not in shared]
    page = short.get_help(context).rpartition("\nExit codes:")[0].rstrip()
    names = "all" if len(shared) == len(common) else " ".join(f"`{param.opts[-1]}`" for param in shared)
    return f"## {name}\n\n```text\n{page}\n```\n\n[Common options](#common-options): {names or 'none'}."


PAGES: dict[str, Callable[[], str]] = {
    "config.md": config_table,
    "metrics.md": metrics_table,
    "errors.md": errors_table,
    "cli.md": cli_sections,
}


def with_made_part(page: str, made: str) -> str:
    """Replaces the generated part of a page."""
    head, begin, rest = page.partition(BEGIN)
    _, end, tail = rest.partition(END)
    if not begin or not end:
        raise ValueError(f"a page needs {BEGIN} and {END}")
    return f"{head}{begin}\n\n{made}\n\n{end}{tail}"


def main() -> int:
    """Entry point. Exit status 1: a page differs."""
    write = "--write" in sys.argv
    differing = []
    for name, make in PAGES.items():
        path = REFERENCE / name
        page = path.read_text()
        wanted = with_made_part(page, make())
        if page != wanted:
            differing.append(name)
            if write:
                path.write_text(wanted)
    for name in differing:
        print(f"{'wrote' if write else 'differs'}: docs/reference/{name}")
    if differing and not write:
        print("run: make docs")
        return 1
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
