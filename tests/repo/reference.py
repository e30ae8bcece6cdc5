"""Generates the tables of docs/reference from the code (--write), or lists the pages that differ.

Only the part of a page between `<!-- made by make docs -->` and `<!-- end -->` is generated:
settings from config/settings.py, metrics from metrics.py, reasons from the comments in types.proto, commands
from the command line itself.
"""

from __future__ import annotations

import copy
import re
import sys
import textwrap
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import click

ROOT = Path(__file__).resolve().parents[2]
REFERENCE = ROOT / "docs" / "reference"
BEGIN, END = "<!-- made by make docs -->", "<!-- end -->"

# Each heading collects the names that start with its prefixes. The one without prefixes gets the rest.
CONFIG_SECTIONS = {
    "General settings": (),
    "TLS, access control and auditing": ("tls.", "auth.", "web.", "audit."),
    "Raft and the write-ahead log": ("raft.", "wal."),
    "Initial nodes and namespaces": ("nodes[]", "namespaces[]"),
}
METRIC_SECTIONS = {
    "Namespaces": ("namespace_",),
    "Nodes and their traffic": (),
    "Memory and disks": ("memory_", "disk_", "wal_"),
    "Shards and replication": ("shard", "replica", "placement_"),
    "Queues, jobs and backups": ("queue_", "mirror_", "job", "rollout_", "backup_"),
    "Security": ("insecure", "tls_", "auth_", "token_", "audit_"),
}

# An option that this many commands have is described once, above all commands.
SHARING_COMMANDS_MIN = 6
# A subcommand that repeats this many options of an earlier sibling links to that sibling instead.
SIBLING_OPTIONS_MIN = 4

# An option's flags and its description, as --help prints them.
HelpRecord = tuple[str, str]


def table(columns: Iterable[str], rows: Iterable[Iterable[str]]) -> str:
    """A Markdown table."""
    names = list(columns)
    lines = ["| " + " | ".join(names) + " |", "|" + " --- |" * len(names)]
    lines += ["| " + " | ".join(cell.replace("|", "\\|") for cell in row) + " |" for row in rows]
    return "\n".join(lines)


def _sections(headings: dict[str, tuple[str, ...]], columns: list[str], rows: dict[str, list[str]]) -> str:
    """Sorts rows into one table for each heading, by the prefix of their names."""
    grouped: dict[str, list[list[str]]] = {heading: [] for heading in headings}
    (fallback,) = (heading for heading, prefixes in headings.items() if not prefixes)
    for name, row in rows.items():
        matching = (heading for heading, prefixes in headings.items() if name.startswith(prefixes))
        grouped[next(matching, fallback)].append(row)
    return "\n\n".join(f"## {heading}\n\n{table(columns, group)}" for heading, group in grouped.items())


def config_tables() -> str:
    """Returns the tables of a node's settings."""
    from holdfast_node.config import SETTINGS, environment_name

    rows = {}
    for setting in SETTINGS:
        variable = "" if "[]" in setting.name else f"<br>`{environment_name(setting.name)}`"
        name = f"`{setting.name}`{variable}"
        rows[setting.name] = [name, _allowed_values(setting), _default(setting), setting.text]
    return _sections(CONFIG_SECTIONS, ["Setting", "Values", "Default", "Meaning"], rows)


def _allowed_values(setting: Any) -> str:
    values = [f"`{choice}`" for choice in setting.choices]
    if setting.maximum:
        values.insert(0, " to ".join(_amount(n, setting.unit) for n in (setting.minimum, setting.maximum)))
    return ", ".join(values) or {str: "text", int: "integer", bool: "true/false", list: "list"}[setting.kind]


def _amount(number: int, unit: str) -> str:
    """Formats a number in the largest unit that divides it."""
    factors = {
        "bytes": {"TiB": 2**40, "GiB": 2**30, "MiB": 2**20, "KiB": 2**10},
        "ms": {"h": 3_600_000, "s": 1000, "ms": 1},
    }
    for suffix, factor in factors.get(unit, {}).items():
        if number and number % factor == 0:
            return f"{number // factor}{suffix}"
    return f"{number:,}"


def _default(setting: Any) -> str:
    value = setting.default
    if value is None:
        return "required"
    if value in ("", ()) or (value == 0 and setting.minimum > 0):
        return ""
    if setting.unit:
        return f"`{_amount(value, setting.unit)}`"
    return f"`{str(value).lower() if isinstance(value, bool) else value}`"


