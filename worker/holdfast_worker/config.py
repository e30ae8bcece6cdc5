"""Reads the worker's destinations from its configuration file and its flags.

Invariant: no error shows the value of a setting that may be a secret.
"""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import quote, unquote, urlsplit

import msgspec
from holdfast import HoldfastError, Tls
from holdfast._redaction import HIDDEN, redact
from holdfast._shared.jobs.records import DEFAULT_DESTINATION, Offer
from holdfast._shared.network.endpoints import demands_tls, find_credentials, find_token, parse_endpoints
from holdfast._shared.text_files import read_text
from holdfast.keys import NAMESPACE

from holdfast_worker.destinations import Broker, Cluster, Database, Destination

ALL_NAMESPACES: Final = "*"
SHORT_SECRET: Final = 8
"""Secrets shorter than this are hidden only as whole words, to keep messages readable."""
_NAMED: Final = re.compile(r"([^:/=]*)=(.*)", re.DOTALL)
_SECRET_FORMS: Final = ("", "_file", "_env")
_TLS_KEYS: Final = tuple(f"tls_{field}" for field in Tls._fields)
_DATABASE_KEYS: Final = tuple(name + form for name in ("url", "password") for form in _SECRET_FORMS)
_CLUSTER_KEYS: Final = ("endpoints", *_TLS_KEYS, *("token" + form for form in _SECRET_FORMS))
_BROKER_KEYS: Final = ("broker", *_TLS_KEYS[:3], *("password" + form for form in _SECRET_FORMS))
_BROKER_PORTS: Final = {"mqtt": 1883, "mqtts": 8883}


class ConfigError(Exception):
    """The configuration is invalid. The message names the setting and what is wrong with it."""


class Binding(NamedTuple):
    """A destination, and who may use it.

    Attributes:
        namespaces: The namespaces whose jobs may use it, or None if the configuration does not say.
        follow: The tables that each namespace may follow.
    """

    destination: Destination
    namespaces: tuple[str, ...] | None = None
    follow: dict[str, tuple[str, ...]] = {}  # noqa: RUF012 - it is never changed

    def offer(self, own_namespace: str | None) -> Offer:
        """Returns what the worker announces of the destination.

        One that names no namespaces serves the worker's own, if it has one, and the tables in `follow`.
        """
        offer = Offer(type=self.destination.type, follow=self.follow)
        if self.namespaces is None:
            own = (own_namespace,) if own_namespace else ()
            followers = tuple(name for name in self.follow if name != own_namespace)
            return msgspec.structs.replace(offer, namespaces=own + followers, only_follow=followers)
        if ALL_NAMESPACES in self.namespaces:
            return offer
        return msgspec.structs.replace(offer, namespaces=self.namespaces)


def flag_table(key: str, given: str, namespaces: Sequence[str] = ()) -> tuple[str, dict[str, Any]]:
    """Expands a flag's value [NAME=]ADDRESS to a destination's name and settings.

    `key` is the setting that holds the address, as listed in GIVEN_AS.
    """
    named = _NAMED.fullmatch(given)
    name, address = named.groups() if named else (DEFAULT_DESTINATION, given)
    return name, {key: address, "namespaces": list(namespaces) or None}


def _tables_to_follow(settings: dict[str, Any]) -> dict[str, tuple[str, ...]]:
    """Takes the setting `follow` out of those of a database."""
    try:
        return msgspec.convert(settings.pop("follow", {}), dict[str, tuple[str, ...]])
    except msgspec.ValidationError:
        raise ConfigError('follow must list the tables of each namespace: follow.fleet = ["lamps"]') from None


