"""Encrypts and decrypts backups.

The format is Cobblestone-256 (c2sp.org/chunked-encryption): AES-GCM in chunks, which detects changed and
missing ones. Each stream has a context, so that it decrypts only in the role for which it was written.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

import cryptography
from cryptography.exceptions import InvalidTag

from holdfast_cli.commands import CommandError

if TYPE_CHECKING:
    from cryptography.cobblestone import Cobblestone256Decryptor, Cobblestone256Encryptor

_FILE_BYTES_MAX: Final = 1024
_READ_BYTES: Final = 64 << 10


class NotAuthenticError(Exception):
    """A stream was truncated or modified, or was written with another key or context."""


class Key:
    """A 32-byte encryption key. Its `id` identifies it and is safe to display."""

    def __init__(self, secret: bytes) -> None:
        try:
            from cryptography import cobblestone  # all other commands work without it
        except ImportError:
            raise CommandError(
                f"encrypted backups need cryptography 50 or later, and this is {cryptography.__version__}:"
                " run `pip install 'cryptography>=50'`, which needs Rust on a Mac with an Intel processor"
            ) from None
        self._cipher = cobblestone
        self._secret = secret
        self.id = hashlib.sha256(b"holdfast backup key id" + secret).hexdigest()[:12]

    @classmethod
    def from_file(cls, path: str) -> Key:
        """Reads a key from a file of 64 hexadecimal digits, or raises CommandError.

        The error never includes the path, because the user may have passed the key itself by mistake.
        """
        advice = "--key-file takes a file with 64 hexadecimal digits, as `openssl rand -hex 32` prints them"
        try:
            with Path(path).open("rb") as file:
                text = file.read(_FILE_BYTES_MAX).strip()
        except OSError as error:
            raise CommandError(f"cannot read the key file: {error.strerror}. {advice}") from None
        if not re.fullmatch(rb"[0-9A-Fa-f]{64}", text):
            raise CommandError(f"the key file does not contain a key: {advice}")
        return cls(bytes.fromhex(text.decode()))

    def encryptor(self, context: bytes) -> Cobblestone256Encryptor:
        return self._cipher.Cobblestone256Encryptor(self._secret, b"holdfast backup " + context)

    def decrypting(self, read: Callable[[int], bytes], context: bytes) -> Decrypted:
        return Decrypted(
            read, self._cipher.Cobblestone256Decryptor(self._secret, b"holdfast backup " + context)
        )


class Decrypted:
    """A file-like reader of an encrypted stream's plaintext."""

    def __init__(self, read: Callable[[int], bytes], decryptor: Cobblestone256Decryptor) -> None:
        self._read = read
        self._decryptor = decryptor
        self._plain = bytearray()
        self._has_ended = False

    def read(self, size: int) -> bytes:
        """Reads `size` bytes of plaintext, or fewer at the authenticated end of the stream.

        Raises NotAuthenticError if the stream fails authentication.
        """
        while len(self._plain) < size and not self._has_ended:
            data = self._read(_READ_BYTES)
            try:
                self._plain += self._decryptor.update(data) if data else self._decryptor.finalize()
            except InvalidTag:
                raise NotAuthenticError from None
            self._has_ended = not data
        plaintext = bytes(self._plain[:size])
        del self._plain[:size]
        return plaintext
