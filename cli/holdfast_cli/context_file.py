"""Reads and writes contexts, the named clusters in the command line's config file.

    current = "prod"

    [contexts.prod]
    endpoints = "10.0.0.1:7400,10.0.0.2:7400"
    namespace = "devices"        # optional: the default of -n
    timeout = "10s"              # optional: the default of --timeout
    tls_ca = "/etc/ca.crt"       # optional, as tls_cert, tls_key, tls_server_name and token_file
    init = "done"                # written by `holdfast cluster init`

The file is $HOLDFAST_CONFIG, or holdfast/config.toml in $XDG_CONFIG_HOME or ~/.config. A change keeps
everything else in it, and replaces it atomically: another command reads the old or the new file.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import click

from holdfast_cli.parameters import SECONDS
from holdfast_cli.safe_files import locked, replace_file


class Context(NamedTuple):
    """The connection settings of a named cluster. A field is None if the context does not set it."""

    name: str
    endpoints: str
    namespace: str | None
    timeout: str | None
    tls_ca: str | None = None
    tls_cert: str | None = None
    tls_key: str | None = None
    tls_server_name: str | None = None
    token_file: str | None = None

    @property
    def timeout_s(self) -> float | None:
        return None if self.timeout is None else SECONDS.parse(self.timeout)


class Contexts(NamedTuple):
    """The contents of the config file.

    Attributes:
        current: The name of the context that commands use. That context may not exist.
    """

    path: Path
    current: str | None
    named: dict[str, Context]

    def get(self, name: str) -> Context:
        """Returns the named context, or raises a click.UsageError that lists the existing names."""
        if name not in self.named:
            known = f"the contexts are {', '.join(sorted(self.named))}" if self.named else "there are none"
            raise click.UsageError(
                f"there is no context {name!r} in {self.path}; {known}."
                f" To add it: holdfast context add {name} --endpoints HOST:PORT[,...]"
            )
        return self.named[name]


def config_path() -> Path:
    """Returns the path of the config file, which may not exist."""
    if chosen := os.environ.get("HOLDFAST_CONFIG"):
        return Path(chosen)
    return Path(os.environ.get("XDG_CONFIG_HOME") or "~/.config").expanduser() / "holdfast" / "config.toml"


def read() -> Contexts:
    """Reads the config file, or raises click.ClickException if it is damaged."""
    path = config_path()
    text = _text(path)
    if not text:
        return Contexts(path, None, {})
    import tomllib  # most commands find no file

    try:
        return _parse(path, tomllib.loads(text))
    except (tomllib.TOMLDecodeError, _WrongContentError) as error:
        raise click.ClickException(
            f"{path} is damaged: {error}. Correct it, or move it away and add the contexts again"
            " (`holdfast context add`). Commands with --endpoints do not need it"
        ) from None


class _WrongContentError(Exception):
    """The file is valid TOML, but not a valid config file."""


def init_state(name: str) -> str:
    """Returns how far `holdfast cluster init` has progressed for this context.

    The states are defined in setup/bootstrap.py.
    """
    import tomllib

    return str(tomllib.loads(_text(config_path())).get("contexts", {}).get(name, {}).get("init", ""))


def _parse(path: Path, document: dict[str, Any]) -> Contexts:
    current, tables = document.get("current"), document.get("contexts", {})
    if current is not None and not isinstance(current, str):
        raise _WrongContentError("current must be the name of a context, in quotes")
    if not isinstance(tables, dict):
        raise _WrongContentError("contexts must be tables such as [contexts.prod]")
    return Contexts(path, current, {name: _context(name, table) for name, table in tables.items()})


def _text(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8-sig")
    except FileNotFoundError, NotADirectoryError:
        return ""
    except UnicodeDecodeError as error:
        raise click.ClickException(f"{path} is not UTF-8 at byte {error.start}: save it as UTF-8") from None
    except OSError as error:
        raise click.ClickException(f"cannot read {path}: {error.strerror}") from None


def _context(name: str, table: Any) -> Context:
    if not isinstance(table, dict):
        raise _WrongContentError(f"contexts.{name} must be a table: [contexts.{name}]")
    if "endpoints" not in table:
        raise _WrongContentError(f"contexts.{name} has no endpoints")
    for field in Context._fields[1:]:
        if field in table and not (isinstance(table[field], str) and table[field].strip()):
            text = f"contexts.{name}.{field} must be text in quotes, not {table[field]!r}"
            raise _WrongContentError(text)
    context = Context(name, table["endpoints"], *map(table.get, Context._fields[2:]))
    try:
        context.timeout_s  # noqa: B018 it is parsed here, so that the message names the file
    except ValueError as error:
        raise _WrongContentError(f"contexts.{name}.timeout: {error}") from None
    return context


# ---- changes -----------------------------------------------------------------------


@contextmanager
def changing() -> Iterator[Any]:
    """Yields the config file as a tomlkit document, and saves it when the block ends.

    Raises click.ClickException if the file is damaged or cannot be written.
    """
    import tomlkit  # keeps comments and unknown keys

    path = config_path().resolve()  # so that a symlink is not replaced
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with locked(path.parent):
            read()  # refuses a damaged file
            document = tomlkit.parse(_text(path))
            yield document
            replace_file(path, tomlkit.dumps(document).encode())
    except OSError as error:
        raise click.ClickException(f"cannot write {path}: {error.strerror}") from None
