"""`holdfast context ...`: manages names for clusters. context_file.py reads and writes them."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click
from holdfast._redaction import has_secret, redact
from holdfast._shared.network.settings import Tls
from holdfast.errors import HoldfastError

from holdfast_cli import context_file
from holdfast_cli.commands import (
    Options,
    command_group,
    complete_context,
    note,
    output_option,
    subcommand,
    tls_options,
)
from holdfast_cli.output import (
    Columns,
    Fields,
    print_json,
    print_notes,
    print_result,
    print_rows,
    print_table,
)
from holdfast_cli.parameters import SECONDS

EXAMPLES = """
# Save a cluster under a name, and use it in every command from now on
$ holdfast context add prod --endpoints 10.0.0.1:7400,10.0.0.2:7400
$ holdfast context use prod

# Use another cluster for a single command
$ holdfast --context staging cluster status
"""

_ADD = """
# Save a cluster under a name; the first context becomes the current one
$ holdfast context add prod --endpoints 10.0.0.1:7400,10.0.0.2:7400

# Set a default namespace and a longer timeout
$ holdfast context add fleet --endpoints 10.0.0.1:7400 --namespace devices --timeout 10s

# Connect with TLS
$ holdfast context add prod --endpoints cache-1:7400 --tls-ca ca.crt --tls-cert me.crt --tls-key me.key

# Change an existing context
$ holdfast context add fleet --endpoints 10.0.0.7:7400 --replace
"""

_LIST = """
# List all contexts; * marks the one that commands use
$ holdfast context list
"""

_USE = """
# Use prod in every command that does not specify another cluster
$ holdfast context use prod
"""

_SHOW = """
# Show the context that commands use
$ holdfast context show

