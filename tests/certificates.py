"""A certificate authority for tests."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

import holdfast
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from holdfast_cli.certs.authority import Authority


class Certificates:
    """A new CA in a folder. shift_days: issue a certificate that lasts 100 days as at that time from now."""

    def __init__(self, folder: Path) -> None:
        self.authority = Authority(folder)
        self.rotate()

    def rotate(self) -> None:
        self.authority.create(timedelta(1000))

    def client(self, name: str = "tester", shift_days: int = 0, hosts: tuple[str, ...] = ()) -> holdfast.Tls:
        now = datetime.now(UTC) + timedelta(shift_days)
        file = self.authority.issue(name, name, hosts, timedelta(100), now)
        return holdfast.Tls(str(self.authority.bundle), str(file), str(file.with_suffix(".key")))

    def node(
        self, name: str = "holdfast-node", shift_days: int = 0, host: str = "127.0.0.1"
    ) -> dict[str, str]:
        """The table [tls] of a node."""
        ca, cert, key, _ = self.client(name, shift_days, (host,))
        return {"ca_file": ca, "cert_file": cert, "key_file": key}


SERVER, CLIENT = x509.OID_SERVER_AUTH, x509.OID_CLIENT_AUTH
HERE = x509.IPAddress(ip_address("127.0.0.1"))


@dataclass
class Issued:
    """A certificate as a company's CA may write it. Its file also has the intermediates."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey
    file: str
    key_file: str

    def tls(self, ca: Issued) -> holdfast.Tls:
        return holdfast.Tls(ca.file, self.file, self.key_file)

    def table(self, ca: Issued) -> dict[str, str]:
        """The table [tls] of a node."""
        return {"ca_file": ca.file, "cert_file": self.file, "key_file": self.key_file}


def issue(
    folder, *names, by=None, usages=(), hosts=(), seconds=1e7, key=None, more=(), age_s=1000 * 86_400
) -> Issued:
    """names: common names. Without usages it is a CA's. by None: it signs itself."""
    key, now = key or ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    subject, serial = (
        x509.Name(x509.NameAttribute(x509.OID_COMMON_NAME, n) for n in names),
        x509.random_serial_number(),
    )
    times = now - timedelta(seconds=age_s), now + timedelta(seconds=seconds)
    builder = x509.CertificateBuilder(
        by.certificate.subject if by else subject, subject, key.public_key(), serial, *times
    )
    kind = x509.ExtendedKeyUsage(usages) if usages else x509.BasicConstraints(True, None)
    for extension in (kind, *more, *([x509.SubjectAlternativeName(hosts)] if hosts else ())):
        builder = builder.add_extension(extension, critical=False)
    certificate, pem = builder.sign((by.key if by else key), hashes.SHA256()), serialization.Encoding.PEM
    file, key_file = folder / f"{serial}.crt", folder / f"{serial}.key"
    above = usages and by and by.certificate.issuer != by.certificate.subject
    file.write_bytes(certificate.public_bytes(pem) + (Path(by.file).read_bytes() if above else b""))
    key_file.write_bytes(
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    return Issued(certificate, key, str(file), str(key_file))


def variables(settings: dict[str, str | None]) -> dict[str, str]:
    """The table [tls] of a node, or `Tls._asdict()`, as environment variables."""
    return {f"HOLDFAST_TLS_{name.upper()}": value for name, value in settings.items() if value}
