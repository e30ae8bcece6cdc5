"""The API token of a client, as gRPC metadata. No error shows the token."""

from __future__ import annotations

import contextlib
import json
import os
import re
from pathlib import Path
from typing import Final

from holdfast.errors import HoldfastError, InvalidTypeError, Reason, error

FILE_BYTES_MAX: Final = 4096
_TOKEN: Final = re.compile(r"holdfast_[0-9A-Za-z_]{1,2000}")

Metadata = tuple[tuple[str, str], ...]


class ApiToken:
    """An API token, given directly or as a file.

    A file is read again for each use. While it is unreadable or invalid, the last good token stays in use.
    """

    def __init__(self, source: str | os.PathLike[str] = "") -> None:
        """Loads the token, or raises InvalidError. An empty `source` means that there is no token."""
        self._file = Path(source).expanduser().absolute() if isinstance(source, os.PathLike) else None
        if isinstance(source, str):
            self._metadata = (
                _metadata(source, "the token", "; pass a file as a pathlib.Path") if source else ()
            )
        elif self._file is not None:
            self._metadata = _read(self._file)
        else:
            message = f"api_token: must be str or the Path of a file, not {type(source).__name__}"
            raise InvalidTypeError(Reason.INVALID, message, field="api_token")

    def metadata(self) -> Metadata:
        """Returns the gRPC metadata that carries the token."""
        if self._file is not None:
            with contextlib.suppress(HoldfastError):
                self._metadata = _read(self._file)
        return self._metadata


def _read(file: Path) -> Metadata:
    try:
        with file.open("rb") as source:
            data = source.read(FILE_BYTES_MAX)
    except OSError as exc:
        name = "the file: give its name, not the token" if _TOKEN.fullmatch(file.name) else file
        raise error(
            Reason.INVALID, f"api_token: cannot read {name}: {exc.strerror}", field="api_token"
        ) from None
    return _metadata(data.decode(json.detect_encoding(data), errors="replace"), str(file))


def _metadata(text: str, source: str, hint: str = "") -> Metadata:
    token = text.strip().removeprefix("Bearer ")
    if not _TOKEN.fullmatch(token):
        reason = "is not one word holdfast_..., as `holdfast token create` prints it" if token else "is empty"
        raise error(Reason.INVALID, f"api_token: {source} {reason}{hint}", field="api_token")
    return (("authorization", f"Bearer {token}"),)
