"""A certificate authority in a folder: ca.key signs, and ca.crt holds every CA that is trusted.

Keys are ECDSA P-256, which every TLS library supports. Each file is replaced atomically, and only its owner
can read a key. Invariant: ca.crt always contains ca.key's certificate, even after an interrupted rotation.
"""

from __future__ import annotations

import contextlib
import ipaddress
import os
import re
import secrets
import sys
import warnings
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID as Usage
from holdfast._shared.device_names import URI_START, named_in, uri_of
from holdfast._shared.network.credentials import FILE_BYTES_MAX
from holdfast._shared.network.revoked import renewal
from holdfast._shared.network.x509 import RENEWALS_MAX, fields_of

from holdfast_cli.certs import records
from holdfast_cli.commands import CommandError
from holdfast_cli.safe_files import replace_file

BACKDATED = timedelta(hours=1)
"""How far a certificate's validity is backdated, to allow for clocks that are behind."""
_DNS_NAME = re.compile(r"(\*\.)?([a-z0-9_-]{1,63}\.)*(?![0-9]+$)[a-z0-9_-]{1,63}")
_COMMENT = x509.ObjectIdentifier("2.16.840.1.113730.1.13")
_CRL = re.compile(rb"-----BEGIN X509 CRL-----[^-]*-----END X509 CRL-----")
_PEM = serialization.Encoding.PEM