# Print the endpoints of prod
$ holdfast context show prod -o json | jq -r .endpoints
"""

_REMOVE = """
# Remove the context; the cluster itself is not affected
$ holdfast context remove staging
"""

_RENAME = """
# Rename prod to eu-prod
$ holdfast context rename prod eu-prod
"""


def register(root: click.Group) -> None:
    group = command_group(
        root, "context", "Manages contexts: saved connection settings for clusters.", EXAMPLES
    )
    subcommand(group, "add", _ADD)(add)
    subcommand(group, "list", _LIST)(list_contexts)
    subcommand(group, "use", _USE)(use)
    subcommand(group, "show", _SHOW)(show)
    subcommand(group, "remove", _REMOVE)(remove)
    subcommand(group, "rename", _RENAME)(rename)


def _new_name(_ctx: click.Context, _parameter: click.Parameter, name: str) -> str:
    if not (name.isprintable() and 0 < len(name) <= 64) or name != name.strip() or has_secret(name):
        raise click.BadParameter(f"{name!r}: use 1 to 64 visible characters, and no secret")
    return name


def _fields(context: context_file.Context, current: str | None) -> dict[str, Any]:
    shown = {field: value and redact(value, guess=False) for field, value in context._asdict().items()}
    return {**shown, "current": context.name == current}


def _used(options: Options, known: context_file.Contexts) -> str | None:
    """Returns the name of the context that commands currently use."""
    name: str | None = options.given.get("context") or known.current
    return name


def _warn_of_environment(options: Options) -> None:
    if endpoints := options.given.get("endpoints"):
        note(f"HOLDFAST_ENDPOINTS is set: commands without --context connect to {endpoints}")


@click.argument("name", callback=_new_name)
@click.option(
    "--endpoints", "nodes", metavar="HOST:PORT[,...]", required=True, help="Addresses of the cluster's nodes."
)
@click.option("-n", "--namespace", help="Default namespace, for commands without -n.")
@click.option(
    "--timeout", metavar="DURATION", help="Default timeout, for commands without --timeout, such as 10s."
)
@tls_options
@click.option("--replace", is_flag=True, help="Replace the context if it already exists.")
@output_option
def add(
    options: Options, name: str, nodes: str, namespace: str | None, timeout: str | None, replace: bool
) -> None:
    """Saves the connection settings for a cluster under a name.

    Contexts are stored in ~/.config/holdfast/config.toml, or in the file given by HOLDFAST_CONFIG.
    """
    from holdfast._shared.network.endpoints import find_credentials, parse_endpoints  # loads gRPC

    tls = {field: _typed(options, f"tls_{field}") for field in Tls._fields}
    try:
        parse_endpoints(nodes)
        if any(tls.values()):
            find_credentials(Tls(**tls), nodes)
    except HoldfastError as error:
        raise click.UsageError(f"--{error.message}".replace("--tls.", "--tls-")) from None
    if timeout is not None:
        SECONDS.convert(timeout, None, None)
    wanted = {
        "endpoints": nodes,
        "namespace": namespace,
        "timeout": timeout,
        "token_file": _typed(options, "token_file"),
    }
    wanted |= {f"tls_{field}": value for field, value in tls.items()}
    for field, value in wanted.items():
        if value and has_secret(value):
            raise click.UsageError(
                f"{field} contains a secret, and contexts do not store secrets: save a token in a file, and"
                " give --token-file FILE"
            )
    with context_file.changing() as document:
        tables = document.setdefault("contexts", {})
        if name in tables and not replace:
            raise click.UsageError(f"there already is a context {name!r}; --replace changes it")
        table = tables.setdefault(name, {})
        for field, value in wanted.items():
            if value is not None:
                table[field] = value
            else:
                table.pop(field, None)
        if "current" not in document:
            document["current"] = name
    _print(options, name, f"context {name} is stored")


def _typed(options: Options, field: str) -> str | None:
    """Returns an option's value if it was given on the command line, or else None.

    File paths are made absolute, because the context will be used from other folders.
    """
    if field not in options.typed:
        return None
    value: str = options.given[field]
    return (value if field == "tls_server_name" else str(Path(value).expanduser().absolute())) or None


def _print(options: Options, name: str, text: str) -> None:
    """Prints a context that has just been changed, and whether it is the current context."""
    known = context_file.read()
    if options.is_json:
        print_json(_fields(known.named[name], known.current))
        return
    is_used = known.current == name
    note(text + (", and commands use it" if is_used else f"; to use it: holdfast context use {name}"))
    if is_used:
        _warn_of_environment(options)


@output_option
def list_contexts(options: Options) -> None:
    """Lists all contexts. The one that commands use is marked."""
    known = context_file.read()
    used = _used(options, known)
    rows = [_fields(context, used) for _, context in sorted(known.named.items())]
    columns: Columns[Fields] = {
        " ": lambda row: "*" if row["current"] else " ", "NAME": "name", "ENDPOINTS": "endpoints",
        "NAMESPACE": "namespace", "TIMEOUT": "timeout",
    }  # fmt: skip
    empty_text = "no contexts; to add one: holdfast context add NAME --endpoints HOST:PORT[,...]"
    print_rows(options, rows, columns, empty=empty_text)
    if rows and not options.is_json:
        _warn_of_environment(options)


@click.argument("name", shell_complete=complete_context)
@output_option
def use(options: Options, name: str) -> None:
    """Sets the current context, which commands use unless they specify another cluster."""
    context_file.read().get(name)
    with context_file.changing() as document:
        document["current"] = name
    _print(options, name, f"context {name} is now the current one")


@click.argument("name", required=False, shell_complete=complete_context)
@output_option
def show(options: Options, name: str | None) -> None:
    """Shows one context, by default the one that commands use."""
    known = context_file.read()
    used = _used(options, known)
    chosen = name or used
    if chosen is None:
        raise click.UsageError("no context is in use; `holdfast context list` shows all")
    fields = _fields(known.get(chosen), used)
    if options.is_json:
        print_json(fields)
    else:
        print_table(("FIELD", "VALUE"), [*fields.items(), ("file", known.path)])


@click.argument("name", shell_complete=complete_context)
@output_option
def remove(options: Options, name: str) -> None:
    """Removes a context. The cluster is not affected."""
    known = context_file.read()
    context = known.get(name)
    with context_file.changing() as document:
        del document["contexts"][name]
        if document.get("current") == name:
            del document["current"]
    print_result(options, _fields(context, None), f"context {name} is removed")
    if known.current == name:
        print_notes(options, "no context is in use now; to choose one: holdfast context use NAME")


@click.argument("name", shell_complete=complete_context)
@click.argument("new_name", callback=_new_name)
@output_option
def rename(options: Options, name: str, new_name: str) -> None:
    """Renames a context."""
    known = context_file.read()
    known.get(name)
    if new_name in known.named:
        raise click.UsageError(f"there already is a context {new_name!r}")
    with context_file.changing() as document:
        document["contexts"][new_name] = document["contexts"].pop(name)
        if document.get("current") == name:
            document["current"] = new_name
    _print(options, new_name, f"context {name} is renamed to {new_name}")
