"""Signs the tokens of devices. The cluster gets only the public key, so it can check them but make none."""

from __future__ import annotations

from pathlib import Path

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from holdfast._shared.device_names import SignedToken, signed_bytes

from holdfast_cli.commands import CommandError
from holdfast_cli.safe_files import locked, replace_file

FILE_BYTES_MAX = 4096


class Signer:
    """One key."""

    def __init__(self, file: Path | None) -> None:
        """file: has the key, or gets a new one. None: the key is not kept. Raises CommandError, OSError."""
        self._key = Ed25519PrivateKey.generate() if file is None else _kept_key(file)
        self.public_key = self._key.public_key().public_bytes_raw()

    def token(self, device: str) -> str:
        """Always the same for one key and name."""
        return SignedToken(self.public_key, self._key.sign(signed_bytes(device)), device).text()


def _kept_key(file: Path) -> Ed25519PrivateKey:
    with locked(file.parent):
        if not file.exists():
            pem, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
            data = Ed25519PrivateKey.generate().private_bytes(pem, form, serialization.NoEncryption())
            replace_file(file, data)
    try:
        with file.open("rb") as source:
            key = serialization.load_pem_private_key(source.read(FILE_BYTES_MAX), None)
    except (ValueError, TypeError):
        key = None
    if not isinstance(key, Ed25519PrivateKey):
        raise CommandError(
            f"{file} is not an unencrypted Ed25519 key in PEM format: to create a key, give the name of a"
            " new file"
        )
    return key