class Authority:
    """A certificate authority stored in a folder. Its methods raise CommandError and OSError."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.bundle = folder / "ca.crt"
        self.key_file = folder / "ca.key"
        self._batch_signer: tuple[x509.Certificate, Any] | None = None

    @contextlib.contextmanager
    def batch(self) -> Iterator[None]:
        """Speeds up issuing many certificates by reading the CA once and syncing only at the end."""
        self._batch_signer = self._signer()
        try:
            yield
        finally:
            self._batch_signer = None
            if sys.platform != "win32":
                os.sync()

    def create(self, valid_for: timedelta) -> None:
        """Creates a new CA that signs all later certificates. Earlier CAs stay trusted."""
        earlier = read(self.bundle) if self.bundle.exists() else []
        key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
        name = _name(f"Holdfast CA {now:%Y-%m-%d} {secrets.token_hex(3)}")
        certificate = _builder(name, name, key, now - BACKDATED, now + valid_for, is_ca=True)
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        _write_certificates(self.bundle, [certificate.sign(key, hashes.SHA256()), *earlier])
        _write_key(self.key_file, key)

    def retire_earlier(self) -> None:
        """Removes all CAs but the current one from ca.crt.

        Refuses while a certificate in the folder still needs an earlier CA.
        """
        ca, _ = self._signer()
        others = (file for file in sorted(self.folder.glob("*.crt")) if file != self.bundle)
        earlier = (file for file in others if read(file)[0].issuer != ca.subject)
        needing = [
            file.name for file in earlier if not records.is_revoked(self.folder, describe(file)[0]["key"])
        ]
        if needing:
            raise CommandError(
                f"an earlier CA has signed {', '.join(needing)}: run `holdfast certs renew` and install the"
                " new files first, or delete the unused ones"
            )
        _write_certificates(self.bundle, [ca])

    def issue(
        self, stem: str, name: str, hosts: Sequence[str], valid_for: timedelta, now: datetime | None = None
    ) -> Path:
        """Writes STEM.crt and STEM.key: for a node if there are hosts, otherwise for a client."""
        return self._issue(stem, name, [*map(alternative_name, hosts)], valid_for, now, is_node=bool(hosts))

    def issue_for_device(self, stem: str, name: str, user: str, device: str, valid_for: timedelta) -> Path:
        """Writes STEM.crt and STEM.key for a device.

        An empty `user` stands for the wildcard user that matches the device's name.
        """
        uri = x509.UniformResourceIdentifier(uri_of(user, device))
        return self._issue(stem, name, [uri], valid_for, None, is_node=False)

    def renew(self, file: Path, valid_for: timedelta) -> Path:
        """Issues a certificate again. A client or device certificate keeps its earlier keys and its age."""
        old, fields, now = describe(file)[0], fields_of(encoded(file)), datetime.now(UTC)
        if old["hosts"]:
            return self.issue(file.stem, old["name"], old["hosts"], valid_for)
        uris = [uri_of(old["user"], old["device"])] if old["kind"] == "device" else []
        others: list[x509.GeneralName] = [*map(x509.UniformResourceIdentifier, uris)]
        renewals = (*fields.renewals, renewal(fields.key, int(1000 * now.timestamp())))[-RENEWALS_MAX:]
        notes = [f"issued {fields.issued_ms}", *(f"renews {each}" for each in renewals)]
        return self._issue(file.stem, old["name"], others, valid_for, now, is_node=False, notes=notes)

    def write_crl(self, file: Path, revoked: Sequence[Path]) -> tuple[datetime, list[Path]]:
        """Writes a revocation list, and returns its expiry and the certificates it cannot revoke.

        A broker refuses all clients of a CA whose list has expired or is missing. So a list lasts as long as
        its CA, and the file keeps the lists of earlier CAs, which can no longer sign.
        """
        (ca, key), now = self._signer(), datetime.now(UTC)
        if ca.not_valid_after_utc <= now:
            raise CommandError(f"the CA in {self.folder} has expired: run `holdfast certs ca --rotate`")
        earlier = {each.subject for each in read(self.bundle)} - {ca.subject}
        kept = {each.issuer: each for each in _lists_in(file) if each.issuer in earlier}
        if earlier - kept.keys():
            raise CommandError(
                f"{file} has no list of the earlier CA in {self.bundle}, so a broker would refuse all its"
                " devices: name the file that you wrote before, or finish with `holdfast certs ca --retire`"
            )
        entries, left_out = {}, []
        for source in revoked:
            issuer, serial = (certificate := read(source)[0]).issuer, certificate.serial_number
            if issuer == ca.subject:
                entries[serial] = x509.RevokedCertificateBuilder(serial, now - BACKDATED).build()
            elif issuer in kept and kept[issuer].get_revoked_certificate_by_serial_number(serial) is None:
                left_out.append(source)
        builder = (
            x509.CertificateRevocationListBuilder(revoked_certificates=list(entries.values()))
            .issuer_name(ca.subject)
            .last_update(now - BACKDATED)
            .next_update(ca.not_valid_after_utc)
            .add_extension(x509.CRLNumber(int(1000 * now.timestamp())), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), critical=False
            )
        )
        lists = (builder.sign(key, hashes.SHA256()), *kept.values())
        replace_file(file, b"".join(each.public_bytes(_PEM) for each in lists), 0o644)
        return ca.not_valid_after_utc, left_out

    def _issue(
        self, stem: str, name: str, others: list[x509.GeneralName], valid_for: timedelta,
        now: datetime | None, *, is_node: bool, notes: Sequence[str] = (),
    ) -> Path:  # fmt: skip
        ca, ca_key = self._batch_signer or self._signer()
        key, now = ec.generate_private_key(ec.SECP256R1()), now or datetime.now(UTC)
        if ca.not_valid_after_utc <= now:
            raise CommandError(f"the CA in {self.folder} has expired: run `holdfast certs ca --rotate`")
        until = min(now + valid_for, ca.not_valid_after_utc)
        usages = [Usage.SERVER_AUTH, Usage.CLIENT_AUTH] if is_node else [Usage.CLIENT_AUTH]
        builder = (
            _builder(_name(name), ca.subject, key, now - BACKDATED, until, is_ca=False)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False
            )
        )
        if others:
            builder = builder.add_extension(x509.SubjectAlternativeName(others), critical=False)
        comment = ", ".join(notes) or f"issued {int(1000 * now.timestamp())}"
        builder = builder.add_extension(_comment(comment), critical=False)
        certificate, file = builder.sign(ca_key, hashes.SHA256()), self.folder / f"{stem}.crt"
        records.keep_replaced(file, now.timestamp(), syncs=not self._batch_signer)
        _write_key(self.folder / f"{stem}.key", key, syncs=not self._batch_signer)
        _write_certificates(file, [certificate], syncs=not self._batch_signer)
        return file

    def _signer(self) -> tuple[x509.Certificate, Any]:
        try:
            key = serialization.load_pem_private_key(self.key_file.read_bytes(), None)
        except FileNotFoundError:
            raise CommandError(
                f"there is no {self.key_file}: give the folder of the CA with --dir, or make a CA with"
                " `holdfast certs ca`"
            ) from None
        except ValueError, TypeError:
            raise CommandError(f"{self.key_file} is not an unencrypted private key in PEM format") from None
        for ca in read(self.bundle):
            if ca.public_key() == key.public_key():
                return ca, key
        raise CommandError(f"{self.key_file} does not match any certificate in {self.bundle}")


def read(file: Path) -> list[x509.Certificate]:
    """Reads all certificates from a PEM file."""
    try:
        with file.open("rb") as source:
            return x509.load_pem_x509_certificates(source.read(FILE_BYTES_MAX))
    except ValueError:
        raise CommandError(f"{file} has no certificate in PEM format (-----BEGIN CERTIFICATE-----)") from None


def _lists_in(file: Path) -> list[x509.CertificateRevocationList]:
    """Reads the revocation lists from a file that is about to be replaced.

    Raises CommandError if the file contains anything else, such as a key.
    """
    data = file.read_bytes() if file.exists() else b""
    with contextlib.suppress(ValueError):
        if not _CRL.sub(b"", data).strip():
            return [x509.load_pem_x509_crl(block) for block in _CRL.findall(data)]
    raise CommandError(f"{file} already exists and is not a revocation list: give another name")


def encoded(file: Path) -> bytes:
    """Returns the first certificate in a file, encoded as DER."""
    return read(file)[0].public_bytes(serialization.Encoding.DER)


def describe(file: Path) -> list[dict[str, Any]]:
    """Returns the JSON fields of each certificate in a file."""
    return [{"file": str(file), **_fields(certificate)} for certificate in read(file)]


def _fields(certificate: x509.Certificate) -> dict[str, Any]:
    extensions: dict[type, Any] = {type(each.value): each.value for each in certificate.extensions}
    others = [str(name.value) for name in extensions.get(x509.SubjectAlternativeName, ())]
    hosts = [name for name in others if not name.startswith(URI_START)]
    user, device = next((named_in(name) for name in others if name.startswith(URI_START)), (None, None))
    is_ca = x509.BasicConstraints in extensions and extensions[x509.BasicConstraints].ca
    start, end, now = certificate.not_valid_before_utc, certificate.not_valid_after_utc, datetime.now(UTC)
    with _long_names():
        name = _name_text(certificate.subject)
    return {
        "kind": "ca" if is_ca else "device" if device is not None else "node" if hosts else "client",
        "name": name,
        "hosts": hosts,
        "issuer": _name_text(certificate.issuer),
        "valid_from": start.isoformat(),
        "valid_until": end.isoformat(),
        "state": "not valid yet" if now < start else "expired" if now > end else "valid",
        "key": fields_of(certificate.public_bytes(serialization.Encoding.DER)).key,
        "user": user,
        "device": device,
    }


def _name(text: str) -> x509.Name:
    with _long_names():
        return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, text, _validate=False)])


@contextlib.contextmanager
def _long_names() -> Iterator[None]:
    """Suppresses the warning about common names that exceed RFC 5280's 64 characters.

    A broker needs the device's whole name, and OpenSSL accepts it.
    """
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Attribute's length")
        yield


def _name_text(name: x509.Name) -> str:
    common_names = name.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    return str(common_names[-1].value) if common_names else name.rfc4514_string()


def alternative_name(text: str) -> x509.GeneralName:
    """Converts a host name or IP address to a subject alternative name, or raises CommandError."""
    if text.strip("[]") in ("0.0.0.0", "::"):  # noqa: S104 - it is refused
        raise CommandError(
            f"clients cannot connect to {text}: give the names or addresses at which the node is reached"
        )
    with contextlib.suppress(ValueError):
        return x509.IPAddress(ipaddress.ip_address(text.strip("[]")))
    name = text.lower().removesuffix(".")
    if not _DNS_NAME.fullmatch(name):
        raise CommandError(
            f"{text!r} is not a host name or IP address: give each host separately, without a port"
        )
    return x509.DNSName(name)


def _comment(text: str) -> x509.UnrecognizedExtension:
    """Builds a comment extension, whose value is a DER-encoded IA5String."""
    size = len(text).to_bytes((len(text).bit_length() + 7) // 8)
    long_form = bytes([0x80 | len(size)]) if len(text) >= 0x80 else b""
    return x509.UnrecognizedExtension(_COMMENT, b"\x16" + long_form + size + text.encode())


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, start: datetime, end: datetime,
    *, is_ca: bool,
) -> x509.CertificateBuilder:  # fmt: skip
    usage = x509.KeyUsage(
        digital_signature=True, key_cert_sign=is_ca, crl_sign=is_ca, content_commitment=False,
        key_encipherment=False, data_encipherment=False, key_agreement=False, encipher_only=False,
        decipher_only=False,
    )  # fmt: skip
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(end)
        .add_extension(x509.BasicConstraints(is_ca, 0 if is_ca else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _write_certificates(file: Path, certificates: Sequence[x509.Certificate], *, syncs: bool = True) -> None:
    data = b"".join(certificate.public_bytes(_PEM) for certificate in certificates)
    replace_file(file, data, 0o644, syncs=syncs)


def _write_key(file: Path, key: ec.EllipticCurvePrivateKey, *, syncs: bool = True) -> None:
    data = key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    replace_file(file, data, syncs=syncs)