def metrics_tables() -> str:
    """Returns the tables of a node's metrics."""
    from holdfast_node.monitoring.metrics import METRICS

    rows = {}
    for metric in METRICS:
        suffix = "_total" if metric.kind == "counter" else ""
        row = [f"`{metric.name}{suffix}`", metric.kind, ", ".join(metric.labels), metric.text]
        rows[metric.name.removeprefix("holdfast_")] = row
    return _sections(METRIC_SECTIONS, ["Metric", "Kind", "Labels", "Meaning"], rows)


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
        exc = error(Reason[name], "")
        status = status_of(exc)
        http = str(error_response(status).status)
        rows.append((f"`{name}`", f"`{type(exc).__name__}`", f"`{status.code.name}`", http, text))
    return table(("Reason", "Class in the SDK", "gRPC status", "HTTP", "Meaning"), rows)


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
    """Returns the options that commands share, followed by each command's help without them."""
    from holdfast_cli.app import root

    all_commands = dict(commands(root))
    common = {record: option for record, option in _options(root).items() if option.name != "version"}
    shared = [record for record in _frequent_options(all_commands.values()) if record not in common]
    parts = [
        _options_table(common),
        "A command takes the following options if its usage line shows them.",
        _options_table(shared),
        "## Commands",
    ]
    described: dict[str, list[HelpRecord]] = {}
    for name, command in all_commands.items():
        options = _options(command)
        own = [record for record in options if record not in common and record not in shared]
        sibling, repeated = _sibling_options(name, own, described)
        described[name] = [record for record in own if record not in repeated]
        page = _help_page(name, command, described[name], shared)
        parts.append(f"### {name}\n\n```text\n{page}\n```")
        if repeated:
            flags = _flags(options[record] for record in repeated)
            parts.append(
                f"It also takes these options of [{sibling}](#{sibling.replace(' ', '-')}):\n{flags}."
            )
        if not common.keys() <= options.keys():
            flags = _flags(option for record, option in common.items() if record in options)
            parts.append(f"[Common options](#common-options): {f'only {flags}' if flags else 'none'}.")
    return "\n\n".join(parts)


def _options(command: click.Command) -> dict[HelpRecord, click.Parameter]:
    """Returns the options that a command's help lists."""
    context = click.Context(command)
    options = (param for param in command.params if isinstance(param, click.Option))
    return {record: option for option in options if (record := option.get_help_record(context))}


def _frequent_options(all_commands: Iterable[click.Command]) -> list[HelpRecord]:
    """Returns the options that many commands have. Only the most frequent meaning of a flag counts."""
    counts = Counter(record for command in all_commands for record in _options(command))
    frequent: dict[str, str] = {}
    for (flags, text), count in counts.most_common():
        if count >= SHARING_COMMANDS_MIN:
            frequent.setdefault(flags, text)
    return list(frequent.items())


def _sibling_options(
    name: str, options: list[HelpRecord], described: dict[str, list[HelpRecord]]
) -> tuple[str, list[HelpRecord]]:
    """Returns an earlier sibling command that describes many of these options, and which ones it does."""
    group, _, _ = name.partition(" ")
    for sibling, records in described.items():
        repeated = [record for record in options if record in records]
        if sibling.startswith(f"{group} ") and len(repeated) >= SIBLING_OPTIONS_MIN:
            return sibling, repeated
    return "", []


def _options_table(records: Iterable[HelpRecord]) -> str:
    return table(("Option", "Meaning"), ((f"`{flags}`", text) for flags, text in records))


def _flags(options: Iterable[click.Parameter]) -> str:
    flags = ", ".join(f"`{option.opts[-1]}`" for option in options)
    return textwrap.fill(flags, width=78, break_on_hyphens=False)


def _help_page(name: str, command: click.Command, own: list[HelpRecord], shared: list[HelpRecord]) -> str:
    """Renders a help page that describes only `own` options, and names `shared` ones in its usage line."""
    options = _options(command)
    omitted = [option for record, option in options.items() if record not in own]
    short = copy.copy(command)
    short.add_help_option = False
    short.params = [param for param in command.params if param not in omitted]
    usage = [f"[{flags.rpartition(', ')[2]}]" for flags, text in shared if (flags, text) in options]
    short.options_metavar = " ".join(["[OPTIONS]", *usage])
    context = click.Context(short, info_name=f"holdfast {name}", terminal_width=100, max_content_width=100)
    page = short.get_help(context).rpartition("\nExit codes:")[0].rstrip()
    # If the only example is the bare command, it repeats the usage line and the description.
    return re.sub(rf"\n\nExamples:\n  # .*\n  \$ holdfast {name}\Z", "", page)


PAGES: dict[str, Callable[[], str]] = {
    "config.md": config_tables,
    "metrics.md": metrics_tables,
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
