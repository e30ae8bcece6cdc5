"""The names of devices, and how a credential carries one. Nodes and the command line share these forms.

    certificate    the URI holdfast:device:USER:DEVICE among its alternative names
    signed token   holdfast_ID_PROOF_DEVICE, in hex. PROOF: an Ed25519 key, and its signature of the name

This module neither signs nor verifies. See docs/internals/access.md#device-credentials.
"""

from __future__ import annotations

import hashlib
import re
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from holdfast._redaction import has_token

DEVICE_BYTES_MAX: Final = 768
"""The maximum length of a device's name.

Ditto allows the longest names: 256 UTF-16 units, each up to 3 bytes in UTF-8. AWS and Azure allow 128 ASCII
characters.
"""
USER_NAME: Final = re.compile(r"[A-Za-z0-9._@-]{1,64}")
USER_PATTERN: Final = re.compile(r"[A-Za-z0-9._@-]{0,63}\*")
URI_START: Final = "holdfast:device:"
_NO_TEXT: Final = re.compile("[\0-\x1f\x7f-\x9f\ud800-\udfff]")
_SIGNED_TOKEN: Final = re.compile(r"holdfast_[0-9a-f]{16}_([0-9a-f]{64})([0-9a-f]{128})_([0-9a-f]+)")


def device_name_error(device: str, user: str = "") -> str:
    """Returns why a credential of `user` cannot name this device, or "" if it can.

    `user` is empty if the credential names no user.
    """
    if user and not (USER_NAME.fullmatch(user) or USER_PATTERN.fullmatch(user)):
        return (
            f"{user[:80]!r} is not a valid user name, which is 1 to 64 of A-Z a-z 0-9 . _ @ -, and may end"
            " in *"
        )
    if _NO_TEXT.search(device):
        return f"the name {device[:80]!r} has a control character, or is not UTF-8"
    if not 0 < (size := len(device.encode())) <= DEVICE_BYTES_MAX:
        return (
            f"the name {device[:80]!r} has {size} bytes, but a device name must have 1 to {DEVICE_BYTES_MAX}"
        )
    if has_token(device):
        return "the name of the device contains an API token"
    if user.endswith("*") and not device.startswith(user[:-1]):
        return f"the user {user} does not cover the name {device[:80]!r}: give a user without *"
    return ""


def uri_of(user: str, device: str) -> str:
    """Returns the URI for a device's certificate.

    An empty `user` stands for the user whose pattern covers the device's name.
    """
    return f"{URI_START}{user}:{quote(device, safe=':')}"


def named_in(uri: str) -> tuple[str, str]:
    """Returns the user and device in a URI that begins with `URI_START`.

    Use `device_name_error` to validate them.
    """
    user, _, device = uri.removeprefix(URI_START).partition(":")
    return user, unquote(device, errors="surrogateescape")


class SignedToken(NamedTuple):
    """A signed API token for one device. The access table stores the signer's public key, not the token."""

    public_key: bytes
    signature: bytes
    device: str

    @classmethod
    def parse(cls, text: str) -> SignedToken | None:
        """Parses a signed token, or returns None if the text has another form."""
        match = _SIGNED_TOKEN.fullmatch(text)
        try:
            key, signature, device = map(bytes.fromhex, match.groups() if match else ())
            return cls(key, signature, device.decode())
        except ValueError:
            return None

    def text(self) -> str:
        proof = (self.public_key + self.signature).hex()
        return f"holdfast_{id_of(self.public_key)}_{proof}_{self.device.encode().hex()}"


def signed_bytes(device: str) -> bytes:
    """Returns the bytes that the signature of a device's token covers."""
    return f"holdfast device token\0{device}".encode()


def id_of(public_key: bytes) -> str:
    """Returns the id shared by all tokens that a key signs. It is the same in every cluster."""
    return hashlib.sha256(public_key).hexdigest()[:16]


def revocation_key(device: str, token_id: str = "") -> str:
    """Returns the revocation list entry for all of a device's credentials, or for one signed token."""
    return hashlib.sha256(f"{token_id}/{device}".encode()).hexdigest()
