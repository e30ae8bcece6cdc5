"""Records of replaced and revoked certificates, kept in the CA's folder.

    replaced/STEM.KEY.crt   a certificate that STEM.crt was before. It stays valid, so it must stay known.
    revoked/KEY             an empty file for a key that is known to be revoked, so that it is not renewed

Functions raise OSError.
"""

from __future__ import annotations

import contextlib
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path

from holdfast._shared.network.x509 import fields_in

from holdfast_cli.safe_files import replace_file

REPLACED, REVOKED = "replaced", "revoked"


def keep_replaced(file: Path, now: float, *, syncs: bool) -> None:
    """Saves a copy of a certificate that is about to be overwritten, unless it has expired."""
    data = file.read_bytes() if file.exists() else b""
    with contextlib.suppress(ValueError):
        for _, fields in list(fields_in(data))[:1]:
            if fields.valid_until > now:
                (file.parent / REPLACED).mkdir(exist_ok=True)
                copy = file.parent / REPLACED / f"{file.stem}.{fields.key[:16]}.crt"
                replace_file(copy, data, 0o644, syncs=syncs)


def replaced_in(folder: Path) -> dict[Path, list[Path]]:
    """Returns the copies of replaced certificates, grouped by their original file."""
    copies = defaultdict(list)
    for copy in sorted((folder / REPLACED).glob("*.crt")):
        copies[folder / f"{copy.stem.rpartition('.')[0]}.crt"].append(copy)
    return dict(copies)


def is_revoked(folder: Path, key: str) -> bool:
    return (folder / REVOKED / key).exists()


def record_revoked(folder: Path, keys: Iterable[str]) -> None:
    for key in keys:
        (folder / REVOKED).mkdir(exist_ok=True)
        (folder / REVOKED / key).touch()


def record_unrevoked(folder: Path, key: str) -> None:
    (folder / REVOKED / key).unlink(missing_ok=True)
