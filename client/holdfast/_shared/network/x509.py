"""Reads the fields of a certificate that `ssl` does not show. It verifies nothing: OpenSSL does.

The package `cryptography` is not used, because the SDK does not depend on it, and because it rejects
certificates that OpenSSL and etcd accept, such as one that spells out `critical FALSE`.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import re
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final, NamedTuple

_BLOCK: Final = re.compile(rb"-----BEGIN [A-Z0-9 ]*CERTIFICATE-----([^-]*)-----END [^-]*-----")
# Tags and encoded OIDs of RFC 5280.
_VERSION, _EXTENSIONS, _UTC_TIME = 0xA0, 0xA3, 0x17
_KEY_USAGE, _EXTENDED_KEY_USAGE = bytes.fromhex("551d0f"), bytes.fromhex("551d25")
_ALTERNATIVE_NAMES: Final = bytes.fromhex("551d11")
_COMMENT: Final = bytes.fromhex("6086480186f842010d")  # Netscape's, which every TLS library tolerates
_RENEWAL: Final = re.compile(rb"renews ([0-9a-f]{16}/[0-9]{13})")
_ISSUED: Final = re.compile(rb"issued ([0-9]{1,13})")
RENEWALS_MAX: Final = 32
_DIGITAL_SIGNATURE: Final = 0x80
_SERVER_AND_CLIENT: Final = {bytes.fromhex("2b06010505070301"), bytes.fromhex("2b06010505070302")}


class Fields(NamedTuple):
    """The fields of one certificate. Times are in seconds since 1970, and names are DER-encoded.

    Attributes:
        key: The SHA-256 of the public key (SubjectPublicKeyInfo), in hex.
        can_sign: Whether the certificate permits digitalSignature, or has no key usage extension.
        has_both_usages: Whether it permits serverAuth and clientAuth, or has no extended key usage extension.
        names: A hash of the subject and the alternative names, in hex. A renewal preserves it.
        renewals: The latest renewals that led to this certificate, in the form of `revoked.renewal`.
        issued_ms: When its holder got it, or a lower bound. `holdfast certs` records that time, because
            validity is backdated, and preserves it when it renews the certificate of a client or device.
    """

    key: str
    subject: bytes
    issuer: bytes
    valid_from: float
    valid_until: float
    can_sign: bool
    has_both_usages: bool
    names: str
    renewals: tuple[str, ...]
    issued_ms: int


class _Value(NamedTuple):
    tag: int
    content: bytes
    encoded: bytes


def fields_of(der: bytes) -> Fields:
    """Parses a DER certificate. Raises ValueError if the bytes are not one."""
    try:
        values = _inside(_inside(der)[0].encoded)
        _, _, issuer, validity, subject, key, *rest = values[values[0].tag == _VERSION :]
        valid_from, valid_until = map(_time, _inside(validity.encoded))
        listed = (
            _inside(one.encoded) for all_ in rest if all_.tag == _EXTENSIONS for one in _inside(all_.content)
        )
        extensions = {parts[0].content: parts[-1].content for parts in listed}
        bits, usages = extensions.get(_KEY_USAGE), extensions.get(_EXTENDED_KEY_USAGE)
        can_sign = bits is None or int.from_bytes(_first(bits).content[1:2]) >= _DIGITAL_SIGNATURE
        has_both = usages is None or {usage.content for usage in _inside(usages)} >= _SERVER_AND_CLIENT
    except IndexError:
        raise ValueError("it ends too early") from None
    digest = hashlib.sha256(key.encoded).hexdigest()
    names = hashlib.sha256(subject.encoded + extensions.get(_ALTERNATIVE_NAMES, b"")).hexdigest()[:32]
    comment = extensions.get(_COMMENT, b"")
    renewals = tuple(map(bytes.decode, _RENEWAL.findall(comment)[-RENEWALS_MAX:]))
    return Fields(
        digest, subject.content, issuer.content, valid_from, valid_until, can_sign, has_both, names, renewals,
        _issued_ms(comment, valid_from),
    )  # fmt: skip


def _issued_ms(comment: bytes, valid_from: float) -> int:
    if recorded := _ISSUED.search(comment):
        return int(recorded[1])
    if _RENEWAL.search(comment):  # by an older release, so the first certificate can have any age
        return 0
    return max(0, 1000 * int(valid_from))


def fields_in(pem: bytes) -> Iterator[tuple[bytes, Fields]]:
    """Yields the text and the fields of each readable certificate in a PEM file."""
    for block in _BLOCK.finditer(pem):
        with contextlib.suppress(ValueError):
            yield block[0], fields_of(base64.b64decode(block[1]))


def _time(value: _Value) -> float:
    text = value.content.decode()
    if value.tag == _UTC_TIME:
        text = ("19" if text >= "50" else "20") + text
    return datetime.fromisoformat(f"{text[:8]}T{text[8:14]}").replace(tzinfo=UTC).timestamp()


def _inside(sequence: bytes) -> list[_Value]:
    data, values = _first(sequence).content, []
    while data:
        values.append(_first(data))
        data = data[len(values[-1].encoded) :]
    return values


def _first(data: bytes) -> _Value:
    start, size = 2, data[1]
    if size & 0x80:  # the number of bytes that hold the size
        start += size & 0x7F
        size = int.from_bytes(data[2:start])
    if data[1] == 0x80 or start + size > len(data):
        raise ValueError("a value has no valid length")
    return _Value(data[0], data[start : start + size], data[: start + size])