class Config:
    """The worker's configuration: its destinations, and the secrets that it must not reveal."""

    def __init__(self, file: Path | None = None, flags: Iterable[tuple[str, dict[str, Any]]] = ()) -> None:
        """Loads the file and the `flags`, which come from `flag_table`, or raises ConfigError."""
        self._file, self._flags = file, tuple(flags)
        self._pipes: dict[Path, str] = {}
        self._secrets: set[str] = set()
        self.bindings: dict[str, Binding] = {}
        self.reload()

    def reload(self) -> None:
        """Reads the configuration and secret files again.

        If it raises ConfigError, the destinations stay unchanged.
        """
        tables = [(name, table, Path.cwd()) for name, table in self._flags]
        if self._file is not None:
            folder = self._file.absolute().parent
            tables += [(name, table, folder) for name, table in self._tables(self._file).items()]
        bindings: dict[str, Binding] = {}
        for name, table, folder in tables:
            try:
                if not NAMESPACE.match(name):
                    # The handler below adds the name of the destination to these errors.
                    raise ConfigError("its name must be 1 to 64 of a-z, 0-9, '.', '_' and '-'")  # noqa: TRY301
                if name in bindings:
                    raise ConfigError("it is defined twice: give each its own name, as in NAME=URL")  # noqa: TRY301
                bindings[name] = self._binding(table, folder)
            except (ConfigError, HoldfastError) as error:
                why = error.message if isinstance(error, HoldfastError) else error
                raise ConfigError(self.hide(f"destination {name[:80]!r}: {why}")) from None
        self.bindings = bindings

    def hide(self, text: str) -> str:
        """Redacts every secret that this process has read, and anything that has the form of a secret."""
        for secret in sorted(self._secrets, key=len, reverse=True):
            pattern = re.escape(secret)
            text = re.sub(rf"(?<!\w){pattern}(?!\w)" if len(secret) < SHORT_SECRET else pattern, HIDDEN, text)
        return redact(text, guess=False)

    def _tables(self, file: Path) -> dict[str, dict[str, Any]]:
        try:
            document = tomllib.loads(self._read(file))
            if unknown := document.keys() - {"destinations"}:
                raise ConfigError(
                    f"{file}: unknown setting {min(unknown)[:80]!r}: it has only [destinations.NAME]"
                )
            return msgspec.convert(document.get("destinations", {}), dict[str, dict[str, Any]])
        except (tomllib.TOMLDecodeError, RecursionError) as error:
            raise ConfigError(f"{file} is not TOML: {error}") from None
        except msgspec.ValidationError:
            raise ConfigError(f"{file}: each destination must be a table [destinations.NAME]") from None

    def _binding(self, table: dict[str, Any], folder: Path) -> Binding:
        settings = dict(table)
        namespaces = settings.pop("namespaces", None)
        is_list = isinstance(namespaces, list) and all(
            isinstance(n, str) and (n == ALL_NAMESPACES or NAMESPACE.match(n)) for n in namespaces
        )
        if namespaces is not None and not is_list:
            raise ConfigError('namespaces must be a list of names, such as ["shop"], or ["*"] for all')
        follow = {} if "broker" in settings or "endpoints" in settings else _tables_to_follow(settings)
        read: Callable[[dict[str, str], Path], Destination]
        if "broker" in settings:
            known, read = _BROKER_KEYS, self._broker
        elif "endpoints" in settings:
            known, read = _CLUSTER_KEYS, self._cluster
        else:
            known, read = _DATABASE_KEYS, self._database
        if str(settings.get("url")).lower().startswith("mqtt"):
            raise ConfigError("the address of a broker is given as `broker`, or with --broker")
        for key, value in settings.items():
            if key not in known:
                raise ConfigError(
                    f"unknown setting {key[:80]!r}: a database has {', '.join(_DATABASE_KEYS)}, follow;"
                    f" a cluster has {', '.join(_CLUSTER_KEYS)}; a broker has {', '.join(_BROKER_KEYS)};"
                    " all may have namespaces"
                )
            if not isinstance(value, str) or not value:
                raise ConfigError(f"{key} must be text, and not empty")
        return Binding(read(settings, folder), None if namespaces is None else tuple(namespaces), follow)

    def _database(self, settings: dict[str, str], folder: Path) -> Database:
        # SQLAlchemy takes 20 MB, which a worker without databases does not need.
        from holdfast_worker.database_urls import url_of

        if not (text := self._secret(settings, "url", folder)):
            raise ConfigError(
                "give url, url_file or url_env for a database, or endpoints for a cluster, or broker"
            )
        try:
            url = url_of(text.strip())
        except ValueError as flaw:
            raise ConfigError(str(flaw)) from None
        # Part of such a password would be parsed as the host, which appears in error messages.
        if url.password and text.count("@") > 1 + (url.username or "").count("@"):
            raise ConfigError("its URL has two @: write the one in the password as %40, or use password_file")
        if password := self._secret(settings, "password", folder):
            url = url.set(password=password)
            if url.username is None:
                raise ConfigError(
                    "it has a password, so its URL needs a user: postgresql://USER@HOST/DATABASE"
                )
        self._remember(url.password, *url.normalized_query.get("password", ()))
        if url.get_backend_name() == "sqlite":
            if url.database in {None, "", ":memory:"} or url.query.get("mode") == "memory":
                raise ConfigError("a database in memory would lose every write: name a file, sqlite:///FILE")
            try:
                url = url.set(database=str(folder / Path(str(url.database)).expanduser()))
            except RuntimeError:
                raise ConfigError(f"{url.database}: there is no such home directory") from None
        return Database(url.render_as_string(hide_password=False))

    def _cluster(self, settings: dict[str, str], folder: Path) -> Cluster:
        endpoints = settings["endpoints"]
        parse_endpoints(endpoints)
        ca, cert, key = (folder / settings[name] if name in settings else None for name in _TLS_KEYS[:3])
        given = Tls(ca, cert, key, settings.get("tls_server_name"))
        tls = given if any(given) else demands_tls(endpoints)
        token = self._secret(settings, "token", folder).strip()
        self._remember(token)
        find_token(token, has_tls=find_credentials(tls, endpoints) is not None)
        return Cluster(endpoints, tls, token)

    def _broker(self, settings: dict[str, str], folder: Path) -> Broker:
        form = ConfigError(
            "broker must have the form mqtt://[USER@]HOST:PORT, or with TLS mqtts://[USER@]HOST:PORT"
        )
        try:
            url = urlsplit(settings["broker"].strip())
            port = url.port or _BROKER_PORTS.get(url.scheme, 0)
        except ValueError:
            raise form from None
        if (
            url.scheme not in _BROKER_PORTS
            or not url.hostname
            or url.path.strip("/") + url.query + url.fragment
        ):
            raise form
        user = unquote(url.username or "")
        password = self._secret(settings, "password", folder) or unquote(url.password or "")
        self._remember(password)
        if password and not user:
            raise ConfigError("it has a password, so its address needs a user: mqtts://USER@HOST:PORT")
        ca, cert, key = files = [
            folder / settings[name] if name in settings else None for name in _TLS_KEYS[:3]
        ]
        if url.scheme == "mqtt" and any(files):
            raise ConfigError("it has files for TLS, so its address must begin with mqtts://")
        if key and not cert:
            raise ConfigError("tls_key needs tls_cert")
        for file in filter(None, files):
            self._read(file)
        return Broker(
            url.hostname, port, Tls(ca, cert, key) if url.scheme == "mqtts" else None, user, password
        )

    def _secret(self, settings: dict[str, str], name: str, folder: Path) -> str:
        """Returns the value of NAME, NAME_file or NAME_env, or an empty string if none is given."""
        given = [name + form for form in _SECRET_FORMS if name + form in settings]
        if len(given) > 1:
            raise ConfigError(f"give only one of {' and '.join(given)}")
        if not given or given[0] == name:
            return settings.get(name, "")
        key, source = given[0], settings[given[0]]
        value = (
            self._read(folder / source).rstrip("\r\n") if key.endswith("_file") else os.environ.get(source)
        )
        if not value:
            is_name = key.endswith("_file") or re.fullmatch(
                "[A-Z_][A-Z0-9_]*", source
            )  # so the value is a name, and not the secret itself
            shown = source if is_name else "the variable that it names"
            raise ConfigError(f"{key}: {shown} is {'not set' if value is None else 'empty'}")
        return value

    def _remember(self, *secrets: str | None) -> None:
        for secret in filter(None, secrets):
            self._secrets |= {secret, quote(secret, safe=""), quote(secret, safe=" +"), repr(secret)[1:-1]}

    def _read(self, file: Path) -> str:
        """Returns a file's text. The text of a pipe is cached, because a pipe can be read only once."""
        if file in self._pipes:
            return self._pipes[file]
        try:
            text = read_text(file)
        except OSError as error:
            raise ConfigError(f"cannot read {file}: {error.strerror}") from None
        except ValueError as error:
            raise ConfigError(f"cannot read {file}: {error}") from None
        if not file.is_file():
            self._pipes[file] = text
        return text
