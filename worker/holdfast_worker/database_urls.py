"""Reads the URL of a database, also in the forms of libpq and SQLite that SQLAlchemy would misread."""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import unquote, urlsplit

import sqlalchemy as sql

_SEVERAL_HOSTS: Final = re.compile(r"(postgres[\w+]*://(?:[^@]*@)?)([^/?@]*,[^/?@]*)([/?][^@]*)?")
_HOST: Final = re.compile(r"(?:\[(.+)\]|([^:]+))(?::(\d+))?")
_URI_OPTIONS: Final = ("uri", "mode", "cache", "timeout", "check_same_thread")
_FORMS: Final = "its URL must have a form such as postgresql://USER@HOST/DATABASE or sqlite:///FILE"


def url_of(text: str) -> sql.URL:
    """Parses a database URL, or raises a ValueError that reveals no secret.

    A list of hosts moves into the query, and a SQLite URI is reduced to its path.
    """
    several = _SEVERAL_HOSTS.fullmatch(text)
    try:
        url = sql.make_url(several[1] + (several[3] or "") if several else text)
    except sql.exc.ArgumentError, ValueError:
        raise ValueError(_FORMS) from None
    if several:
        return _with_hosts(url, several[2].split(","))
    if url.get_backend_name() == "sqlite" and (url.database or "").startswith("file:"):
        return _with_path(url, text.partition(":///")[2])
    return url


def _with_hosts(url: sql.URL, addresses: list[str]) -> sql.URL:
    hosts = [match for each in addresses if (match := _HOST.fullmatch(each))]
    if len(hosts) < len(addresses):
        raise ValueError("its URL must list several hosts as HOST:PORT,HOST:PORT")
    query = {"host": ",".join(unquote(each[1] or each[2]) for each in hosts)}
    if any(each[3] for each in hosts):
        query["port"] = ",".join(each[3] or "5432" for each in hosts)
    return url.set(query={"target_session_attrs": "read-write", **query, **url.query})


def _with_path(url: sql.URL, uri: str) -> sql.URL:
    parts = urlsplit(uri)
    flaws = [f"the option {name}" for name in url.query if name not in _URI_OPTIONS]
    if url.query.get("mode", "rw") not in ("rw", "rwc", "memory"):
        flaws.append(f"mode={url.query['mode']}")
    if parts.netloc not in ("", "localhost"):
        flaws.append(f"the host {parts.netloc}")
    if flaws:
        raise ValueError(f"its URI has {flaws[0]}, which a job cannot use: write sqlite:///FILE")
    return url.set(database=unquote(parts.path)).difference_update_query(["uri"])
