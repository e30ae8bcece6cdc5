"""The fields of a certificate, compared with those that the package `cryptography` reads."""

from __future__ import annotations

import contextlib
import hashlib

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from holdfast._shared.network import x509

from tests.certificates import CLIENT, SERVER, issue


@pytest.mark.parametrize(
    ("usages", "seconds", "has_both"), [((), 1e9, True), ([CLIENT], 1, False), ([CLIENT, SERVER], -1, True)]
)
def test_key_dates_and_usages_are_read(tmp_path, usages, seconds, has_both):
    """Years from 2050 on are written in another form."""
    made = issue(tmp_path, "a", usages=usages, seconds=seconds).certificate
    key = made.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    times = made.not_valid_before_utc.timestamp(), made.not_valid_after_utc.timestamp()

    ((_, found),) = x509.fields_in(b"text\n" + made.public_bytes(Encoding.PEM).replace(b"\n", b"\r\n"))

    assert (found.key, *found[3:7]) == (hashlib.sha256(key).hexdigest(), *times, True, has_both)


def test_damaged_bytes_raise_nothing_but_value_error(tmp_path):
    """Each prefix of a certificate, and each with one wrong byte."""
    der = issue(tmp_path, "a", usages=[CLIENT]).certificate.public_bytes(Encoding.DER)

    for at in range(len(der)):
        for damaged in (der[:at], *(der[:at] + byte + der[at + 1 :] for byte in (b"\0", b"\x80", b"\xff"))):
            with contextlib.suppress(ValueError):
                x509.fields_of(damaged)
