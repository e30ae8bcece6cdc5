"""Validates the folder or URL given for backups, because fsspec treats almost any text as a folder.

Invariant: no error message repeats any part of that text, which may hold a secret.
"""

from __future__ import annotations

import re
from typing import Final

from holdfast._redaction import has_token

from holdfast_cli.commands import CommandError

_URL: Final = re.compile(r"([A-Za-z][A-Za-z0-9+_.-]+)://([^/]*)(.*)", re.DOTALL)
_LOCAL: Final = ("file", "local")
# In these schemes, the text before an @ names an account or a container.
_WITH_USER: Final = ("abfs", "abfss", "az", "ftp", "hdfs", "oci", "sftp", "smb", "ssh", "webhdfs")
# This is the only accepted form with a secret, because fsspec uses it to log in.
_LOGIN: Final = re.compile(r"^((?:s?ftp|smb|ssh|webhdfs)://[^/:@]+):[^/?#]*@(?=[^/@]+(/[^@]*)?\Z)")
_PARAMETER: Final = re.compile(r"[?&;#][^/]*=")
_PASSWORD: Final = re.compile(r":.*@", re.DOTALL)
# One letter before the colon is a Windows drive, and two digits on each side are a time.
_MISSPELT: Final = re.compile(
    r"(?!file:/|[A-Za-z]:|[^:]*\d\d:\d\d(?!\d))[^/\\]*:|.*://|(s3a?|gc?s|az|abfss?);?//"
)
_EXAMPLE: Final = "s3://bucket/backups"


def check(place: str) -> str:
    """Validates the folder or URL given for backups, and returns it without its password.

    Raises CommandError unless it is a folder or the URL of a single store.
    """
    shown = _LOGIN.sub(r"\1@", place)
    if error := _place_error(shown):
        raise CommandError(error)
    return shown


def _place_error(place: str) -> str:
    url = _URL.fullmatch(place)
    if not place.strip():
        return f"give a folder or a URL such as {_EXAMPLE}"
    if has_token(place):
        return "the place contains an API token: save that in a file, and give --token-file FILE"
    if "::" in place:
        return f"the place is a chain of URLs (::): give only the URL of the store, such as {_EXAMPLE}"
    if _PARAMETER.search(place) or (url and _has_credentials(*url.groups())):
        return (
            "the place has credentials or parameters, which other users and logs would see: give them in the"
            " store's environment variables, such as AWS_SECRET_ACCESS_KEY"
        )
    if url is None and _MISSPELT.match(place):
        return f"the place looks like a misspelt URL: write it as {_EXAMPLE}, or a folder as ./NAME"
    return _url_error(url[1], url[2]) if url else ""


def _has_credentials(scheme: str, authority: str, path: str) -> bool:
    if scheme in _LOCAL:
        return False
    is_user = "@" in authority and scheme not in _WITH_USER
    is_no_port = re.search(r":\d*\D", authority) and not authority.startswith("arn:")  # an S3 access point
    return bool(is_user or is_no_port or "?" in authority + path or _PASSWORD.search(authority + path))


def _url_error(scheme: str, authority: str) -> str:
    if scheme == "memory":
        return "a backup in memory would be lost when this command exits: give a folder or the URL of a store"
    if scheme in _LOCAL:
        return "the URL of a folder has three slashes, as in file:///var/backups" if authority else ""
    if not authority and scheme != "hdfs":  # its host may be in Hadoop's configuration
        return f"the URL has no bucket or host after its two slashes: write it as {_EXAMPLE}"
    return ""
