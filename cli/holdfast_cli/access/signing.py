"""Signs device tokens.

The cluster receives only the public key, so it can verify these tokens but cannot create them.
"""

from __future__ import annotations

from pathlib import Path

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from holdfast._shared.device_names import SignedToken, signed_bytes

from holdfast_cli.commands import CommandError
from holdfast_cli.safe_files import locked, replace_file

FILE_BYTES_MAX = 4096


class Signer:
    """Signs device tokens with one Ed25519 key."""

    def __init__(self, file: Path | None) -> None:
        """Loads the key from `file`, creating the file if it does not exist.

        If `file` is None, the signer uses a new key that is not saved.

        Raises:
            CommandError: The file does not contain an unencrypted Ed25519 key.
            OSError: The file cannot be read or written.
        """
        self._key = Ed25519PrivateKey.generate() if file is None else _load_or_create_key(file)
        self.public_key = self._key.public_key().public_bytes_raw()

    def token(self, device: str) -> str:
        """Returns the device's signed token, which is always the same for a given key and name."""
        return SignedToken(self.public_key, self._key.sign(signed_bytes(device)), device).text()


def _load_or_create_key(file: Path) -> Ed25519PrivateKey:
    with locked(file.parent):
        if not file.exists():
            pem, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
            data = Ed25519PrivateKey.generate().private_bytes(pem, form, serialization.NoEncryption())
            replace_file(file, data)
    try:
        with file.open("rb") as source:
            key = serialization.load_pem_private_key(source.read(FILE_BYTES_MAX), None)
    except ValueError, TypeError:
        key = None
    if not isinstance(key, Ed25519PrivateKey):
        raise CommandError(
            f"{file} is not an unencrypted Ed25519 key in PEM format: to create a key, give the name of a"
            " new file"
        )
    return key
